//! Detects CPU throttling due to temperature or undervoltage.
//!
//! The Raspberry Pi firmware has status bits for the current state and for events since boot; on other machines, the
//! kernel has counters. Only throttling during a measurement is relevant, so two readings are compared. Reading the
//! kernel's file clears the firmware's since-boot bits, whereas `vcgencmd` leaves them set. Comparing readings works in
//! both cases.
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{number, word};

/// The kernel files that expose the firmware's status bits.
const FIRMWARE: [&str; 2] = [
    "/sys/devices/platform/soc/soc:firmware/get_throttled",
    "/sys/devices/platform/soc@107c000000/soc@107c000000:firmware/get_throttled",
];
const VCGENCMD: [&str; 2] = ["/usr/bin/vcgencmd", "/opt/vc/bin/vcgencmd"];

/// The firmware's status bits for the current state; the since-boot bits are 16 positions higher.
const BITS: [(u32, &str); 4] = [
    (1 << 0, TOO_LOW),
    (1 << 1, "the clock was capped"),
    (1 << 2, "the processors were throttled"),
    (1 << 3, "the soft temperature limit was reached"),
];
const SINCE_BOOT: u32 = 16;
const TOO_LOW: &str = "the voltage was too low";

/// The kernel's name for the Raspberry Pi's undervoltage sensor.
const VOLTAGE_SENSOR: &str = "rpi_volt";

/// The sources that report throttling.
pub struct Throttling {
    firmware: Option<Firmware>,
    /// The alarm files of the supply voltage sensors.
    voltage: Vec<PathBuf>,
    /// The current states of the kernel's cooling devices for CPUs.
    cooling: Vec<PathBuf>,
    /// The throttling event counter of each CPU.
    counts: Vec<PathBuf>,
    temperatures: Vec<PathBuf>,
}

enum Firmware {
    File(PathBuf),
    Command(PathBuf),
}

/// A reading of all sources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    firmware: u32,
    /// The number of sensors that report a low voltage.
    voltage: u64,
    cooling: u64,
    counts: u64,
}

/// Temperature and clock speed.
#[derive(Clone, Copy, Debug)]
pub struct Vitals {
    /// The highest temperature of all sensors.
    pub celsius: Option<f64>,
    /// The clock speed of the first CPU.
    pub mhz: Option<f64>,
}

impl Throttling {
    /// Finds the sources of throttling information on this machine. If `vcgencmd` is one of them, it is run for each
    /// reading.
    pub fn find() -> Throttling {
        let mut found = Throttling::find_files();
        let command = || VCGENCMD.iter().map(PathBuf::from).find(|path| path.exists()).map(Firmware::Command);
        found.firmware = found.firmware.or_else(command);
        found
    }

    /// Finds only file-based sources, because a member must not run external programs to detect throttling.
    pub fn find_files() -> Throttling {
        let sensors = entries("/sys/class/hwmon", "hwmon").into_iter();
        let of_voltage =
            sensors.filter(|folder| word(&folder.join("name")).as_deref() == Some(VOLTAGE_SENSOR));
        let voltage: Vec<_> = of_voltage.map(|folder| folder.join("in0_lcrit_alarm")).collect();
        // A kernel that has the sensor logs a deprecation trace when the firmware's file is read.
        let firmware = FIRMWARE
            .iter()
            .map(PathBuf::from)
            .find(|path| voltage.is_empty() && path.exists())
            .map(Firmware::File);

        let cools_processors =
            |folder: &PathBuf| word(&folder.join("type")).is_some_and(|kind| kind.contains("cpu"));
        let cooling = entries("/sys/class/thermal", "cooling_device").into_iter().filter(cools_processors);
        let cpus = entries("/sys/devices/system/cpu", "cpu").into_iter();
        let counts = cpus.map(|cpu| cpu.join("thermal_throttle/core_throttle_count"));
        let zones = entries("/sys/class/thermal", "thermal_zone").into_iter();
        Throttling {
            firmware,
            voltage,
            cooling: cooling.map(|folder| folder.join("cur_state")).collect(),
            counts: counts.filter(|path| path.exists()).collect(),
            temperatures: zones.map(|zone| zone.join("temp")).collect(),
        }
    }

    /// Returns true if this machine reports throttling at all.
    pub fn tells(&self) -> bool {
        self.firmware.is_some()
            || [&self.voltage, &self.cooling, &self.counts].iter().any(|files| !files.is_empty())
    }

    /// Describes the sources and their current values.
    pub fn describe(&self) -> String {
        let look = self.look();
        let firmware = self.firmware.as_ref().map(|firmware| format!("{firmware} {:#x}", look.firmware));
        let cooling = (!self.cooling.is_empty()).then(|| format!("cooling {}", look.cooling));
        let counts = (!self.counts.is_empty()).then(|| format!("throttled {} times", look.counts));
        let parts: Vec<String> = firmware.into_iter().chain(cooling).chain(counts).collect();
        if parts.is_empty() { "no sensors".to_owned() } else { parts.join(", ") }
    }

    /// Returns the current temperature and clock speed.
    pub fn vitals(&self) -> Vitals {
        let millidegrees = self.temperatures.iter().filter_map(|path| number(path)).max();
        let khz = number(Path::new("/sys/devices/system/cpu/cpu0/cpufreq/scaling_cur_freq"));
        let thousandth = |value: Option<u64>| value.map(|value| value as f64 / 1e3);
        Vitals { celsius: thousandth(millidegrees), mhz: thousandth(khz) }
    }

