//! Describes this machine.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Facts by name.
pub type Facts = BTreeMap<String, String>;

/// Returns the text of a small file without surrounding whitespace; `None` if it is missing or empty.
pub fn word(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\0').replace(['\n', '\0'], " ");
    (!text.is_empty()).then_some(text)
}

/// Like [`word`], for a fixed path.
pub fn at(path: &str) -> Option<String> {
    word(Path::new(path))
}

/// The description of this machine.
pub struct Board {
    /// The model name.
    pub model: String,
    /// All other facts.
    pub facts: Facts,
    /// The text of `/proc/cpuinfo`.
    pub cpuinfo: String,
}

impl Board {
    /// Collects the facts about this machine.
    pub fn find() -> Board {
        let model = at("/proc/device-tree/model").or_else(|| at("/sys/class/dmi/id/product_name"));
        let model = model.unwrap_or_else(|| "unknown machine".to_owned());
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let kernel = ["osrelease", "version", "arch"].map(|name| at(&format!("/proc/sys/kernel/{name}")));
        let kernel = kernel.into_iter().flatten().collect::<Vec<_>>().join(" ");
        let pages = fs::read_to_string("/proc/self/smaps").unwrap_or_default();
        let clock = "/sys/devices/system/cpu/cpu0/cpufreq";

        let facts = [
            ("model", Some(model.clone())),
            ("compatible", at("/proc/device-tree/compatible")),
            ("revision", line_of(&cpuinfo, "Revision")),
            ("kernel", Some(kernel)),
            ("program is for", Some(std::env::consts::ARCH.to_owned())),
            ("system", line_of(&fs::read_to_string("/etc/os-release").unwrap_or_default(), "PRETTY_NAME")),
            ("page size", line_of(&pages, "KernelPageSize")),
            ("processors", std::thread::available_parallelism().ok().map(|count| count.to_string())),
            ("processor", line_of(&cpuinfo, "model name").or_else(|| line_of(&cpuinfo, "CPU part"))),
            ("memory", line_of(&fs::read_to_string("/proc/meminfo").unwrap_or_default(), "MemTotal")),
            ("governor", at(&format!("{clock}/scaling_governor"))),
            ("clock at most, kHz", at(&format!("{clock}/scaling_max_freq"))),
        ];
        let facts = facts.into_iter().filter_map(|(name, fact)| Some((name.to_owned(), fact?))).collect();
        Board { model, facts, cpuinfo }
    }
}

/// Returns the value on the line that begins with this name.
pub fn line_of(text: &str, name: &str) -> Option<String> {
    let rest =
        text.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix([':', '=']))?;
    Some(rest.trim().trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARM: &str = "processor\t: 0\nRevision\t: c03114\n";

    #[test]
    fn lines_of_the_kernels_files_are_read() {
        assert_eq!(line_of(ARM, "Revision").as_deref(), Some("c03114"));
        assert_eq!(line_of("PRETTY_NAME=\"Debian 12\"\n", "PRETTY_NAME").as_deref(), Some("Debian 12"));
        assert_eq!(line_of(ARM, "Serial"), None);
    }
}
