//! Finds problems that would prevent startup or lock clients out, without starting anything or writing a file.
use std::path::Path;
use std::sync::Arc;

use bramble_core::data_dir;
use bramble_core::data_dir::{DataDirError, DirectoryState};
use bramble_core::disk::held::HeldDir;
use bramble_core::disk::real::RealDisk;
use bramble_core::snapshot::etcd_wal::{AdoptError, would_adopt};
use bramble_health::{Severity, certificate};
use bramble_setup::layout;
use bramble_setup::startup::evidence::markers::reason_to_wait;
use bramble_setup::startup::evidence::start_facts;
use bramble_setup::startup::{StartVerdict, decide};
use futures_util::future::BoxFuture;

use super::admission::BackupSearch;
use super::seams::{Calendar, SystemCalendar, SystemClock};
use super::{StartError, admission, open, root_user, space};
use crate::auth::tokens::Tokens;
use crate::backups;
use crate::config::{Config, Notice, Settings};
use crate::http::access::Access;
use crate::http::listener::listen;
use crate::limits::descriptors::Descriptors;
use crate::peer::tls::PeerTls;
use crate::threads::Threads;
use crate::tls::pki::Pki;
use crate::tls::{Identity, validities};

/// Returns one message for each problem with the configured files, directories and addresses. Each message explains how
/// to fix the problem. Ports are not checked, because the member itself may be running.
pub(super) fn problems(config: &Settings) -> Vec<String> {
    let text = |error: &dyn std::fmt::Display| error.to_string();
    let client_tls = if Pki::is_used(config) {
        // Only the CA file is checked, because all other TLS files are generated at startup.
        layout::has_authority(&config.data_dir)
            .then(|| Pki::open(&HeldDir::by_name(&config.data_dir)).map(drop))
            .transpose()
    } else {
        config.client_tls.as_ref().map(Identity::check).transpose()
    };

    let peer_tls = config.cluster.tls.as_ref().map(PeerTls::check).transpose();
    let tokens = Tokens::open(&config.auth.tokens, Arc::new(SystemClock::start()));
    let folder = open::check_backup_dir(config, has_run(config));
    let data = match would_adopt(&config.data_dir, config.etcd_wal_dir.as_deref()) {
        Ok(true) => None,
        Ok(false) => data_dir::look(&RealDisk, &config.data_dir).err().map(|error| text(&error)),
        // The verdict reports this.
        Err(AdoptError::DataDir(DataDirError::UnusableMarker { .. })) => None,
        Err(error) => Some(text(&error)),
    };

    let found = [
        client_tls.err().map(|error| text(&error)),
        peer_tls.err(),
        tokens.err().map(|error| text(&error)),
        folder.err().map(|error| text(&error)),
        data,
        Descriptors::of_process(config).check().err().map(|error| text(&error)),
        config.log_partition.as_deref().and_then(missing),
    ];
    let found = found.into_iter().flatten().chain(certificates(config, Severity::Outage));
    found.chain(listen::check(config).iter().map(|error| text(error))).collect()
}

/// What a start means for the clients and the backups of a member that has served before.
#[derive(Default)]
pub(crate) struct RestartEffects {
    /// Why clients that are served now would be refused.
    pub(crate) lockouts: Vec<String>,
    pub(crate) notices: Vec<Notice>,
}

impl RestartEffects {
    pub(crate) fn of(config: &Settings) -> RestartEffects {
        let mut effects = RestartEffects::default();
        if !has_run(config) {
            return effects;
        }

        if config.root_password.is_some() {
            let consequence = "the start would enable authentication, and refuse all clients without a login. Give them \
                               one and restart the member, or remove ETCD_ROOT_PASSWORD and ETCD_ROOT_PASSWORD_FILE";
            match root_user::would_set_up(&config.data_dir) {
                Ok(false) => {}
                Ok(true) => effects.lockouts.push(format!(
                    "a root password is set, and the store has no authentication: {consequence}"
                )),
                Err(error) => effects.notices.push(Notice::Warn(format!(
                    "cannot read the store ({error}). If `bramblectl auth status` says false, {consequence}"
                ))),
            }
        }

        match space::shortage(&config.data_dir) {
            Ok(shortage) => effects.lockouts.extend(shortage),
            Err(error) => effects.notices.push(Notice::Warn(format!(
                "cannot read the store ({error}), so it is unknown whether the disk has room for the reserve"
            ))),
        }

        if let Some(Err(error)) = config.backup.as_ref().map(|backup| backups::check_unless_hung(&backup.dir))
        {
            effects
                .notices
                .push(Notice::Warn(format!("the member would start, but make no backups: {error}")));
        }
        effects.notices.extend(Access::refused_clients(config).into_iter().map(Notice::Info));
        effects
    }
}

fn has_run(config: &Config) -> bool {
    DirectoryState::inspect(&RealDisk, &config.data_dir).is_ok_and(|state| state.has_run())
}

/// Returns the certificate validity findings that have this severity.
pub(super) fn certificates(config: &Config, severity: Severity) -> Vec<String> {
    let found =
        validities(config).into_iter().map(|file| certificate(&config.name, &file, SystemCalendar.now_s()));
    found
        .filter(|found| found.severity == severity)
        .map(|found| format!("{}. {}", found.text, found.advice))
        .collect()
}

fn missing(partition: &Path) -> Option<String> {
    (!partition.exists()).then(|| {
        format!(
            "--log-partition {}: no such device; list the partitions with `lsblk -o NAME,PARTLABEL`",
            partition.display()
        )
    })
}

/// Boxed for the same reason as [`super::start::start`].
pub(super) fn verdict<'a>(
    config: &'a Settings,
    threads: &'a Arc<dyn Threads>,
) -> BoxFuture<'a, Result<StartVerdict, StartError>> {
    Box::pin(predict_start(config, threads))
}

async fn predict_start(config: &Settings, threads: &Arc<dyn Threads>) -> Result<StartVerdict, StartError> {
    let mut situation = match admission::local_situation(config, &RealDisk) {
        Ok(situation) => situation,
        Err(error) => return Ok(StartVerdict::Wait(reason_to_wait(&error, &config.data_dir).ok_or(error)?)),
    };
    if would_adopt(&config.data_dir, config.etcd_wal_dir.as_deref())? {
        start_facts::assume_import(&mut situation);
    }
    if !config.cluster.joining {
        BackupSearch::default().add_to(&mut situation, config, threads).await;
    }
    if config.has_lost_set_up {
        start_facts::add_lost_set_up(&mut situation);
    }
    Ok(decide(&situation))
}
