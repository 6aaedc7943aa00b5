//! Measures the CPU time and the memory of a process.
use std::io;
use std::time::{Duration, Instant};

/// The resources that a process uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUsage {
    /// CPU time so far, in seconds.
    pub cpu_s: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// The resident memory that no file backs: heap and stacks.
    pub anonymous_bytes: u64,
    /// The resident memory that files back: code and mapped data. The kernel can reclaim it.
    pub file_backed_bytes: u64,
}

/// Returns the memory of a [`ProcessUsage`] as figures, whose names end with a suffix.
#[macro_export]
macro_rules! memory_figures {
    ($usage:expr, $suffix:literal) => {{
        let usage: $crate::versus::ProcessUsage = $usage;
        [
            (concat!("RSS MB", $suffix), usage.resident_bytes as f64 / 1e6),
            (concat!("RssAnon MB", $suffix), usage.anonymous_bytes as f64 / 1e6),
            (concat!("RssFile MB", $suffix), usage.file_backed_bytes as f64 / 1e6),
        ]
    }};
}

/// Returns the resources that process `id` uses.
///
/// # Errors
/// The process has exited.
pub fn process_usage(id: u32) -> io::Result<ProcessUsage> {
    let [resident_bytes, anonymous_bytes, file_backed_bytes] =
        memory(id, ["VmRSS:", "RssAnon:", "RssFile:"])?;
    Ok(ProcessUsage { cpu_s: cpu_s(id)?, resident_bytes, anonymous_bytes, file_backed_bytes })
}

/// Returns the sum of the CPU times of several processes, and the mean of their memory.
///
/// # Errors
/// A process has exited.
pub fn group_usage(ids: impl IntoIterator<Item = u32>) -> io::Result<ProcessUsage> {
    let each: Vec<_> = ids.into_iter().map(process_usage).collect::<Result<_, _>>()?;
    let mean = |of: fn(&ProcessUsage) -> u64| each.iter().map(of).sum::<u64>() / each.len().max(1) as u64;
    Ok(ProcessUsage {
        cpu_s: each.iter().map(|usage| usage.cpu_s).sum(),
        resident_bytes: mean(|usage| usage.resident_bytes),
        anonymous_bytes: mean(|usage| usage.anonymous_bytes),
        file_backed_bytes: mean(|usage| usage.file_backed_bytes),
    })
}

/// Reads the CPU clock of a process. `/proc/PID/stat` counts in steps of 10 ms, too coarse for an idle server.
#[allow(unsafe_code)]
fn cpu_s(id: u32) -> io::Result<f64> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `clock`.
    let error = unsafe { libc::clock_getcpuclockid(id.cast_signed(), &raw mut clock) };
    if error != 0 {
        return Err(io::Error::from_raw_os_error(error));
    }

    // SAFETY: the call writes only to `time`.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Returns the peak resident memory of a process.
///
/// # Errors
/// The process has exited.
pub fn peak_bytes(id: u32) -> io::Result<u64> {
    memory(id, ["VmHWM:"]).map(|[bytes]| bytes)
}

/// Returns values from `/proc/ID/status`, in bytes.
fn memory<const N: usize>(id: u32, names: [&str; N]) -> io::Result<[u64; N]> {
    let exited = || io::Error::other(format!("process {id} has exited"));
    let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
    let mut values = [0; N];
    for (bytes, name) in values.iter_mut().zip(names) {
        let found = status.lines().find_map(|line| line.strip_prefix(name)).ok_or_else(exited)?;
        *bytes = found.trim().trim_end_matches(" kB").parse::<u64>().map_err(|_| exited())? * 1024;
    }
    Ok(values)
}

/// Waits until `look` returns the same value twice, `every` apart. Gives up after `within`, without an error.
///
/// # Errors
/// The error of `look`.
pub async fn at_rest<T: PartialEq, E>(
    look: impl Fn() -> Result<T, E>,
    every: Duration,
    within: Duration,
) -> Result<(), E> {
    let begun = Instant::now();
    let mut before = look()?;
    loop {
        tokio::time::sleep(every).await;
        let now = look()?;
        if now == before || begun.elapsed() > within {
            return Ok(());
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heap_is_anonymous_and_code_is_file_backed() {
        let before = process_usage(std::process::id()).expect("this process");
        let heap = std::hint::black_box(vec![1_u8; 64 << 20]);
        let usage = process_usage(std::process::id()).expect("this process");
        assert!(usage.anonymous_bytes >= heap.len() as u64, "{usage:?}");
        assert!((1..heap.len() as u64).contains(&usage.file_backed_bytes), "{usage:?}");
        assert!(usage.cpu_s > before.cpu_s, "{usage:?}");
    }
}
