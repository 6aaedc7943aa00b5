//! What a member saves with a backup, so that a new card can take a member's place.
use std::path::PathBuf;

use bramble_core::data_dir::member_ids;
use bramble_core::disk::real::RealDisk;

use bramble_retention::History;
use bramble_setup::credentials::ClusterCredentials;
use bramble_setup::startup::Markers;

use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::account;
use crate::k3s::installation::K3sInstallation;
use crate::k3s::tokens::KeptTokens;
use crate::machine::backup_settings;
use crate::repository::{Attachment, ClusterFolder, Precedence, Recipients, SavedCluster, SavedSettings};

/// Where a member's attachments come from. Its settings are the variables of the context.
pub(super) struct AttachedMember {
    pub(super) data_dir: PathBuf,
    /// Whether the CAs in that directory are to be saved.
    pub(super) has_authorities: bool,
    /// The encoded list of members; empty if the image's is to stay.
    pub(super) roster: String,
    /// A peer URL of this member, if its ping is its own.
    pub(super) ping_of: Option<String>,
}

/// Describes a backup whose key does not open these attachments.
pub(super) fn incomplete(missing: &[&str]) -> String {
    format!(
        "a restore from this backup would lack the cluster's {}, because those files are missing or \
         encrypted only to another key. To add those files, give the cluster the key of this backup with \
         `bramblectl backup setup`, or save with sudo on a member",
        missing.join(", ")
    )
}

impl AttachedMember {
    /// Returns what the member on this machine would attach, if its store is the one with this cluster and history.
    pub(super) fn of_adopted_member(
        cluster: SavedCluster,
        history: Option<&History>,
        context: Context,
    ) -> Option<AttachedMember> {
        let dir = context.adopted_dir()?;
        let _owner = account::act_for_data_dir(dir, None).ok()?;

        // A member without a peer URL does not record its incarnation in the markers, so its timeline identifies it.
        let has_incarnation =
            Markers::read(&RealDisk, dir).ok()?.cluster.incarnation.id == cluster.incarnation;
        let has_timeline = backup_settings::history(context)
            .zip(history)
            .is_some_and(|(own, its)| own.timeline() == its.timeline());
        let is_own = member_ids(&RealDisk, dir)?.cluster == cluster.id && (has_incarnation || has_timeline);

        is_own.then(|| AttachedMember {
            data_dir: dir.to_owned(),
            has_authorities: true,
            roster: String::new(),
            ping_of: None,
        })
    }

    /// Returns what [`AttachedMember::attach_to`] adds to an encrypted backup, besides the members.
    pub(super) fn attachments(&self, cluster: SavedCluster, context: Context) -> Vec<Attachment> {
        // The data is saved all the same, and `attach_to` then reports the error.
        let Ok(files) = self.read_files(cluster, context) else { return Vec::new() };

        let mut kinds = vec![Attachment::Settings];
        if matches!(files.credentials, Ok(Some(_))) {
            kinds.push(Attachment::Credentials);
        }
        if files.k3s.tokens.current().is_some() {
            kinds.push(Attachment::K3sToken);
        }
        kinds
    }

    /// `recipients` are those of the backup that was just saved.
    pub(super) async fn attach_to(
        &self,
        folder: &ClusterFolder,
        cluster: SavedCluster,
        recipients: Option<&Recipients>,
        precedence: Precedence,
        context: Context,
    ) -> Result<(), Failure> {
        let files = self.read_files(cluster, context)?;
        if !self.roster.is_empty() {
            let saved =
                folder.attach(Attachment::Roster, self.roster.as_bytes(), recipients, precedence).await;
            saved.map_err(|failure| without("the list of members", &failure))?;
        }
        let Some(recipients) = recipients else { return Ok(()) };

        // The CAs are uploaded last, so that a restore that finds them also finds the settings and the token.
        let mut settings = files.settings;
        settings.name_keys(recipients);
        settings.name_owner_of_ping(self.ping_of.as_deref());
        let json = serde_json::to_vec(&settings)?;
        let saved = folder.attach(Attachment::Settings, &json, Some(recipients), precedence).await;
        saved.map_err(|failure| without("the settings", &failure))?;

        files.k3s.attach_to(folder, cluster, recipients, precedence).await?;

        if let Some(credentials) = files.credentials? {
            let saved = folder.save_credentials(&credentials, recipients).await;
            saved.map_err(|failure| without("the CAs", &failure))?;
        }
        Ok(())
    }

    /// Brings k3s's files up to date, because the data that was just saved may be from a newer k3s than the last scheduled
    /// backup.
    pub(super) async fn attach_k3s_to(
        &self,
        folder: &ClusterFolder,
        cluster: SavedCluster,
        recipients: &Recipients,
        context: Context,
    ) -> Result<(), Failure> {
        let k3s = self.read_files(cluster, context)?.k3s;
        if k3s.tokens.current().is_none() {
            return Ok(());
        }
        k3s.attach_to(folder, cluster, recipients, Precedence::Replaces).await
    }

    /// Reads with the member's rights, also if root saves by hand.
    fn read_files(&self, cluster: SavedCluster, context: Context) -> Result<MemberFiles, Failure> {
        let dir = &self.data_dir;
        let _owner = account::act_for_data_dir(dir, None)?;
        Ok(MemberFiles {
            settings: SavedSettings::of_member(dir, cluster.incarnation, context),
            k3s: K3sFiles { tokens: KeptTokens::read(dir), installation: K3sInstallation::read(dir) },
            credentials: if self.has_authorities { ClusterCredentials::read(dir) } else { Ok(None) },
        })
    }
}

struct MemberFiles {
    settings: SavedSettings,
    k3s: K3sFiles,
    credentials: std::io::Result<Option<ClusterCredentials>>,
}

struct K3sFiles {
    tokens: KeptTokens,
    installation: Option<K3sInstallation>,
}

impl K3sFiles {
    async fn attach_to(
        self,
        folder: &ClusterFolder,
        cluster: SavedCluster,
        recipients: &Recipients,
        precedence: Precedence,
    ) -> Result<(), Failure> {
        if let Some(installation) = self.installation {
            let json = serde_json::to_vec(&K3sInstallation { salt: cluster.incarnation, ..installation })?;
            let saved = folder.attach(Attachment::K3sInstallation, &json, Some(recipients), precedence).await;
            saved.map_err(|failure| without("k3s's settings", &failure))?;
        }

        for token in self.tokens.iter() {
            let json =
                serde_json::to_vec(&SavedSettings::of_k3s_token(token.to_owned(), cluster.incarnation))?;
            let saved = folder.attach(Attachment::K3sToken, &json, Some(recipients), precedence).await;
            saved.map_err(|failure| without("k3s's token", &failure))?;
        }
        Ok(())
    }
}

fn without(what: &str, failure: &Failure) -> Failure {
    Failure::new(format!("the data was saved, but not {what}: {}", failure.text))
}
