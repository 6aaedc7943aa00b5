//! The in-process client's user and role methods: etcd's Auth service.
use bramble_core::auth::{AuthStatus, Credentials, Need};
use bramble_core::command::{Action, AuthChange, Origin};
use bramble_core::error::{Invalid, Refusal};
use bramble_core::store::Reply;
use bramble_core::types::{KeyRange, Permission, PermissionKind, ROOT_ROLE, RangeEnd};
use bytes::Bytes;
use tokio::time::Instant;

use super::base::Client;
use crate::auth::passwords::NoHash;
use crate::auth::tokens::Tokens;
use crate::error::{Error, NotNow, Unknown};
use crate::limits::budget::Kind;
use crate::replica::UserView;
use crate::replica::answers::{Answer, Caller};

/// How a new password is specified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewPassword {
    /// A password of at most 72 bytes, which this member hashes.
    Plain(String),
    /// A precomputed bcrypt hash. If it is empty, no password matches.
    Hashed(Bytes),
    /// No password: the user can be identified only by a certificate.
    None,
}

impl Client {
    /// Enables auth. It is not an error if it is enabled already.
    ///
    /// # Errors
    /// `Refusal::RootUserNotFound`, `RootRoleNotGranted`; see [`Client::user_add`].
    pub async fn auth_enable(&self, caller: &Caller) -> Result<Answer<()>, Error> {
        self.change_auth(caller, AuthChange::Enable).await
    }

    /// Disables auth and invalidates all tokens.
    ///
    /// # Errors
    /// `NotNow::RootPasswordIsSet`; see [`Client::user_add`].
    pub async fn auth_disable(&self, caller: &Caller) -> Result<Answer<()>, Error> {
        if self.services.config.root_password.is_some() {
            self.replica().permit_change(caller, || vec![Need::Root]).await?;
            return Err(NotNow::RootPasswordIsSet.into());
        }
        self.change_auth(caller, AuthChange::Disable).await
    }

    /// Returns whether auth is enabled, and the auth revision. No login is required, so that a client can find out
    /// whether it has to log in.
    ///
    /// # Errors
    /// `NotNow::InvalidToken` if the caller presents an invalid token; other [`NotNow`] errors.
    pub async fn auth_status(&self, caller: &Caller) -> Result<Answer<AuthStatus>, Error> {
        self.replica().admit(caller)?;
        self.replica().barrier.pass().await?;
        let seen = self.replica().access.look(caller).await?;
        Ok(self.answer(seen.view.revision(), seen.view.auth()))
    }

    /// Checks a password and returns a token for it. The identity of the caller does not matter.
    ///
    /// As in etcd, a caller can find out which users exist from the error (`NoPasswordUser`) and from the response
    /// time: a login that cannot succeed does not run bcrypt.
    ///
    /// # Errors
    /// `Refusal::AuthNotEnabled`, `AuthFailed`, `NoPasswordUser`; `NotNow::VerifyOnly`,
    /// `TooManyRequests`; [`Unknown`].
    pub async fn authenticate(
        &self,
        caller: &Caller,
        user: &str,
        password: &str,
    ) -> Result<Answer<String>, Error> {
        self.replica().admit(caller)?;
        let permit = self.replica().permit(caller, Kind::Requests).await?;
        let deadline = self.replica().deadline();
        self.replica().until_identified().await?;
        self.replica().barrier.pass().await?;

        loop {
            let name = user.to_owned();
            let credentials =
                self.replica().lookup(&self.replica().view()?, move |view| view.credentials(&name)).await?;
            let Credentials { password: hash, auth_revision } = credentials;
            let next_login = permit.share().next_login.lock().await;
            let right = self.services.passwords.matches(password.to_owned(), hash.to_vec()).await;
            drop(next_login);
            if !right.map_err(no_hash)? {
                return Err(Refusal::AuthFailed.into());
            }

            // If users or roles changed during the password check, the log entry is refused when applied, and the check
            // is repeated.
            match self.assign(user, auth_revision).await {
                Err(Error::Refused(Refusal::AuthRevisionOld)) if Instant::now() < deadline => {}
                Err(Error::Refused(Refusal::AuthRevisionOld)) => return Err(Unknown::TimedOut.into()),
                done => return done,
            }
        }
    }

    /// Proposes a login whose password was verified at `auth_revision`.
    async fn assign(&self, user: &str, auth_revision: u64) -> Result<Answer<String>, Error> {
        let token = self.replica().access.tokens.begin(self.services.environment.entropy.as_ref());
        let action = Action::Auth(AuthChange::Authenticate { user: user.to_owned(), token });
        let origin = Origin { user: String::new(), auth_revision };
        let (revision, token, auth_revision) = match self.replica().propose_as(origin, action).await? {
            Reply::Authenticated { revision, token, auth_revision } => (revision, token, auth_revision),
            other => return Err(self.mismatch(&other)),
        };

        let token = match &*self.replica().access.tokens {
            Tokens::Simple(_) => token,
            Tokens::Jwt(jwt) => jwt.sign(user, auth_revision).ok_or(NotNow::VerifyOnly)?,
            Tokens::None => return Err(Refusal::AuthFailed.into()),
        };
        Ok(self.answer(revision, token))
    }

