//! Measures wall time, and the CPU time of all processes that take part.
use std::io;
use std::time::Instant;

use bramble_bench::versus::process_usage;

use crate::Failure;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(crate) wall_s: f64,
    pub(crate) cpu_s: f64,
}

/// The costs on one store, in the order of their cases.
#[derive(Default)]
pub(crate) struct Timings {
    pub(crate) costs: Vec<(String, Cost)>,
    /// The process of the member, while one runs.
    pub(crate) server: Option<u32>,
}

impl Timings {
    /// Runs a case, and records its cost.
    pub(crate) async fn time<T, E: Into<Failure>>(
        &mut self,
        name: &str,
        case: impl AsyncFnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        let cpu_before_s = self.cpu_s()?;
        let begun = Instant::now();
        let result = case().await.map_err(|error| format!("{name}: {}", error.into()))?;

        let cost = Cost { wall_s: begun.elapsed().as_secs_f64(), cpu_s: self.cpu_s()? - cpu_before_s };
        self.costs.push((name.to_owned(), cost));
        Ok(result)
    }

    /// Keeps the lower of two runs' costs, because other work on the machine only ever adds time.
    pub(crate) fn keep_lowest(&mut self, other: &Timings) {
        for ((_, own), (_, other)) in self.costs.iter_mut().zip(&other.costs) {
            own.wall_s = own.wall_s.min(other.wall_s);
            own.cpu_s = own.cpu_s.min(other.cpu_s);
        }
    }

    fn cpu_s(&self) -> io::Result<f64> {
        let mut total_s = ended_children_cpu_s()?;
        for process in self.server.into_iter().chain([std::process::id()]) {
            total_s += process_usage(process)?.cpu_s;
        }
        Ok(total_s)
    }
}

/// `/proc/self/stat` counts in steps of 10 ms, which is more than many commands take.
#[allow(unsafe_code)]
fn ended_children_cpu_s() -> io::Result<f64> {
    // SAFETY: the structure has only integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes only to `usage`.
    if unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok([usage.ru_utime, usage.ru_stime]
        .iter()
        .map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6)
        .sum())
}
