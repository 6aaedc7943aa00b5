//! Checks for clients that write more than the disks take. Such disks are slow to flush, but nothing is wrong with them.
use crate::facts::MemberFacts;
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::text::{device, duration, size};

/// Thresholds for the mean latency of the last few flushes. A slow device takes minutes to complete enough flushes for
/// a p99.
pub(crate) const FLUSH_RECENT_S: [f64; 2] = [0.25, 1.0];
/// A shorter burst is not reported, although it explains slow flushes.
const REPORTED_AFTER_S: u64 = 5;
/// The p99 flush latency covers this period.
const EXPLAINS_FOR_S: u64 = 600;
/// A disk is slower than another if each flush takes `SLOWER_FLUSH` times as long, and each byte `SLOWER_BYTE` times.
const SLOWER_FLUSH: f64 = 2.0;
const SLOWER_BYTE: f64 = 1.25;
/// If its flushes take this many times as long, any lower write rate is enough, because large batches hide most of the
/// cost of a slow flush.
const MUCH_SLOWER_FLUSH: f64 = 4.0;
/// The batches of a full write queue can take this long on a healthy disk.
const FULL_BATCH_S: f64 = 0.5;

/// What the load of the clients says about slow flushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// It does not explain them.
    Normal,
    /// It saturates the disks now.
    Saturating,
    /// It did so this many seconds ago.
    WasSaturating(u64),
}

/// All voters store the same writes, so the saturation that one member sees concerns the disks of all.
pub(crate) fn load(network: &Network<'_>) -> Load {
    let episodes = network.observations.values().filter_map(|seen| seen.saturation.as_ref());
    match episodes.map(|episode| episode.ended_ago_s).min() {
        Some(None) => Load::Saturating,
        Some(Some(ago_s)) if ago_s < EXPLAINS_FOR_S => Load::WasSaturating(ago_s),
        _ => Load::Normal,
    }
}

/// Like [`load`], for the disk of one member. The load does not explain why it is slower than that of another.
pub(crate) fn load_on(network: &Network<'_>, member: &MemberFacts) -> Load {
    if network.observations.get(&member.id).is_some_and(|seen| seen.is_left_behind) {
        return Load::Normal;
    }

    let mut all = network.facts.members.iter().filter_map(|other| LogSpeed::of(network, other));
    match LogSpeed::of(network, member) {
        Some(own) if all.any(|other| own.is_slower_than(other)) => Load::Normal,
        _ => load(network),
    }
}

#[derive(Clone, Copy)]
struct LogSpeed {
    flush_s: f64,
    /// `None` from members before version 0.1.6.
    bytes_per_s: Option<u64>,
    quickest_flush_s: Option<f64>,
}

impl LogSpeed {
    fn of(network: &Network<'_>, member: &MemberFacts) -> Option<LogSpeed> {
        let flush_s = member.report.as_ref()?.resources.device.flush_recent_s?;
        let seen = network.observations.get(&member.id);
        Some(LogSpeed {
            flush_s,
            bytes_per_s: seen.and_then(|seen| seen.log_bytes_per_s),
            quickest_flush_s: seen.and_then(|seen| seen.quickest_flush_s),
        })
    }

    /// A member that lags on an equal disk has longer flushes too, but only because its batches are larger.
    fn is_slower_than(self, other: LogSpeed) -> bool {
        let margin = if self.flush_s >= MUCH_SLOWER_FLUSH * other.flush_s { 1.0 } else { SLOWER_BYTE };
        let rates = self.bytes_per_s.zip(other.bytes_per_s);
        let has_lower_rate = rates.is_none_or(|(own, other)| other as f64 > margin * own as f64);

        // Equal disks pause at different moments, for their engines or their own housekeeping. That delays only some flushes.
        let quickest = self.quickest_flush_s.zip(other.quickest_flush_s);
        let is_always_slower = quickest.is_none_or(|(own_s, other_s)| {
            own_s > FULL_BATCH_S.max(SLOWER_FLUSH * other.flush_s.max(other_s))
        });

        self.flush_s >= FLUSH_RECENT_S[0].max(SLOWER_FLUSH * other.flush_s)
            && has_lower_rate
            && is_always_slower
    }
}

/// Returns the advice for a disk whose slow flushes date from a saturation.
pub(crate) fn advice_after(ago_s: u64) -> String {
    format!(
        "Clients saturated the disk until {} ago, which explains slow flushes for ten minutes. If this finding lasts \
         longer, check the kernel log for I/O \
         errors.",
        duration(ago_s)
    )
}

pub(crate) fn check(network: &Network<'_>) -> Option<Finding> {
    let episodes = network.observations.values().filter_map(|seen| seen.saturation.as_ref());
    let ongoing =
        episodes.filter(|episode| episode.ended_ago_s.is_none() && episode.for_s >= REPORTED_AFTER_S);
    // The leader commits the writes of all members, so it sees the whole rate.
    let episode = ongoing.max_by_key(|episode| episode.bytes_per_s)?;

    let subject = match &network.facts.members[..] {
        [only] => {
            let media = only.report.as_ref().map_or("", |report| &report.resources.device.media);
            format!("The {} of {} is", device(media), only.name)
        }
        _ => "The disks of the members are".to_owned(),
    };
    let mut text =
        format!("{subject} saturated: large writes wait, and {}/s are committed", size(episode.bytes_per_s));
    match episode.prefix.as_deref() {
        Some("") => text += ", mostly to keys without a slash",
        Some(prefix) => text += &format!(", mostly under {prefix:?}"),
        None => {}
    }

    let advice = "Nothing hangs, and small writes go ahead of the large ones. Let the clients write less, stop other programs \
                  that use the disk, or use a faster disk.";
    Some(Finding::new(Severity::Warning, "saturation", text, advice).since(Some(episode.for_s)))
}
