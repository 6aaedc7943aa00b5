//! Counts the instructions and system calls of running servers with Callgrind.
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bramble_tests::child;
use bramble_tests::process::Setup;
use tempfile::TempDir;

/// The instructions may grow by this factor from one release to the next.
const INSTRUCTIONS_FACTOR_MAX: f64 = 1.05;
/// Timing decides on a few system calls, such as whether a thread is still awake, so their number may grow by more.
const CALLS_FACTOR_MAX: f64 = 1.15;

#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub instructions: f64,
    pub system_calls: f64,
}

impl Cost {
    pub const UNMEASURED: Cost = Cost { instructions: f64::INFINITY, system_calls: f64::INFINITY };

    pub fn min(self, other: Cost) -> Cost {
        Cost {
            instructions: self.instructions.min(other.instructions),
            system_calls: self.system_calls.min(other.system_calls),
        }
    }

    pub fn per(self, divisor: f64) -> Cost {
        Cost { instructions: self.instructions / divisor, system_calls: self.system_calls / divisor }
    }

    pub fn less(self, other: Cost) -> Cost {
        Cost {
            instructions: self.instructions - other.instructions,
            system_calls: self.system_calls - other.system_calls,
        }
    }

    pub fn exceeds(self, released: Cost) -> bool {
        self.instructions > released.instructions * INSTRUCTIONS_FACTOR_MAX
            || self.system_calls > released.system_calls * CALLS_FACTOR_MAX
    }
}

/// Runs a program under Valgrind, and reads its counts.
pub struct Counter {
    dir: TempDir,
    pub dumps: u32,
}

impl Counter {
    pub fn new(valgrind: &Path, program: &Path) -> Counter {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let script = dir.path().join("bramble");
        let text = format!(
            "#!/bin/sh\nexec '{}' -q --tool=callgrind --collect-systime=yes --callgrind-out-file=\"$0.%p\" '{}' \"$@\"\n",
            valgrind.display(),
            program.display()
        );

        fs::write(&script, text).expect("written");
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("set");
        Counter { dir, dumps: 0 }
    }

    /// Returns the settings of a server that is counted.
    pub fn setup(&self) -> Setup {
        Setup::bramble_at(&self.dir.path().join("bramble"))
    }

    /// Returns the cost of all threads of these processes since the last call.
    pub fn take_cost(&mut self, pids: &[u32]) -> Cost {
        self.dumps += 1;
        let mut cost = Cost { instructions: 0.0, system_calls: 0.0 };
        for pid in pids {
            let asked = child::command("vgdb").args([&format!("--pid={pid}"), "dump"]).output();
            let dump = fs::read_to_string(self.dir.path().join(format!("bramble.{pid}.{}", self.dumps)));
            let dump = dump.unwrap_or_else(|error| panic!("{error}: {asked:?}"));

            let totals = dump.lines().find_map(|line| line.strip_prefix("totals: ")).expect("the totals");
            // Zeros at the end of the line are left out.
            let total =
                |column| totals.split(' ').nth(column).map_or(0.0, |text| text.parse().expect("a number"));
            cost.instructions += total(0);
            cost.system_calls += total(1);
        }
        cost
    }
}