    /// Adds a user without roles.
    ///
    /// # Errors
    /// `Invalid::PasswordTooLong`; `Refusal::UserEmpty`, `UserExists`; `Refusal::PermissionDenied` and other auth
    /// errors if auth is enabled; [`NotNow`]; [`Unknown`].
    pub async fn user_add(
        &self,
        caller: &Caller,
        name: &str,
        password: NewPassword,
    ) -> Result<Answer<()>, Error> {
        self.replica().permit_change(caller, || vec![Need::Root]).await?;
        let no_password = password == NewPassword::None;
        let name = name.to_owned();
        let password = self.hashed(password).await?;
        self.change_auth(caller, AuthChange::UserAdd { name, password, no_password }).await
    }

    /// Returns the roles of a user in ascending order. Users may query their own roles.
    ///
    /// # Errors
    /// `Refusal::UserNotFound`; see [`Client::user_add`].
    pub async fn user_get(&self, caller: &Caller, name: &str) -> Result<Answer<Vec<String>>, Error> {
        let seen = self.look(caller, Need::RootOrUser(name.to_owned())).await?;
        let wanted = name.to_owned();
        let user = self.replica().lookup(&seen.view, move |view| view.user(&wanted)).await?;
        let user = user.ok_or(Refusal::UserNotFound)?;
        Ok(self.answer(seen.view.revision(), user.roles))
    }

    /// Returns the names of all users in ascending order.
    ///
    /// # Errors
    /// See [`Client::user_add`].
    pub async fn user_list(&self, caller: &Caller) -> Result<Answer<Vec<String>>, Error> {
        let seen = self.look(caller, Need::Root).await?;
        let users = self.replica().lookup(&seen.view, |view| view.users()).await?;
        Ok(self.answer(seen.view.revision(), users.into_iter().map(|user| user.name).collect()))
    }

    /// Deletes a user and invalidates its tokens.
    ///
    /// # Errors
    /// `Refusal::UserNotFound`, `InvalidAuthManagement` (`root`, while auth is enabled); see [`Client::user_add`].
    pub async fn user_delete(&self, caller: &Caller, name: &str) -> Result<Answer<()>, Error> {
        self.change_auth(caller, AuthChange::UserDelete { name: name.to_owned() }).await
    }

    /// Changes a password and invalidates the user's tokens. The user's watches end, unless the password is the same as
    /// before. A user that was added without a password still has no password afterwards.
    ///
    /// # Errors
    /// `Refusal::UserNotFound`; see [`Client::user_add`].
    pub async fn user_change_password(
        &self,
        caller: &Caller,
        name: &str,
        password: NewPassword,
    ) -> Result<Answer<()>, Error> {
        self.replica().permit_change(caller, || vec![Need::Root]).await?;
        let password = match self.unchanged_hash(name, &password).await? {
            Some(hash) => hash,
            None => self.hashed(password).await?,
        };
        self.change_auth(caller, AuthChange::UserChangePassword { name: name.to_owned(), password }).await
    }

    /// Returns the user's stored hash if `password` is the password that the user has already. Members end a user's
    /// watches when the hash changes, and a new hash of the same password would differ by its salt.
    async fn unchanged_hash(&self, user: &str, password: &NewPassword) -> Result<Option<Bytes>, Error> {
        let NewPassword::Plain(password) = password else { return Ok(None) };

        // A follower may not have applied the last change of the password yet.
        let replica = self.replica();
        replica.barrier.pass().await?;
        let name = user.to_owned();
        let Some(stored) = replica.lookup(&replica.view()?, move |view| view.user(&name)).await? else {
            return Ok(None);
        };

        let is_unchanged = self.services.passwords.is_current_hash(password, &stored.password).await;
        Ok(is_unchanged.map_err(no_hash)?.then_some(stored.password))
    }

