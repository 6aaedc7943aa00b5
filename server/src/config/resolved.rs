//! The settings that a member runs with.
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

use bramble_core::data_dir::ClientAccess;
use bramble_health::ContainerProblem;
use bramble_setup::startup::IfBlank;
use bramble_setup::store_terms::StoreTerms;

use super::backups::BackupDestinations;
use super::invitation::Invitation;
use super::root_password::RootPassword;
use super::secure::SecureSetup;
use super::settings::Config;
use super::sources::Notice;

/// All settings of a member: those of a [`Config`], to which it dereferences, and all others.
///
/// A new setting is a private field of this type. `Config` cannot grow, because programs write it as a literal.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub(crate) config: Config,
    /// Who follows the member's advice.
    pub(crate) operator: bramble_setup::operator::Operator,
    /// etcd's `--wal-dir`, which an import reads.
    pub(crate) etcd_wal_dir: Option<PathBuf>,
    /// The invitation to the cluster, for a member without data.
    pub(crate) invitation: Option<Invitation>,
    pub(crate) secure: Option<SecureSetup>,
    pub(crate) if_blank: IfBlank,
    /// `--if-blank=once`, which overrules a refusal that is on record, and otherwise acts as `refuse`.
    pub(crate) overrules_refusal: bool,
    pub(crate) backup_destinations: BackupDestinations,
    /// Whether the backups from before the first scheduled one are never pruned. That applies if the owner has set no
    /// schedule, because the owner may have saved those backups by hand.
    pub(crate) keeps_earlier_backups: bool,
    /// How often the changes since the last backup are shipped to its URL; `None` for never.
    pub(crate) backup_changes_every: Option<std::time::Duration>,
    /// `--allow-overlay-in-ram`.
    pub(crate) allows_overlay_in_ram: bool,
    /// See [`bramble_setup::startup::Surroundings::other_data`].
    pub(crate) other_data: Option<PathBuf>,
    /// See [`bramble_setup::startup::Surroundings::has_lost_set_up`].
    pub(crate) has_lost_set_up: bool,
    /// `--wait-for-all-members=false`.
    pub(crate) skips_silent_members: bool,
    /// The [portable](bramble_setup::portable) flags of the `bramble` program; `None` for an embedded member.
    pub(crate) portable: Option<bramble_setup::settings::Variables>,
    pub(crate) own: super::live::OwnSettings,
    /// The flags of the `bramble` program that decide who may connect.
    pub(crate) access: Option<bramble_setup::settings::access::AccessFlags>,
    pub(crate) root_password: Option<RootPassword>,
    /// What would have kept this container from creating a store.
    pub(crate) container_problems: Vec<ContainerProblem>,
    /// Whether a marker that the settings depend on was unusable. The member must not serve with such settings.
    pub(crate) is_incomplete: bool,
    /// What the store demanded when the listeners were derived; `None` if a program has chosen them itself.
    pub(super) terms: Option<StoreTerms>,
    pub(super) called_etcd: bool,
    /// Whether defaults and checks have been applied.
    pub(crate) is_resolved: bool,
    pub(super) notices: Vec<Notice>,
    pub(super) question: Option<String>,
}

impl Settings {
    /// Whether the program was started under the name `etcd`.
    pub fn called_etcd(&self) -> bool {
        self.called_etcd
    }

    /// The additional startup steps, for a member of a cluster created with `bramble init`.
    pub fn secure(&self) -> Option<&SecureSetup> {
        self.secure.as_ref()
    }

    /// Returns what the listeners require of clients; `None` if there are no listeners.
    pub(crate) fn client_access(&self) -> Option<ClientAccess> {
        if self.secure.is_some() {
            return Some(ClientAccess::ClusterCertificate);
        }
        if self.listen_client.is_empty() {
            return None;
        }

        let checks_certificates = self.client_tls.as_ref().is_some_and(|tls| tls.client_auth);
        let is_guarded = checks_certificates && self.listen_client.iter().all(|url| url.tls);
        Some(if is_guarded { ClientAccess::OperatorCertificate } else { ClientAccess::Open })
    }

    /// Returns whether the store in the data directory now demands more than these settings were derived from.
    pub(crate) fn are_outdated(&self) -> bool {
        let are_met = |checked| StoreTerms::of(&self.data_dir).are_met(checked, self.client_access());
        !self.terms.as_ref().is_none_or(are_met)
    }

    /// Returns the version that this member writes into its backups.
    pub(crate) fn backup_version(&self) -> String {
        let suffix = if self.secure.is_some() { bramble_setup::layout::TLS_VERSION_SUFFIX } else { "" };
        format!("{}{suffix}", crate::version::BRAMBLE)
    }

    /// Removes and returns what a user at a terminal should confirm before the member starts.
    pub fn take_question(&mut self) -> Option<String> {
        self.question.take()
    }

    /// Gives a clone its host name, unless the operator has chosen a name. Its saved name is that of the original.
    pub(crate) fn rename_clone(&mut self) {
        if let Some(setup) = &mut self.secure
            && let Some(renamed) = setup.renamed.take()
        {
            self.config.name = renamed.name;
            setup.to_save = Some(renamed.to_save);
        }
    }

    /// Removes and returns the messages about these settings, for the log.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }
}

impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        Settings { config, ..Settings::default() }
    }
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.config
    }
}
