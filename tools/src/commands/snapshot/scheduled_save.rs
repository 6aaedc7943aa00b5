//! What a member saves with a scheduled backup, so that a new card can take a member's place.
use std::path::PathBuf;

use bramble_setup::credentials::ClusterCredentials;
use clap::Args;

use crate::cli::report::Failure;
use crate::repository::{Attachment, ClusterFolder, Precedence, Recipients, SavedCluster, SavedSettings};

/// Arguments that only the server passes.
#[derive(Debug, Args)]
pub(super) struct ScheduledSave {
    /// Also saves the CAs and revocations in this data directory
    #[arg(long, hide = true, value_name = "DIR", requires_all = ["of", "encrypt_to"])]
    credentials_of: Option<PathBuf>,
    /// Also saves this list of members
    #[arg(long, hide = true, value_name = "TEXT", requires = "of")]
    roster: Option<String>,
    /// With encryption, also saves this flag of the server
    #[arg(long, hide = true, value_name = "VARIABLE=VALUE", requires = "of")]
    setting: Vec<String>,
    /// With encryption, also saves this file, if it exists
    #[arg(long, hide = true, value_name = "FILE", requires = "of")]
    k3s_token: Option<PathBuf>,
}

impl ScheduledSave {
    pub(super) async fn attach_to(
        &self,
        folder: &ClusterFolder,
        cluster: SavedCluster,
        encrypt_to: &[String],
        precedence: Precedence,
    ) -> Result<(), Failure> {
        let without = |what: &str, failure: Failure| {
            Failure::new(format!("the data was saved, but not {what}: {}", failure.text))
        };

        let data_dir = self.credentials_of.as_deref();
        let mut settings = SavedSettings::of_member(&self.setting, data_dir, cluster.incarnation);
        let mut recipients = Recipients::read(encrypt_to)?;
        recipients.iter().for_each(|recipients| settings.name_keys(recipients));
        folder.unlock_passphrase(&mut recipients).await?;

        if let Some(roster) = self.roster.as_ref().filter(|roster| !roster.is_empty()) {
            let saved =
                folder.attach(Attachment::Roster, roster.as_bytes(), recipients.as_ref(), precedence).await;
            saved.map_err(|failure| without("the list of members", failure))?;
        }
        let Some(recipients) = &recipients else { return Ok(()) };

        // Whoever finds the CAs finds all the rest.
        let json = serde_json::to_vec(&settings)?;
        let saved = folder.attach(Attachment::Settings, &json, Some(recipients), precedence).await;
        saved.map_err(|failure| without("the settings", failure))?;

        if let Some(token) = self.k3s_token.as_ref().and_then(|path| std::fs::read_to_string(path).ok()) {
            let json = serde_json::to_vec(&SavedSettings::of_k3s_token(token, cluster.incarnation))?;
            let saved = folder.attach(Attachment::K3sToken, &json, Some(recipients), precedence).await;
            saved.map_err(|failure| without("k3s's token", failure))?;
        }

        if let Some(credentials) = data_dir.map(ClusterCredentials::read).transpose()?.flatten() {
            let saved = folder.save_credentials(&credentials, recipients).await;
            saved.map_err(|failure| without("the CAs", failure))?;
        }
        Ok(())
    }
}
