//! Process metrics, using the same names as the official Prometheus client libraries.
//!
//! The values are read from `/proc` at each scrape. If a file is missing, its metrics are omitted.
use std::fs;

use rustix::process::{Resource, getrlimit};

use super::families::{Kind, Scrape};

/// Writes the metrics.
pub(super) fn export_metrics(scrape: &mut Scrape) {
    export_files(scrape);
    if let Some(stat) = fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(Stat::parse) {
        export_stat(scrape, &stat);
    }
    if let Ok(io) = fs::read_to_string("/proc/self/io") {
        export_io(scrape, &io);
    }
    if let Ok(netstat) = fs::read_to_string("/proc/self/net/netstat") {
        export_network(scrape, &netstat);
    }
}

/// Returns the number of open file descriptors, and their limit.
pub(crate) fn open_descriptors() -> (Option<u64>, Option<u64>) {
    // Exclude the descriptor that is used to list the directory.
    let used = fs::read_dir("/proc/self/fd").ok().map(|files| files.count().saturating_sub(1) as u64);
    (used, getrlimit(Resource::Nofile).current)
}

/// Returns the resident memory of the process. Avoids using the page size, which rustix cannot read under Valgrind.
pub(crate) fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<u64>().ok()? << 10)
}

fn export_files(scrape: &mut Scrape) {
    let (used, limit) = open_descriptors();
    if let Some(used) = used {
        let used = used as f64;
        scrape.gauge("os_fd_used", "Open file descriptors.", used);
        scrape.gauge("process_open_fds", "Open file descriptors.", used);
    }
    if let Some(limit) = limit {
        scrape.gauge("os_fd_limit", "Limit for open file descriptors.", limit as f64);
        scrape.gauge("process_max_fds", "Limit for open file descriptors.", limit as f64);
    }
}

fn export_stat(scrape: &mut Scrape, stat: &Stat) {
    let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
    let cpu_s = stat.cpu_ticks as f64 / ticks_per_second;
    scrape.family(
        Kind::Counter,
        "process_cpu_seconds_total",
        "Total user and system CPU time, in seconds.",
        &[],
        [([""; 0], cpu_s)],
    );

    if let Some(resident) = resident_bytes() {
        scrape.gauge("process_resident_memory_bytes", "Resident memory.", resident as f64);
    }

    scrape.gauge("process_virtual_memory_bytes", "Virtual memory.", stat.virtual_bytes as f64);
    // If there is no limit, etcd reports the maximum integer value.
    let address_space = getrlimit(Resource::As).current.unwrap_or(u64::MAX) as f64;
    scrape.gauge("process_virtual_memory_max_bytes", "Limit for virtual memory.", address_space);
    if let Some(booted_s) = fs::read_to_string("/proc/stat").ok().as_deref().and_then(boot_time_s) {
        let started_s = booted_s as f64 + stat.start_ticks as f64 / ticks_per_second;
        scrape.gauge("process_start_time_seconds", "Start time of the process, in Unix time.", started_s);
    }
}

/// Writes the kernel's counts of bytes that the process has read from and written to devices.
fn export_io(scrape: &mut Scrape, io: &str) {
    let value = |key: &str| {
        let line = io.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
        line.and_then(|number| number.parse().ok())
    };

    if let Some(written) = value("write_bytes") {
        scrape.counter(
            "bramble_process_written_bytes_total",
            "Bytes that this process wrote to devices, counted by the kernel.",
            written,
        );
    }

    if let Some(read) = value("read_bytes") {
        scrape.counter(
            "bramble_process_read_bytes_total",
            "Bytes that this process read from devices, counted by the kernel.",
            read,
        );
    }
}

/// Writes the IP traffic of the network namespace, because the kernel does not count traffic per process.
fn export_network(scrape: &mut Scrape, netstat: &str) {
    if let Some(bytes) = ip_counter(netstat, "InOctets") {
        let help = "Bytes received in the network namespace of the process.";
        scrape.counter("process_network_receive_bytes_total", help, bytes);
    }
    if let Some(bytes) = ip_counter(netstat, "OutOctets") {
        let help = "Bytes sent in the network namespace of the process.";
        scrape.counter("process_network_transmit_bytes_total", help, bytes);
    }
}

/// Finds a counter in `netstat`, where a line of names is followed by a line of values.
fn ip_counter(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let mut columns = lines.next()?.split_ascii_whitespace().zip(lines.next()?.split_ascii_whitespace());
    columns.find(|(column, _)| *column == name)?.1.parse().ok()
}

/// The reported fields of `/proc/self/stat`.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    cpu_ticks: u64,
    /// The start time, in clock ticks since boot.
    start_ticks: u64,
    virtual_bytes: u64,
}

impl Stat {
    fn parse(text: &str) -> Option<Stat> {
        // The second field is the program's name in parentheses; the name may contain spaces and parentheses.
        let (_, rest) = text.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        // proc(5) counts fields from 1; the first field here is number 3.
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Stat { cpu_ticks: field(14)? + field(15)?, start_ticks: field(22)?, virtual_bytes: field(23)? })
    }
}

fn boot_time_s(proc_stat: &str) -> Option<u64> {
    proc_stat.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_from_the_end_of_the_name() {
        let text = "7 (a) b (c) S 1 7 7 0 -1 4194304 100 0 3 0 11 22 0 0 20 0 5 0 987654 1048576 256 18446744073709551615 1 1";
        let stat = Stat { cpu_ticks: 33, start_ticks: 987_654, virtual_bytes: 1_048_576 };
        assert_eq!(Stat::parse(text), Some(stat));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
    }

    #[test]
    fn a_counter_is_found_below_its_name() {
        let text = "TcpExt: InOctets\nTcpExt: 1\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 22 33\n";
        let found = ["InOctets", "OutOctets", "Other"].map(|name| ip_counter(text, name));
        assert_eq!(found, [Some(22), Some(33), None]);
    }

    #[test]
    fn this_process_has_memory_and_files_and_began_before_now() {
        let mut scrape = Scrape::default();
        export_metrics(&mut scrape);
        let families = scrape.into_families();
        let value = |name: &str| {
            let family = families.iter().find(|family| family.name() == name);
            let family = family.unwrap_or_else(|| panic!("{name} is told"));
            let metric = &family.get_metric()[0];
            metric.get_gauge().get_value() + metric.get_counter().get_value()
        };

        let now_s = std::time::SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
        let began = value("process_start_time_seconds");
        assert!(began <= now_s + 1.0 && began > now_s - 24.0 * 3600.0, "{began} of {now_s}");
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!(value("process_virtual_memory_bytes") > value("process_resident_memory_bytes"));
        assert!(value("process_open_fds") >= 3.0 && value("process_open_fds") <= value("process_max_fds"));
        assert!(value("os_fd_limit") >= 64.0);
    }
}
