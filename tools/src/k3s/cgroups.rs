//! k3s does not start without the memory controller (`cgroups.Validate`), which Raspberry Pi OS turns off.
use std::fs;

const ADVICE: &str = "This kernel has no memory cgroup, so k3s cannot start. On Raspberry Pi OS, add `cgroup_memory=1 \
                      cgroup_enable=memory` at the end of the only line of /boot/firmware/cmdline.txt, and reboot first.";

/// Returns the advice for a machine that lacks it.
pub(crate) fn note() -> Option<&'static str> {
    // The first file exists only with version 2 of cgroups.
    let controllers = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers")
        .or_else(|_| fs::read_to_string("/proc/self/cgroup"))
        .ok()?;
    (!has_memory(&controllers)).then_some(ADVICE)
}

fn has_memory(controllers: &str) -> bool {
    controllers.split([' ', '\n', ':', ',']).any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_controller_is_found_in_both_versions() {
        assert!(has_memory("cpuset cpu io memory pids\n") && has_memory("4:memory:/a\n1:cpu,cpuacct:/\n"));
        assert!(!has_memory("cpuset cpu io pids\n") && !has_memory("1:cpu:/memory.slice\n"));
    }
}
