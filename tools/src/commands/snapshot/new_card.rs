//! The additional steps of a restore into a directory that has never had peers.
use std::fs;
use std::path::Path;

use bramble_machine::addresses;
use bramble_setup::layout;
use bramble_store::data_dir::peers::PeerNote;
use bramble_store::members::{Roster, RosterMember};
use bramble_store::repair::former_cluster;

use super::former_members::{self, ClusterFate};
use super::{OnDisk, restored_settings};
use crate::cli::confirm::confirm_interruptibly;
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::repository::{LocalImage, SavedSettings};

pub(super) struct NewCard {
    roster: Roster,
    incarnation: u64,
    /// Whether the cluster is from `bramble init`, whose members derive their URLs.
    has_tls: bool,
    settings: SavedSettings,
    pub(super) fate: ClusterFate,
}

/// Returns what is known about the stores in a directory. Peers that only an earlier restore has named do not count.
pub(super) fn former_peers(data_dir: &Path) -> PeerNote {
    let mut former = former_cluster(data_dir);
    if !std::mem::take(&mut former.roster).is_empty() {
        former.others.clear();
        former.was_serving = false;
    }
    former
}

impl NewCard {
    /// Asks the backup's members, and the operator if data may be lost. Returns `None` if the backup lists none.
    pub(super) async fn survey(
        local: &LocalImage,
        image: &OnDisk,
        data_dir: &Path,
        scratch: &Path,
        connection: &Connection,
    ) -> Result<Option<NewCard>, Failure> {
        let mut roster = image.roster();
        let Some(incarnation) = image.incarnation().filter(|_| !roster.is_empty()) else { return Ok(None) };

        let revision = image.head().revision;
        let fate = former_members::ask(&mut roster, revision, &as_admin(local, scratch, connection)?).await;
        if let Some(warning) = fate.warning(revision, data_dir) {
            confirm_interruptibly(warning).await?;
        }

        let has_tls = layout::has_tls(&image.ended().label.version);
        let settings = local.settings.clone().unwrap_or_default();
        Ok(Some(NewCard { roster, incarnation, has_tls, settings, fate }))
    }

    /// Leaves the members for the first start.
    pub(super) fn record_in(&self, former: &mut PeerNote) {
        former.roster = self.roster.clone();
        former.was_serving = matches!(self.fate, ClusterFate::Awaits { .. });
        former.incarnation.id = former.incarnation.agreed().unwrap_or(self.incarnation);
        former.own_urls.clear();
    }

    /// Puts back the service's settings. Returns the lines that report it, and what is left for the operator to do.
    pub(super) fn restore_settings(&self, data_dir: &Path) -> Result<Vec<String>, Failure> {
        // A drill must not save to the destination of the cluster.
        if matches!(self.fate, ClusterFate::ServesElsewhere { .. }) {
            return Ok(Vec::new());
        }

        let mut lines = match restored_settings::service_of(data_dir)? {
            Some(service) => {
                restored_settings::put_back(service, &self.settings, self.own_entry().filter(|_| !self.has_tls))?
            }
            None if self.settings.variables.is_empty() => Vec::new(),
            None => vec![
                "The backup's settings are restored only for the service, so start with your own for scheduled backups."
                    .to_owned(),
            ],
        };

        if let (Some(witness), ClusterFate::Lost { .. }) = (&self.roster.witness, &self.fate) {
            lines.push(format!(
                "The cluster had a witness at {witness}. Add it again once there are two members."
            ));
        }
        Ok(lines)
    }

    fn own_entry(&self) -> Option<&RosterMember> {
        self.roster
            .members
            .iter()
            .find(|member| member.peer_urls.iter().any(|url| addresses::is_own_url(url)))
    }
}

/// Returns a connection with the administrator's certificate from the backup, if that has one.
fn as_admin(local: &LocalImage, scratch: &Path, given: &Connection) -> Result<Connection, Failure> {
    // The backup names the addresses, so they get no password.
    let given = Connection { user: None, password: None, ..given.clone() };
    let admin = local.settings.as_ref().and_then(|settings| settings.admin.as_ref());
    let Some((admin, credentials)) = admin.zip(local.credentials.as_ref()) else { return Ok(given) };

    let cacert = scratch.join("ca.crt");
    let cert = scratch.join("admin.pem");
    fs::write(&cacert, credentials.authorities.client_bundle())?;
    fs::write(&cert, admin)?;
    Ok(Connection { cacert: Some(cacert), key: Some(cert.clone()), cert: Some(cert), ..given })
}
