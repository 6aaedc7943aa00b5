//! Gives a store without authentication the user `root` and authentication, before this member serves its first client.
//!
//! The steps are the ordinary commands, which members of every version apply. They work from any state, so any member
//! starts over after a crash. Members may race: a repeated step is refused, or changes nothing.
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::command::{Action, AuthChange};
use bramble_core::engine::Read;
use bramble_core::store::ReadView;
use bramble_core::types::{ROOT_ROLE, ROOT_USER, User};
use bramble_setup::startup::look_beside_member;
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use crate::client::{Client, NewPassword, Services};
use crate::cluster::Cluster;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::RootPassword;
use crate::error::Error;
use crate::replica::{Replica, View};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

fn needs_set_up<V: Read>(view: &ReadView<V>) -> bool {
    !view.auth().enabled
}

/// Returns whether a start with a root password would enable authentication in the store in `dir`, which may be in use.
///
/// # Errors
/// The store cannot be read.
pub(super) fn would_set_up(dir: &Path) -> Result<bool, Box<dyn std::error::Error>> {
    look_beside_member(dir, |store| needs_set_up(&store.view))
}

/// Returns once the store has authentication, or the member has failed and serves nobody. A store that has it already
/// needs no quorum.
pub(super) async fn set_up(services: &Arc<Services>, password: &RootPassword, inbox: &StartupInbox) {
    // The entries that are not applied yet may disable authentication. If they take longer, `confirm` deals with that.
    let replica = &services.replica;
    if replica.raft.status().leader.is_some() {
        let _ = timeout(replica.timing.election, replica.barrier.pass()).await;
    }

    retry_steps(services, password, inbox).await;
    services.cluster.health.lock().expects_authentication = true;
}

/// Delays scheduled backups until [`set_up`] has returned. An earlier one would restore a store without authentication.
pub(super) async fn after_set_up(cluster: Arc<Cluster>, backups: impl Future<Output = ()>) {
    while cluster.config.root_password.is_some() && !cluster.health.lock().expects_authentication {
        sleep(RETRY_PAUSE).await;
    }
    backups.await
}

async fn retry_steps(services: &Arc<Services>, password: &RootPassword, inbox: &StartupInbox) {
    let replica = &services.replica;
    while replica.view().is_ok_and(|view| needs_set_up(&view)) {
        match take_steps(services, password).await {
            Ok(()) => break,
            // Another member was faster.
            Err(Error::Refused(_)) if replica.view().is_ok_and(|view| view.alarms().is_empty()) => {}
            Err(error) => {
                let cause =
                    bramble_health::why_no_leader(&services.own_facts()).unwrap_or_else(|| error.to_string());
                let why = format!(
                    "this member has a root password, and has not enabled authentication yet: {cause}. To serve without \
                     passwords, remove ETCD_ROOT_PASSWORD and ETCD_ROOT_PASSWORD_FILE"
                );
                if inbox.wait_reason() != why {
                    tracing::warn!("waiting: {why}");
                }
                inbox.report_wait(&why);
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    inbox.report_wait("");
}

async fn take_steps(services: &Arc<Services>, password: &RootPassword) -> Result<(), Error> {
    let replica = &services.replica;
    // The store of a member that joins a cluster lacks authentication until it has caught up.
    replica.barrier.pass().await?;
    let view = replica.view()?;
    if !needs_set_up(&view) {
        return Ok(());
    }

    let root = root_in(replica, &view).await?;
    let hash = Client::new(services.clone()).hashed(NewPassword::Plain(password.reveal())).await?;
    tracing::info!("enabling authentication, because a root password is set");
    for step in steps(root.as_ref(), hash) {
        replica.propose_own(Action::Auth(step)).await?;
    }
    Ok(())
}

/// Without authentication, anybody may have added `root`, so its earlier password does not count.
fn steps(root: Option<&User>, password: Bytes) -> Vec<AuthChange> {
    let name = || ROOT_USER.to_owned();
    let add = AuthChange::UserAdd { name: name(), password: password.clone(), no_password: false };

    let mut steps = match root {
        None => vec![add],
        // Such a user cannot be given a password.
        Some(root) if root.no_password => vec![AuthChange::UserDelete { name: name() }, add],
        Some(_) => vec![AuthChange::UserChangePassword { name: name(), password }],
    };
    steps.push(AuthChange::UserGrantRole { user: name(), role: ROOT_ROLE.to_owned() });
    steps.push(AuthChange::Enable);
    steps
}

async fn root_in(replica: &Replica, view: &View) -> Result<Option<User>, Error> {
    replica.lookup(view, |view| view.user(ROOT_USER)).await
}

/// Repeats the set-up once the member has caught up, and tells an owner who has edited the setting that the earlier
/// password still applies.
pub(super) async fn confirm(services: Arc<Services>, password: RootPassword) {
    let replica = &services.replica;
    while take_steps(&services, &password).await.is_err() && replica.alive().is_ok() {
        sleep(RETRY_PAUSE).await;
    }

    let Ok(view) = replica.view() else { return };
    let Ok(Some(root)) = root_in(replica, &view).await else { return };
    if services.passwords.matches(password.reveal(), root.password.to_vec()).await == Ok(false) {
        tracing::warn!(
            "the user root has another password than the settings, which do not change it while authentication is \
             enabled. To change it, run `bramblectl --user root user passwd root`, or see \"A lost root password\" in \
             the manual's page on security"
        );
    }
}