    /// Grants a role to a user. It is not an error if the user has it already.
    ///
    /// # Errors
    /// `Refusal::UserNotFound`, `RoleNotFound`; see [`Client::user_add`].
    pub async fn user_grant_role(
        &self,
        caller: &Caller,
        user: &str,
        role: &str,
    ) -> Result<Answer<()>, Error> {
        let user = user.to_owned();
        let role = role.to_owned();
        self.change_auth(caller, AuthChange::UserGrantRole { user, role }).await
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// `Refusal::UserNotFound`, `RoleNotGranted`, `InvalidAuthManagement`; see [`Client::user_add`].
    pub async fn user_revoke_role(
        &self,
        caller: &Caller,
        user: &str,
        role: &str,
    ) -> Result<Answer<()>, Error> {
        let user = user.to_owned();
        let role = role.to_owned();
        self.change_auth(caller, AuthChange::UserRevokeRole { user, role }).await
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    /// `Refusal::RoleEmpty`, `RoleExists`; see [`Client::user_add`].
    pub async fn role_add(&self, caller: &Caller, name: &str) -> Result<Answer<()>, Error> {
        self.change_auth(caller, AuthChange::RoleAdd { name: name.to_owned() }).await
    }

    /// Returns the permissions of a role, ordered by start key. Users that have the role may also query it. The role
    /// `root` allows everything, regardless of the permissions granted to it.
    ///
    /// # Errors
    /// `Refusal::RoleNotFound`; see [`Client::user_add`].
    pub async fn role_get(&self, caller: &Caller, name: &str) -> Result<Answer<Vec<Permission>>, Error> {
        let seen = self.look(caller, Need::RootOrRole(name.to_owned())).await?;
        let wanted = name.to_owned();
        let role = self.replica().lookup(&seen.view, move |view| view.role(&wanted)).await?;
        let role = role.ok_or(Refusal::RoleNotFound)?;
        let permissions = if role.name == ROOT_ROLE {
            vec![Permission { kind: PermissionKind::ReadWrite, range: everything() }]
        } else {
            role.permissions
        };
        Ok(self.answer(seen.view.revision(), permissions))
    }

    /// Returns the names of all roles in ascending order.
    ///
    /// # Errors
    /// See [`Client::user_add`].
    pub async fn role_list(&self, caller: &Caller) -> Result<Answer<Vec<String>>, Error> {
        let seen = self.look(caller, Need::Root).await?;
        let roles = self.replica().lookup(&seen.view, |view| view.roles()).await?;
        Ok(self.answer(seen.view.revision(), roles.into_iter().map(|role| role.name).collect()))
    }

    /// Deletes a role and revokes it from all users.
    ///
    /// # Errors
    /// `Refusal::RoleNotFound`, `InvalidAuthManagement` (`root`, while auth is enabled); see [`Client::user_add`].
    pub async fn role_delete(&self, caller: &Caller, name: &str) -> Result<Answer<()>, Error> {
        self.change_auth(caller, AuthChange::RoleDelete { name: name.to_owned() }).await
    }

    /// Grants a permission to a role. As in etcd, an existing permission on the same range is replaced only if it is
    /// the first permission with that start key; otherwise the new permission is added.
    ///
    /// # Errors
    /// `Refusal::PermissionNotGiven`, `RoleNotFound`, `InvalidAuthManagement` (invalid range); see
    /// [`Client::user_add`].
    pub async fn role_grant_permission(
        &self,
        caller: &Caller,
        role: &str,
        permission: Option<Permission>,
    ) -> Result<Answer<()>, Error> {
        let role = role.to_owned();
        self.change_auth(caller, AuthChange::RoleGrantPermission { role, permission }).await
    }

    /// Revokes a permission from a role. `range` must exactly match the granted range.
    ///
    /// # Errors
    /// `Refusal::RoleNotFound`, `PermissionNotGranted`; see [`Client::user_add`].
    pub async fn role_revoke_permission(
        &self,
        caller: &Caller,
        role: &str,
        range: KeyRange,
    ) -> Result<Answer<()>, Error> {
        let role = role.to_owned();
        self.change_auth(caller, AuthChange::RoleRevokePermission { role, range }).await
    }

    async fn change_auth(&self, caller: &Caller, change: AuthChange) -> Result<Answer<()>, Error> {
        match self.replica().propose(caller, Action::Auth(change)).await? {
            Reply::AuthChanged { revision } => Ok(self.answer(revision, ())),
            other => Err(self.mismatch(&other)),
        }
    }

    /// Returns a view that includes every acknowledged change, if the caller has the permission `need`.
    async fn look(&self, caller: &Caller, need: Need) -> Result<UserView, Error> {
        self.replica().admit(caller)?;
        self.replica().barrier.pass().await?;
        self.replica().access.permitted(caller, &[need]).await
    }

    pub(crate) async fn hashed(&self, password: NewPassword) -> Result<Bytes, Error> {
        match password {
            NewPassword::Plain(password) => {
                self.services.passwords.hash(password).await.map(Bytes::from).map_err(no_hash)
            }
            NewPassword::Hashed(hash) => Ok(hash),
            NewPassword::None => Ok(Bytes::new()),
        }
    }
}

fn no_hash(why: NoHash) -> Error {
    match why {
        NoHash::TooLong => Invalid::PasswordTooLong.into(),
        NoHash::TooMany => NotNow::TooManyRequests.into(),
    }
}

/// The range that etcd shows for the role `root`: it starts with the empty key.
fn everything() -> KeyRange {
    KeyRange { start: Bytes::new(), end: RangeEnd::Open }
}
