//! Validates the content of etcd's small buckets, such as leases, users and roles.
use super::{
    AUTH, AUTH_ENABLED, AUTH_REVISION, CONSISTENT_INDEX, FINISHED_COMPACTION, ImportError, LEASE, META,
    ROLES, SCHEDULED_COMPACTION, USERS,
};
use crate::auth::AuthStatus;
use crate::codec::rows::parse_etcd_name;
use crate::codec::{decode_lease, decode_role, decode_user};
use crate::types::{LeaseId, ROOT_ROLE, ROOT_USER, User};

/// The longest TTL that can be granted, in seconds.
const TTL_MAX_S: i64 = 9_000_000_000;

/// Returns the row of `idx` for this name in a table.
pub(in crate::snapshot) fn row(table: u8, name: &[u8]) -> Vec<u8> {
    [&[table][..], name].concat()
}

/// The entries of the `meta` bucket that are relevant to the state.
#[derive(Debug)]
pub(super) struct Meta {
    /// The compaction revision; -1 = never compacted.
    pub(super) floor: i64,
    /// The index of the last etcd log entry that was applied to the database; 0 = none.
    pub(super) held: u64,
}

impl Default for Meta {
    fn default() -> Self {
        Meta { floor: -1, held: 0 }
    }
}

impl Meta {
    /// Processes one key of the bucket. The compaction revision is the higher of the scheduled and finished compaction
    /// revisions, because etcd finishes a scheduled compaction at startup.
    pub(super) fn note(&mut self, name: &[u8], value: &[u8]) -> Result<(), ImportError> {
        if name == CONSISTENT_INDEX {
            let held = value.try_into().map(u64::from_be_bytes);
            self.held = held.map_err(|_| ImportError::content(META, "consistent_index is not a number"))?;
        }
        if name != FINISHED_COMPACTION && name != SCHEDULED_COMPACTION {
            return Ok(());
        }

        match parse_etcd_name(value) {
            Some((at, false)) => self.floor = self.floor.max(at.main),
            _ => {
                let what = format!("{} is not a revision", String::from_utf8_lossy(name));
                return Err(ImportError::content(META, what));
            }
        }
        Ok(())
    }
}

/// The content of the `auth` bucket, and whether an administrator exists.
#[derive(Debug, Default)]
pub(in crate::snapshot) struct Auth {
    pub(in crate::snapshot) enabled: bool,
    revision: u64,
    has_root: bool,
}

impl Auth {
    /// Returns the auth status recorded in a Bramble image.
    pub(in crate::snapshot) fn recorded(AuthStatus { enabled, revision }: AuthStatus) -> Auth {
        Auth { enabled, revision, has_root: false }
    }

    pub(super) fn note(&mut self, name: &[u8], value: &[u8]) -> Result<(), ImportError> {
        if name == AUTH_ENABLED {
            self.enabled = match value {
                [0] => false,
                [1] => true,
                _ => return Err(ImportError::content(AUTH, "authEnabled is neither 0 nor 1")),
            };
        }

        if name == AUTH_REVISION {
            let revision = value.try_into().map(u64::from_be_bytes);
            self.revision =
                revision.map_err(|_| ImportError::content(AUTH, "authRevision is not a number"))?;
        }
        Ok(())
    }

    pub(in crate::snapshot) fn note_user(&mut self, user: &User) {
        self.has_root |= user.name == ROOT_USER && user.roles.iter().any(|role| role == ROOT_ROLE);
    }

    /// If authentication is enabled, checks that some user can administer users and roles.
    pub(in crate::snapshot) fn check(&self) -> Result<(), ImportError> {
        if self.enabled && !self.has_root {
            Err(ImportError::content(
                AUTH,
                "authentication is enabled, but there is no root user with the root role",
            ))
        } else {
            Ok(())
        }
    }

    pub(super) fn status(&self) -> AuthStatus {
        AuthStatus { enabled: self.enabled, revision: self.revision.max(AuthStatus::NEW.revision) }
    }
}

/// Decodes a user and checks that its key matches its name.
pub(in crate::snapshot) fn user(name: &[u8], value: &[u8]) -> Result<User, ImportError> {
    let user = decode_user(value).filter(|user| user.name.as_bytes() == name);
    user.ok_or_else(|| unreadable(USERS, name))
}

/// Decodes a role and checks that its key matches its name.
pub(in crate::snapshot) fn role(name: &[u8], value: &[u8]) -> Result<(), ImportError> {
    let role = decode_role(value).filter(|role| role.name.as_bytes() == name);
    role.map(drop).ok_or_else(|| unreadable(ROLES, name))
}

/// Decodes a lease and checks that it is valid and that its key matches its id.
pub(in crate::snapshot) fn lease(name: &[u8], value: &[u8]) -> Result<(), ImportError> {
    let lease = decode_lease(value).filter(|lease| {
        let left = 0..=lease.ttl_s;
        name == lease.id.0.to_be_bytes()
            && lease.id != LeaseId::NONE
            && (1..=TTL_MAX_S).contains(&lease.ttl_s)
            && left.contains(&lease.remaining_s)
    });
    lease.map(drop).ok_or_else(|| unreadable(LEASE, name))
}

/// Returns the id of a member from its key; 0 if the key is not an id.
pub(super) fn member(name: &[u8]) -> u64 {
    std::str::from_utf8(name).ok().and_then(|name| u64::from_str_radix(name, 16).ok()).unwrap_or(0)
}

fn unreadable(bucket: &'static str, name: &[u8]) -> ImportError {
    ImportError::content(bucket, format!("cannot decode {}", name.escape_ascii()))
}