    /// Returns whether the supply voltage is too low now; `None` without a sensor.
    pub fn is_voltage_low(&self) -> Option<bool> {
        self.voltage.iter().map(|path| number(path) > Some(0)).max()
    }

    /// Returns whether a reading includes the undervoltage events since boot. The sensor shows each for only 2 s.
    pub fn remembers_undervoltage(&self) -> bool {
        self.firmware.as_ref().and_then(Firmware::bits).is_some()
    }

    /// Reads all sources.
    pub fn look(&self) -> Reading {
        Reading {
            firmware: self.firmware.as_ref().and_then(Firmware::bits).unwrap_or(0),
            voltage: self.voltage.iter().filter_map(|path| number(path)).sum(),
            cooling: self.cooling.iter().filter_map(|path| number(path)).sum(),
            counts: self.counts.iter().filter_map(|path| number(path)).sum(),
        }
    }
}

impl Reading {
    /// Returns the causes of current CPU throttling, plus any causes that the firmware has recorded since boot.
    pub fn since_boot(&self) -> Vec<&'static str> {
        // The CPUs' own counters are ignored: on laptops and servers they increase in normal operation.
        Reading { counts: self.counts, ..Reading::default() }.held_back(self)
    }

    /// Returns the causes of CPU throttling between this reading and a later one.
    pub fn held_back(&self, later: &Reading) -> Vec<&'static str> {
        let news = later.firmware & !self.firmware;
        let firmware = BITS.iter().filter_map(|(bit, what)| {
            let now = later.firmware & bit != 0;
            let since_the_look = news & (bit << SINCE_BOOT) != 0;
            (now || since_the_look).then_some(*what)
        });
        let told = firmware.collect::<Vec<_>>();
        let sensor = (later.voltage > 0 && !told.contains(&TOO_LOW)).then_some(TOO_LOW);
        let kernel = (later.cooling > 0).then_some("the kernel applied thermal throttling");
        let own = (later.counts > self.counts).then_some("a processor throttled itself due to heat");
        told.into_iter().chain(sensor).chain(kernel).chain(own).collect()
    }
}

impl Firmware {
    fn bits(&self) -> Option<u32> {
        match self {
            Firmware::File(path) => parse(&fs::read_to_string(path).ok()?),
            Firmware::Command(program) => {
                let said = Command::new(program).arg("get_throttled").output().ok()?.stdout;
                parse(&String::from_utf8_lossy(&said))
            }
        }
    }
}

impl fmt::Display for Firmware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Firmware::File(path) | Firmware::Command(path)) = self;
        write!(f, "{}", path.display())
    }
}

/// Parses `throttled=0x50005`, or the number alone, which is hexadecimal in both forms.
fn parse(text: &str) -> Option<u32> {
    let text = text.trim();
    let number = text.strip_prefix("throttled=").unwrap_or(text);
    u32::from_str_radix(number.strip_prefix("0x").unwrap_or(number), 16).ok()
}

/// Returns the entries of `folder` whose names consist of `name` followed by a number.
fn entries(folder: &str, name: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_one = |path: &PathBuf| {
        let rest = path.file_name().and_then(|file| file.to_str()?.strip_prefix(name));
        rest.is_some_and(|digits| !digits.is_empty() && digits.chars().all(|c| c.is_ascii_digit()))
    };
    entries.map(|entry| entry.path()).filter(is_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_firmwares_words_are_read() {
        assert_eq!(parse("throttled=0x50005\n"), Some(0x50005));
        assert_eq!(parse("50000\n"), Some(0x50000));
        assert_eq!(parse("error"), None);
    }

    #[test]
    fn files_of_the_kernel_are_looked_at() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("a file");
            dir.path().join(name)
        };

        let clock = Throttling {
            firmware: Some(Firmware::File(file("get_throttled", "50000\n"))),
            voltage: vec![file("in0_lcrit_alarm", "0\n")],
            cooling: vec![file("cur_state", "0\n")],
            counts: vec![file("count0", "3\n"), file("count1", "4\n")],
            temperatures: vec![file("zone0", "41000\n"), file("zone1", "62500\n")],
        };

        let parts = clock.describe();
        assert!(parts.ends_with("get_throttled 0x50000, cooling 0, throttled 7 times"), "{parts}");
        assert_eq!(clock.vitals().celsius, Some(62.5));
        let before = clock.look();
        file("get_throttled", "50004\n");
        file("count1", "5\n");

        let what = ["the processors were throttled", "a processor throttled itself due to heat"];
        assert_eq!(before.held_back(&clock.look()), what);
        file("in0_lcrit_alarm", "1\n");
        assert_eq!(before.held_back(&clock.look()), [what[0], TOO_LOW, what[1]]);
    }

    #[test]
    fn only_what_is_new_or_goes_on_held_the_clock_back() {
        let look = |firmware| Reading { firmware, ..Reading::default() };
        assert!(look(0).held_back(&look(0)).is_empty());

        // The bits were set before.
        assert!(look(0x50000).held_back(&look(0x50000)).is_empty());

        // The bits were set between the two readings.
        assert_eq!(look(0).held_back(&look(0x10000)), ["the voltage was too low"]);
        assert_eq!(look(0x10000).held_back(&look(0x50000)), ["the processors were throttled"]);

        // The state was there before, and still is.
        assert_eq!(look(0x20002).held_back(&look(0x20002)), ["the clock was capped"]);
        let hot = Reading { cooling: 1, counts: 3, ..Reading::default() };
        assert_eq!(Reading::default().held_back(&hot).len(), 2);
        assert_eq!(hot.held_back(&Reading { cooling: 0, ..hot }).len(), 0);
    }
}
