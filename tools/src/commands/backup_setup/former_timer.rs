//! Retires the timer once the service has replaced the etcd that it saved.
use bramble_machine::addresses;
use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::systemd::Unit;

use crate::cli::confirm::ask;
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::survey::survey;
use crate::files::unit::TIMER;
use crate::machine::member_settings::URL;
use crate::machine::saver::Saver;
use crate::machine::timer::{self, LastRun};

/// A timer that has nothing left to save but the service's member.
pub(super) struct FormerTimer {
    unit: Unit,
}

impl FormerTimer {
    /// Returns `None` if the timer is off, or may still have a server of its own. `url` is where the service will save; `None`
    /// if it is to continue at the timer's.
    pub(super) async fn find(
        saver: &Saver,
        url: Option<&String>,
        may_ask: bool,
    ) -> Result<Option<FormerTimer>, Failure> {
        let Some(unit) = timer::configured(saver.context)? else { return Ok(None) };
        if saver.setup.service().is_none() || !timer::is_enabled() && LastRun::read().is_none() {
            return Ok(None);
        }

        let mut connection = Connection::default();
        timer::use_connection(&unit, &mut connection);
        let is_former = match survey(&connection).await.facts {
            // etcd may have the same IDs, but it reports no observer.
            Some(found) => found.cluster == saver.cluster.cluster && found.observer.is_some(),
            None if connection.endpoints.iter().all(|endpoint| is_local(endpoint)) => true,
            None if url.is_none_or(|url| is_destination(&unit, url)) => true,
            // Another machine's etcd may only be down.
            None => {
                let endpoints = connection.endpoints.join(",");
                let question = format!(
                    "{TIMER} makes backups of the etcd at {endpoints}, which does not answer. Has the \
                     service replaced it?"
                );
                may_ask && ask(&question)?
            }
        };
        Ok(is_former.then_some(FormerTimer { unit }))
    }

    pub(super) fn url(&self) -> Option<&String> {
        self.unit.variables().get(URL)
    }

    pub(super) fn describe(&self) -> String {
        format!("Turn off {TIMER}, because the service has replaced the etcd that it saved")
    }

    /// Turns it off, and returns the note that says so. Its settings stay, because they open its backups.
    pub(super) fn retire(&self, saver: &Saver, has_new_ping: bool) -> Result<String, Failure> {
        timer::disable()?;

        let mut note =
            format!("{TIMER} was turned off, because the service has replaced the etcd that it saved.");
        if self.unit.variable(PING).is_some() && !has_new_ping && !saver.present.contains_key(PING) {
            note += " Its pings have ended. To continue them, run `sudo bramblectl backup setup --ping URL`.";
        }
        Ok(note)
    }
}

fn is_local(endpoint: &str) -> bool {
    let url = if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") };
    endpoint.starts_with("unix")
        || addresses::of_url(&url).into_iter().flatten().any(|ip| !addresses::is_missing(ip))
}

fn is_destination(timer: &Unit, url: &str) -> bool {
    timer.variable(URL).is_some_and(|own| BackupUrl(own).place() == BackupUrl(url).place())
}
