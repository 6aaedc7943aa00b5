//! Identifies callers and checks their permissions, in the same way for remote clients and for callers in this process.
//!
//! ```text
//! Caller ─ token, name ─► user + auth revision ─► needs, checked on the view that is read
//!                                             └─► needs, checked before a write is proposed,
//!                                                 and again by every member when it is applied
//! ```
//! Each request authenticates its caller again, even on a stream, because the token may have expired or the auth
//! revision may have changed. While auth is off, no user is looked up and tokens are ignored.
use std::sync::Arc;

use bramble_core::auth::Need;
use bramble_core::command::Origin;
use bramble_core::error::Refusal;
use bramble_core::store::Applied;
use bramble_core::types::LogId;
use tokio::time::timeout_at;

use super::answers::{Caller, Identity};
use super::observers::Observer;
use super::state::{ReplicaState, View};
use crate::auth::simple;
use crate::auth::tokens::{TokenUser, Tokens};
use crate::error::{Error, NotNow};

/// The user whose permissions are checked; `None` if there is no check, because auth is off or the caller is the member
/// itself.
pub(crate) type CheckedUser = Option<Origin>;

/// A view of the state, together with the user who is reading it.
pub(crate) struct UserView {
    pub(crate) view: View,
    pub(crate) user: CheckedUser,
}

/// Authenticates callers and checks their permissions.
pub(crate) struct AccessControl {
    state: Arc<ReplicaState>,
    pub(crate) tokens: Arc<Tokens>,
}

impl AccessControl {
    pub(super) fn new(state: Arc<ReplicaState>, tokens: Arc<Tokens>) -> AccessControl {
        AccessControl { state, tokens }
    }

    /// Returns a view of the newest state, and the caller's user as resolved in that view.
    pub(crate) async fn look(&self, caller: &Caller) -> Result<UserView, Error> {
        self.token_applied(caller).await?;
        let view = self.state.view()?;
        let user = self.user(caller, &view)?;
        Ok(UserView { view, user })
    }

    /// Returns the caller's user; fails if the caller's token is invalid.
    fn user(&self, caller: &Caller, view: &View) -> Result<CheckedUser, NotNow> {
        let auth = view.auth();
        if !auth.enabled {
            return Ok(None);
        }

        let (user, auth_revision) = match &caller.identity {
            Identity::Member(_) => return Ok(None),
            Identity::Nobody => (String::new(), 0),
            Identity::User(name) => (name.clone(), auth.revision),
            Identity::Token(token) => match self.tokens.user_of(token).ok_or(NotNow::InvalidToken)? {
                TokenUser::Now(user) => (user, auth.revision),
                TokenUser::At(user, revision) => (user, revision),
            },
        };
        Ok(Some(Origin { user, auth_revision }))
    }

    /// Waits, up to the request timeout, until this member has applied the entry that issued the caller's simple token.
    /// A lagging member does not know the token yet, but can read the entry's index from the token. Does not wait if
    /// the token has another format, or if this member is the leader and the entry is not committed. Such tokens are
    /// rejected afterwards.
    async fn token_applied(&self, caller: &Caller) -> Result<(), Error> {
        let (Identity::Token(token), Tokens::Simple(_)) = (&caller.identity, &*self.tokens) else {
            return Ok(());
        };
        let is_on = || self.state.view().is_ok_and(|view| view.auth().enabled);
        let Some(index) = simple::index(token).filter(|_| is_on()) else { return Ok(()) };
        let reached = |at: &Option<LogId>| at.is_some_and(|at| at.index >= index);
        let committed = self.state.raft.status().committed.map_or(0, |at| at.index);
        if reached(&self.state.position.borrow()) || (self.state.leads() && index > committed) {
            return Ok(());
        }

        let mut position = self.state.position.clone();
        let _ = timeout_at(self.state.deadline(), position.wait_for(reached)).await;
        self.state.alive()?;
        Ok(())
    }

    /// Checks that, in the given view of the state, the user has all the permissions in `needs`.
    pub(crate) async fn permit(
        &self,
        seen: &UserView,
        needs: impl FnOnce() -> Vec<Need>,
    ) -> Result<(), Error> {
        let Some(origin) = seen.user.clone() else { return Ok(()) };
        let needs = needs();
        let check = move |view: &View| needs.iter().try_for_each(|need| view.permit(&origin, need));
        self.state.lookup(&seen.view, check).await
    }

    /// Identifies the caller and checks that it has all the permissions in `needs`.
    pub(crate) async fn permitted(&self, caller: &Caller, needs: &[Need]) -> Result<UserView, Error> {
        self.state.admit(caller)?;
        self.state.until_identified().await?;
        self.permitted_for_status(caller, needs).await
    }

    /// Like [`AccessControl::permitted`], for what a member also tells while its store has no identity yet.
    pub(crate) async fn permitted_for_status(
        &self,
        caller: &Caller,
        needs: &[Need],
    ) -> Result<UserView, Error> {
        self.state.admit(caller)?;
        let seen = self.look(caller).await?;
        self.permit(&seen, || needs.to_vec()).await?;
        Ok(seen)
    }

    /// Checks that the caller's permissions are still valid after a read, which may take a long time. The response must
    /// not be sent if the user lost a permission during the read, or if auth was enabled during the read and the user
    /// lacks the permission.
    pub(crate) fn still_holds(&self, caller: &Caller, user: &CheckedUser) -> Result<(), Error> {
        let auth = self.state.view()?.auth();
        let holds = match user {
            Some(origin) => origin.auth_revision == 0 || origin.auth_revision == auth.revision,
            None => !auth.enabled || matches!(caller.identity, Identity::Member(_)),
        };
        if holds { Ok(()) } else { Err(Refusal::AuthRevisionOld.into()) }
    }
}

/// Updates the token tables on logins and user changes.
pub(super) struct TokenObserver {
    pub(super) tokens: Arc<Tokens>,
    /// The last log index at startup. Tokens issued at or before this index are ignored, because a restart invalidates
    /// them.
    pub(super) born_after: u64,
}

impl Observer for TokenObserver {
    fn applied(&mut self, applied: &mut Applied) {
        for effect in &applied.auth {
            self.tokens.take_effect(effect, self.born_after);
        }
    }
}
