//! Models the time of a read, from the application performance classes of SD cards.

/// The size of the reads for which a class promises a rate.
const RANDOM_READ_BYTES: f64 = 4096.0;

/// The speed of large reads. The classes promise only 10 MB/s, far less than real cards read. All four A1 and A2 cards in
/// `articles/A1_and_A2_rated_SD_cards.md` of github.com/ThomasKaiser/Knowledge reach this, on a host in SDR104 mode.
const SEQUENTIAL_BYTES_PER_S: f64 = 67e6;

/// An application performance class of SD cards, which sets the speed of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReadClass {
    /// 1,500 random reads per second
    A1,
    /// 4,000 random reads per second; a real card needs a host that queues commands for that
    A2,
}

impl ReadClass {
    /// Returns the class's minimum, which the SD Association sets: for A1 in the SD specification 5.1, for A2 in 6.0.
    fn random_reads_per_s(self) -> f64 {
        match self {
            ReadClass::A1 => 1500.0,
            ReadClass::A2 => 4000.0,
        }
    }

    /// Returns the seconds for one request of `length` bytes: a fixed cost, and the transfer.
    ///
    /// The model ignores the address: those cards read 4 KiB only 10 to 35 % faster in sequence than at random.
    pub(super) fn read_s(self, length: u64) -> f64 {
        let request_s = 1.0 / self.random_reads_per_s() - RANDOM_READ_BYTES / SEQUENTIAL_BYTES_PER_S;
        request_s + length as f64 / SEQUENTIAL_BYTES_PER_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_reads_have_the_rate_of_the_class() {
        for (class, promised) in [(ReadClass::A1, 1500.0), (ReadClass::A2, 4000.0)] {
            assert_eq!((1.0 / class.read_s(4096)).round(), promised, "{class:?}");
        }
    }

    /// The speeds are the article's random reads in KiB/s, of a SanDisk Extreme A1 and an Extreme Plus A2.
    #[test]
    fn large_reads_are_within_a_fifth_of_published_speeds() {
        let published = [
            (ReadClass::A1, [56_853.0, 63_556.0, 64_998.0]),
            (ReadClass::A2, [53_023.0, 62_374.0, 64_337.0]),
        ];

        for (class, speeds) in published {
            for (kib, measured) in [128, 512, 1024].into_iter().zip(speeds) {
                let modelled = kib as f64 / class.read_s(kib << 10);
                assert!(
                    (0.8..=1.2).contains(&(modelled / measured)),
                    "{class:?}, {kib} KiB: {modelled:.0} KiB/s"
                );
            }
        }
    }
}
