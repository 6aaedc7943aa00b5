//! Logs refused TLS handshakes, with address and reason. For a client that keeps retrying, one line per minute is
//! logged for each reason, with a count.
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum interval between log lines for the same address and reason.
const SAY_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of tracked (address, reason) pairs. Additional pairs are not logged until earlier ones expire.
const KNOWN_MAX: usize = 1000;

/// Recently refused handshakes, keyed by address and reason. An address of `None` represents all Unix socket clients.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<HashMap<(Option<IpAddr>, String), Told>>);

/// When the last log line was written, and the number of refusals since then.
#[derive(Debug)]
struct Told {
    at: Instant,
    since: u64,
}

impl Refusals {
    /// Counts a refused handshake. If a log line is due, returns the number of refused handshakes to report in it.
    pub(super) fn count(&self, address: Option<IpAddr>, reason: &str, now: Instant) -> Option<u64> {
        let mut told = self.0.lock();
        if let Some(known) = told.get_mut(&(address, reason.to_owned())) {
            known.since += 1;
            if now.saturating_duration_since(known.at) < SAY_EVERY {
                return None;
            }
            known.at = now;
            return Some(std::mem::take(&mut known.since));
        }

        if told.len() >= KNOWN_MAX {
            told.retain(|_, known| now.saturating_duration_since(known.at) < SAY_EVERY);
        }
        if told.len() >= KNOWN_MAX {
            return None;
        }
        told.insert((address, reason.to_owned()), Told { at: now, since: 0 });
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_and_reason_has_a_line_a_minute() {
        let refusals = Refusals::default();
        let begun = Instant::now();
        let at = |s| begun + Duration::from_secs(s);
        let one = Some(IpAddr::from([10, 0, 0, 1]));
        let other = Some(IpAddr::from([10, 0, 0, 2]));
        assert_eq!(refusals.count(one, "expired", at(0)), Some(1));
        assert_eq!(refusals.count(one, "expired", at(1)), None);
        assert_eq!(refusals.count(one, "revoked", at(1)), Some(1), "another reason");
        assert_eq!(refusals.count(other, "expired", at(1)), Some(1), "another address");
        assert_eq!(refusals.count(one, "expired", at(59)), None);
        assert_eq!(refusals.count(one, "expired", at(60)), Some(3));
        assert_eq!(refusals.count(one, "expired", at(61)), None);
    }

    #[test]
    fn many_addresses_take_no_more_memory() {
        let refusals = Refusals::default();
        let begun = Instant::now();
        let address = |number: u32| Some(IpAddr::from(number.to_be_bytes()));
        let lines = (0..5000).filter(|number| refusals.count(address(*number), "expired", begun).is_some());
        assert_eq!(lines.count(), KNOWN_MAX);
        let later = begun + SAY_EVERY;
        assert_eq!(refusals.count(address(9999), "expired", later), Some(1), "the others are forgotten");
        assert_eq!(refusals.0.lock().len(), 1);
    }
}
