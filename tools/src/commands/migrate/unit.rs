//! What Bramble adds to systemd's units.
use std::path::PathBuf;

use super::files::{self, Edit};
use super::{k3s, microk8s, service};
use crate::cli::report::Failure;

/// For a client's unit. `Wants=` would start a member that the owner has stopped, each time the client restarts, and
/// `Requires=` would also restart the client with the member. Bramble's service is enabled instead.
pub(super) const START_ORDER: &str = "[Unit]\nAfter=bramble.service\n";
/// The line of earlier releases.
const STARTS_MEMBER: &str = "Wants=bramble.service";

/// Returns the path of a drop-in for a service.
pub(super) fn drop_in(unit: &str, name: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.service.d/{name}.conf").into()
}

/// Returns the change after which a client no longer starts the member, if it does now.
pub(super) fn start_order_repair(client: &str) -> Result<Option<Edit>, Failure> {
    let path = drop_in(client, service::UNIT);
    let text = files::read(&path)?.unwrap_or_default();
    let kept: String = text.split_inclusive('\n').filter(|line| line.trim() != STARTS_MEMBER).collect();
    (kept != text).then(|| Edit::of(&path, |_| Some(kept))).transpose()
}

/// Returns the arguments of `connect` for the distributions that would start a stopped member.
pub(crate) fn distributions_starting_member() -> impl Iterator<Item = &'static str> {
    let clients = [("k3s", k3s::UNIT), ("microk8s", microk8s::KUBELITE_UNIT)].into_iter();
    clients.filter(|(_, unit)| matches!(start_order_repair(unit), Ok(Some(_)))).map(|(name, _)| name)
}
