//! The memory of a process, as the kernel counts it.

/// Returns the resident memory that no file backs.
pub fn anonymous_bytes(pid: u32) -> u64 {
    status_bytes(pid, "RssAnon:")
}

/// Returns the most that was ever resident.
pub fn peak_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let kib = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).expect("the process runs") << 10
}
