//! What Bramble adds to systemd's units.
use std::path::PathBuf;

use super::durable::{self, Edit};
use crate::cli::report::Failure;

/// The service of the member.
pub(crate) const BRAMBLE: &str = "bramble";
/// The timer that saves etcd, and the directory of its service.
pub(crate) const TIMER: &str = "bramble-etcd-backup.timer";
pub(crate) const TIMER_STATE_DIR: &str = "/var/lib/bramble-etcd-backup";
/// For a client's unit. `Wants=` would start a member that the owner has stopped, each time the client restarts, and
/// `Requires=` would also restart the client with the member. Bramble's service is enabled instead.
pub(crate) const START_ORDER: &str = "[Unit]\nAfter=bramble.service\n";
/// The line of earlier releases.
const STARTS_MEMBER: &str = "Wants=bramble.service";

/// Returns the path of a drop-in for a service.
pub(crate) fn drop_in(unit: &str, name: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.service.d/{name}.conf").into()
}

/// Returns the change after which a client no longer starts the member, if it does now.
pub(crate) fn start_order_repair(client: &str) -> Result<Option<Edit>, Failure> {
    let path = drop_in(client, BRAMBLE);
    let text = durable::read(&path)?.unwrap_or_default();
    let kept: String = text.split_inclusive('\n').filter(|line| line.trim() != STARTS_MEMBER).collect();
    (kept != text).then(|| Edit::of(&path, |_| Some(kept))).transpose()
}
