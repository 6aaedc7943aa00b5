//! Estimates the share of a connection's packets that its link loses, from the kernel's counters.
//!
//! Round trips show this only slowly. A hello fits into one packet, so most hellos pass a link on which most writes wait
//! for a retransmission.

/// The estimate follows about this many of the latest packets.
const MEMORY_PACKETS: f64 = 40.0;
/// The largest weight of one reading, so that no single one decides.
const WEIGHT_MAX: f64 = 0.5;

/// What a TCP connection has sent so far. The counters wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SentPackets {
    /// The packets with data, including retransmissions.
    pub(super) all: u32,
    pub(super) retransmitted: u32,
    /// The retransmissions of packets that had arrived after all. A receiver that is short of CPU time causes many.
    pub(super) needless: u32,
}

#[derive(Debug, Default)]
pub(super) struct PacketLoss {
    previous: SentPackets,
    /// Briefly negative if a retransmission turns out to be needless only at the next reading.
    share: f64,
}

impl PacketLoss {
    pub(super) fn record(&mut self, now: SentPackets) {
        let before = std::mem::replace(&mut self.previous, now);
        let sent = f64::from(now.all.wrapping_sub(before.all));
        let retransmitted = f64::from(now.retransmitted.wrapping_sub(before.retransmitted));
        let needless = f64::from(now.needless.wrapping_sub(before.needless));
        if sent == 0.0 {
            return;
        }

        // During an outage, the same packet is sent again and again. That says little about the time after it.
        let lost = (retransmitted - needless).min(sent - retransmitted);
        let weight = (sent / MEMORY_PACKETS).min(WEIGHT_MAX);
        self.share += weight * (lost / sent - self.share);
    }

    pub(super) fn percent(&self) -> u64 {
        (self.share.max(0.0) * 100.0).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What was added to the counters between two readings, and how often.
    struct Readings(SentPackets, usize);

    fn readings(times: usize, all: u32, retransmitted: u32, needless: u32) -> Readings {
        Readings(SentPackets { all, retransmitted, needless }, times)
    }

    #[test]
    fn lasting_losses_count_but_an_outage_or_a_busy_receiver_does_not() {
        let clean = || readings(10, 1000, 0, 0);
        let cases = [
            ("no loss", [clean(), clean()], 0),
            ("losses have just begun", [clean(), readings(1, 100, 15, 0)], 8),
            ("losses last", [clean(), readings(10, 100, 15, 0)], 15),
            ("they last on a quiet link", [clean(), readings(40, 5, 1, 0)], 20),
            ("they have ended", [readings(10, 100, 15, 0), readings(3, 100, 0, 0)], 2),
            ("a single loss", [clean(), readings(1, 4, 1, 0)], 3),
            ("an outage", [readings(1, 4, 3, 0), readings(3, 1, 1, 0)], 2),
            ("a busy receiver", [clean(), readings(10, 100, 15, 15)], 0),
            ("nothing is sent", [readings(10, 100, 15, 0), readings(10, 0, 0, 0)], 15),
        ];

        for (case, runs, expected) in cases {
            let mut counters = SentPackets { all: u32::MAX - 500, ..SentPackets::default() };
            let mut loss = PacketLoss { previous: counters, share: 0.0 };
            for added in runs.iter().flat_map(|Readings(added, times)| std::iter::repeat_n(added, *times)) {
                counters.all = counters.all.wrapping_add(added.all);
                counters.retransmitted += added.retransmitted;
                counters.needless += added.needless;
                loss.record(counters);
            }
            assert_eq!(loss.percent(), expected, "{case}");
        }
    }
}
