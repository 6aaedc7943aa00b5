//! Handles a member whose data is stale. The member stops; at its next startup it moves the data to a subdirectory, and
//! the leader sends it the current state. The flags may not list the peers, so the peers are saved in the BELONGS
//! marker file.
use std::path::Path;

use bramble_core::data_dir::aside::set_aside;
use bramble_core::data_dir::{DataDirError, Ids, is_unopened, member_ids, note};
use bramble_core::disk::Disk;
use bramble_setup::startup::Markers;

use super::rules::initial_members;
use crate::cluster::origin::placement::member_lines;
use crate::config::{Config, InitialMember};
use crate::peer::{Authenticated, proto as pb};

/// Writes the BELONGS file, which marks this instance as stale and lists the members of the cluster.
///
/// # Errors
/// [`DataDirError`]: a disk I/O error occurred.
pub(crate) fn mark_stale(
    disk: &dyn Disk,
    config: &Config,
    ids: Ids,
    theirs: &Authenticated<pb::Identity>,
) -> Result<(), DataDirError> {
    let members = initial_members(config, theirs.members.clone().unwrap_or_default());
    let body = format!("data {:016x}\n{}", ids.instance, member_lines(config, &members));
    note::write(disk, &config.data_dir, note::BELONGS, &body)
}

/// Returns whether the directory has the BELONGS file.
pub(crate) fn is_noted(disk: &dyn Disk, dir: &Path) -> bool {
    Markers::read(disk, dir).is_ok_and(|markers| markers.belongs.is_some())
}

/// Applies the BELONGS file of an earlier run: moves stale data to a subdirectory, and puts the members of the cluster
/// into `config`.
///
/// # Errors
/// [`DataDirError`]: the stale data cannot be moved.
pub(crate) fn apply_note(disk: &dyn Disk, config: &mut Config) -> Result<(), DataDirError> {
    let dir = &config.data_dir;
    let Some(belongs) = Markers::read(disk, dir)?.belongs else { return Ok(()) };
    if is_unopened(disk, dir) {
        // An in-place restore leaves these files behind, but they describe the store that the restore replaced.
        note::remove(disk, dir, note::JOINED)?;
        return note::remove(disk, dir, note::BELONGS);
    }

    if member_ids(disk, dir).is_some_and(|own| Some(own.instance) == belongs.stale_instance) {
        let aside = set_aside(disk, dir)?;
        tracing::warn!(
            "this member's data was stale and has been moved to {}; remove that directory once the member has \
             caught up",
            aside.display()
        );
    }

    let members = belongs.members.into_iter();
    config.cluster.initial =
        members.map(|it| InitialMember { name: it.name, peer_urls: it.peer_urls }).collect();
    config.cluster.joining = true;
    Ok(())
}

#[cfg(test)]
mod tests {
    use bramble_core::disk::sim::SimDisk;

    use super::*;
    use crate::peer::Trust;

    #[test]
    fn the_member_list_survives_a_restart() {
        let disk = SimDisk::new(1);
        let mut config =
            Config { data_dir: "/data".into(), advertise_peer: vec!["http://a".into()], ..Config::default() };
        disk.create_dir(&config.data_dir).expect("a directory");
        apply_note(&disk, &mut config).expect("nothing was noted");
        assert!(!config.cluster.joining);

        let row = |id, urls: &[&str]| pb::PeerRow {
            id,
            name: format!("{id:x}"),
            peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..pb::PeerRow::default()
        };
        let members = vec![row(10, &["http://a"]), row(11, &["http://b", "http://c"])];
        let theirs = pb::Identity {
            members: Some(pb::Members { members, ..pb::Members::default() }),
            ..pb::Identity::default()
        };
        let theirs = Trust::of_cluster(&config.advertise_peer).authenticate(&[], theirs).expect("no TLS");

        mark_stale(&disk, &config, Ids { cluster: 1, member: 2, instance: 3 }, &theirs).expect("noted");
        apply_note(&disk, &mut config).expect("read");
        let peer_urls = vec!["http://b".to_owned(), "http://c".to_owned()];
        assert_eq!(config.cluster.initial, [InitialMember { name: "b".into(), peer_urls }]);
        assert!(config.cluster.joining);
    }
}
