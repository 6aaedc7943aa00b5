//! Waits for conditions. A busy machine may take long, so only the failure has a deadline.
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

/// Paces the attempts of one wait.
struct Attempts<'a> {
    what: &'a str,
    begun: Instant,
    patience: Duration,
}

impl Attempts<'_> {
    /// Returns the pause before the next attempt. It grows, so that the attempts leave the machine time for the work.
    fn pause_after(&self, error: &str) -> Duration {
        let Attempts { what, begun, patience } = self;
        assert!(begun.elapsed() < *patience, "{what}: not within {patience:?}\n{error}");
        (begun.elapsed() / 10).min(*patience / 300).max(Duration::from_millis(20))
    }
}

/// Waits for a condition, and panics after a minute.
pub fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    retry(what, || is_done().then_some(()).ok_or_else(String::new));
}

/// Repeats `attempt` until it succeeds. Panics with its last error after a minute.
pub fn retry<T>(what: &str, attempt: impl FnMut() -> Result<T, String>) -> T {
    retry_for(PATIENCE, what, attempt)
}

/// Like [`retry`], with another deadline.
pub fn retry_for<T>(patience: Duration, what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let attempts = Attempts { what, begun: Instant::now(), patience };
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => std::thread::sleep(attempts.pause_after(&error)),
        }
    }
}

/// Repeats `attempt` until it returns something, and panics after a minute.
pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = Attempts { what, begun: Instant::now(), patience: PATIENCE };
    loop {
        match attempt().await {
            Some(done) => return done,
            None => tokio::time::sleep(attempts.pause_after("")).await,
        }
    }
}
