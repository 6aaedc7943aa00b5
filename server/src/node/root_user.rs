//! Gives a new store the user `root` and authentication, before this member serves its first client.
//!
//! The steps are the ordinary commands, which members of every version apply. The store alone says which step is next, so
//! any member continues after a crash. Members may race: a repeated step is refused, or changes nothing.
use std::sync::Arc;
use std::time::Duration;

use bramble_store::command::{Action, AuthChange};
use bramble_store::types::{ROOT_ROLE, ROOT_USER, User};
use tokio::time::sleep;

use crate::client::{Client, NewPassword, Services};
use crate::cluster::Cluster;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::RootPassword;
use crate::error::Error;
use crate::replica::{Replica, View};

/// The revision of a store in which no key was ever written.
const FIRST_REVISION: i64 = 1;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

enum RootStep {
    AddUser,
    GrantRole,
    Enable,
}

/// Returns once the store has authentication, or has been used without it, or the member has failed and serves nobody.
pub(super) async fn set_up(services: &Arc<Services>, password: &RootPassword, inbox: &StartupInbox) {
    // A store never becomes new again, so an ordinary restart needs no quorum.
    if !matches!(next_step(&services.replica).await, Ok(None)) {
        retry_steps(services, password, inbox).await;
    }
    services.cluster.health.lock().expects_authentication = true;

    if services.replica.view().is_ok_and(|view| !view.auth().enabled) {
        tracing::warn!(
            "authentication is off, because a root password applies only to a new store. `bramblectl status` prints the \
             commands that turn it on"
        );
    }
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
    while replica.view().is_ok_and(|view| !view.auth().enabled) {
        match take_steps(services, password).await {
            Ok(()) => break,
            // Another member was faster.
            Err(Error::Refused(_)) if replica.view().is_ok_and(|view| view.alarms().is_empty()) => {}
            Err(error) => {
                let cause =
                    bramble_health::why_no_leader(&services.own_facts()).unwrap_or_else(|| error.to_string());
                let why = format!(
                    "this member has a root password, and has not enabled authentication yet: {cause}"
                );
                if *inbox.stalled().borrow() != why {
                    tracing::warn!("waiting: {why}");
                }
                inbox.set_stalled(&why);
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    inbox.report_wait("");
}

async fn take_steps(services: &Arc<Services>, password: &RootPassword) -> Result<(), Error> {
    let replica = &services.replica;
    // The store of a member that joins a used cluster looks new until it has caught up.
    replica.barrier.pass().await?;

    while let Some(step) = next_step(replica).await? {
        let change = match step {
            RootStep::AddUser => AuthChange::UserAdd {
                name: ROOT_USER.to_owned(),
                password: Client::new(services.clone()).hashed(NewPassword::Plain(password.reveal())).await?,
                no_password: false,
            },
            RootStep::GrantRole => {
                AuthChange::UserGrantRole { user: ROOT_USER.to_owned(), role: ROOT_ROLE.to_owned() }
            }
            RootStep::Enable => {
                tracing::info!(
                    "enabling authentication, because the store is new and a root password is set"
                );
                AuthChange::Enable
            }
        };
        replica.propose_own(Action::Auth(change)).await?;
    }
    Ok(())
}

/// Returns `None` if the store has authentication, or any key, user or role that these steps have not written.
async fn next_step(replica: &Replica) -> Result<Option<RootStep>, Error> {
    let view = replica.view()?;
    if view.auth().enabled || view.revision() > FIRST_REVISION {
        return Ok(None);
    }

    // The auth revision starts at 1, and counts each change of a user or a role, and each `auth disable`.
    Ok(match (view.auth().revision, root_in(replica, &view).await?) {
        (..=1, None) => Some(RootStep::AddUser),
        (2, Some(root)) if root.roles.is_empty() => Some(RootStep::GrantRole),
        (3, Some(root)) if root.roles == [ROOT_ROLE] => Some(RootStep::Enable),
        _ => None,
    })
}

async fn root_in(replica: &Replica, view: &View) -> Result<Option<User>, Error> {
    replica.lookup(view, |view| view.user(ROOT_USER)).await
}

/// Tells an owner who has edited the setting that the earlier password still applies.
pub(super) async fn warn_of_other_password(services: Arc<Services>, password: RootPassword) {
    let replica = &services.replica;
    let current = async {
        replica.barrier.pass().await?;
        root_in(replica, &replica.view()?).await
    };
    let Ok(Some(root)) = current.await else { return };

    if services.passwords.matches(password.reveal(), root.password.to_vec()).await == Ok(false) {
        tracing::warn!(
            "the user root has another password than the settings, which never change an existing one. To change it, \
             run `bramblectl --user root user passwd root`, or see \"A lost root password\" in the manual's page on security"
        );
    }
}
