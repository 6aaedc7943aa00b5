//! Read views. A view pins a state, so all reads from it see the same revision. This module connects otherwise
//! independent modules for reads, as `state` does for writes.
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::auth::access::{AccessKind, PermissionCache, PermissionCheck};
use crate::auth::{AuthStatus, Credentials, Need, rows as auth};
use crate::command::Origin;
use crate::engine::Read;
use crate::error::{Fatal, ReadError, Refusal};
use crate::lease::replicated as lease;
use crate::mvcc::bucket_tree::BucketTree;
use crate::mvcc::{
    self, AnswerBudget, BufferedPage, ChangeLimits, Page, PageRequest, PageSize, StateView, UNLIMITED,
};
use crate::state_hash;
use crate::state_meta::StateMeta;
use crate::types::{
    AlarmKind, Changes, KeyValue, Lease, LeaseId, LogId, Op, OpReply, RangeReply, RangeRequest, Role,
    TxnReply, TxnRequest, User,
};

/// The content of a view.
#[derive(Debug)]
pub(crate) struct Published<V> {
    pub(crate) rows: V,
    pub(crate) meta: StateMeta,
    pub(crate) buckets: BucketTree,
    pub(crate) page_counts: mvcc::PageCounts,
    pub(crate) permissions: PermissionCache,
}

/// The published state as of some entry. Cheap to clone. The engine retains the view's rows as long as the view exists.
#[derive(Debug)]
pub struct ReadView<V> {
    published: Arc<Published<V>>,
}

impl<V> Clone for ReadView<V> {
    fn clone(&self) -> Self {
        ReadView { published: Arc::clone(&self.published) }
    }
}

impl<V: Read> ReadView<V> {
    pub(crate) fn new(published: Published<V>) -> Self {
        ReadView { published: Arc::new(published) }
    }

    pub(crate) fn rows(&self) -> &V {
        &self.published.rows
    }

    pub(crate) fn state_view(&self) -> StateView<'_, V> {
        let Published { rows, meta, buckets, page_counts, .. } = &*self.published;
        StateView {
            rows,
            revision: meta.revision,
            floor: meta.floor,
            buckets,
            page_counts: Some(page_counts),
        }
    }

    /// Returns the newest main revision of the view; 1 in an empty store.
    pub fn revision(&self) -> i64 {
        self.published.meta.revision
    }

    /// Returns the compaction revision, which is the lowest readable revision; -1 = never compacted.
    pub fn compacted(&self) -> i64 {
        self.published.meta.floor
    }

    /// Returns whether all rows that the compaction made obsolete are erased.
    pub fn is_scrubbed(&self) -> bool {
        self.published.meta.scrub.is_done()
    }

    /// Returns the last entry that the view includes.
    pub fn applied(&self) -> Option<LogId> {
        self.published.meta.applied
    }

    /// Returns the newest membership, and the position of its entry.
    pub fn membership(&self) -> Option<&(LogId, Bytes)> {
        self.published.meta.membership.as_ref()
    }

    /// Reads a range of keys.
    ///
    /// # Errors
    /// `Refusal::Compacted`, `Refusal::Future`; `Fatal`.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeReply, ReadError> {
        Ok(self.range_within(request, UNLIMITED)?.expect("an unlimited budget never refuses"))
    }

    /// Reads a range of keys. Returns `None` if the response exceeds `budget`.
    ///
    /// # Errors
    /// As for [`ReadView::range`].
    pub fn range_within(
        &self,
        request: &RangeRequest,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<RangeReply>, ReadError> {
        self.state_view().range(request, budget)
    }

    /// Reads one page of a range. Together, the pages contain the same records that [`ReadView::range`] returns,
    /// provided that each page starts after the last key of the previous page and all pages use the same revision. The
    /// pages may come from different views.
    ///
    /// # Errors
    /// `Refusal::Compacted`, `Refusal::Future`; `Fatal`.
    pub fn page(&self, request: &PageRequest) -> Result<Page, ReadError> {
        self.state_view().page(request)
    }

    /// Like [`ReadView::page`], but the records go into `buffer`, whose size is the limit instead of `bytes_max`. The page
    /// is empty if a record is too large for it.
    ///
    /// # Errors
    /// As for [`ReadView::page`].
    pub fn buffered_page(&self, request: &PageRequest, buffer: &mut [u8]) -> Result<BufferedPage, ReadError> {
        self.state_view().buffered_page(request, buffer)
    }

    /// Measures a page of up to `keys_max` keys, whatever its bytes, without keeping its records. Periodically calls
    /// `budget` with 0, and returns `None` if that returns false.
    ///
    /// # Errors
    /// As for [`ReadView::page`].
    pub fn page_size(
        &self,
        request: &PageRequest,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<PageSize>, ReadError> {
        self.state_view().page_size(request, budget)
    }

    /// Runs a transaction that cannot write ([`TxnRequest::is_read_only`]).
    ///
    /// # Errors
    /// `Refusal::Compacted`, `Refusal::Future`; `Fatal`, including when a taken branch contains a write.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnReply, ReadError> {
        Ok(self.txn_within(request, UNLIMITED)?.expect("an unlimited budget never refuses"))
    }

    /// Like [`ReadView::txn`], but returns `None` if the response exceeds `budget`.
    ///
    /// # Errors
    /// As for [`ReadView::txn`].
    pub fn txn_within(
        &self,
        request: &TxnRequest,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<TxnReply>, ReadError> {
        let state_view = self.state_view();
        let verdicts = mvcc::verdicts(&state_view, request)?;
        mvcc::check_reads(&state_view, request, &verdicts)?;

        // `Err(None)` means that the memory budget was exceeded.
        let ran = mvcc::run(request, &verdicts, &mut |op| match op {
            Op::Range(range) => match state_view.range(range, budget) {
                Ok(Some(reply)) => Ok(OpReply::Range(reply)),
                Ok(None) => Err(None),
                Err(error) => Err(Some(error)),
            },
            Op::Put(_) | Op::Delete(_) | Op::Txn(_) => {
                let writes = Fatal::Inconsistent("a write transaction was passed to a read-only view".into());
                Err(Some(writes.into()))
            }
        });

        match ran {
            Ok(reply) => Ok(Some(TxnReply { revision: state_view.revision, ..reply })),
            Err(None) => Ok(None),
            Err(Some(error)) => Err(error),
        }
    }

    /// Returns etcd's hash of the history up to `revision` (0 = the newest), and the revision that was hashed. Reads
    /// the whole history.
    ///
    /// # Errors
    /// `Refusal::Compacted`, `Refusal::Future`; `Fatal`.
    pub fn hash_kv(&self, revision: i64) -> Result<(u32, i64), ReadError> {
        Ok(self.hash_kv_within(revision, UNLIMITED)?.expect("an unlimited budget never refuses"))
    }

    /// Like [`ReadView::hash_kv`], but periodically calls `budget` with 0, and returns `None` if `budget` returns
    /// false.
    ///
    /// # Errors
    /// As for [`ReadView::hash_kv`].
    pub fn hash_kv_within(
        &self,
        revision: i64,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<(u32, i64)>, ReadError> {
        self.state_view().hash_kv(revision, budget)
    }

    /// Returns a hash of the whole state, and its revision. The hash is the same on all replicas with this state. Reads
    /// the whole state.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn hash(&self) -> Result<(u32, i64), ReadError> {
        Ok(self.hash_within(UNLIMITED)?.expect("an unlimited budget never refuses"))
    }

    /// Like [`ReadView::hash`], but periodically calls `budget` with 0, and returns `None` if `budget` returns false.
    ///
    /// # Errors
    /// As for [`ReadView::hash`].
    pub fn hash_within(&self, budget: AnswerBudget<'_>) -> Result<Option<(u32, i64)>, ReadError> {
        state_hash::whole(&self.state_view(), budget)
    }

    /// Returns complete main revisions from the history, starting at `from_main`, until `rows_max` changes have been
    /// collected (the last revision may exceed the limit). Returns at least one revision if any exists.
    ///
    /// # Errors
    /// `Refusal::Compacted` if the start revision is below the compaction revision (the compaction revision itself is
    /// allowed); `Fatal`.
    pub fn changes(&self, from_main: i64, rows_max: usize) -> Result<Vec<Changes>, ReadError> {
        let limits = ChangeLimits { rows_max, bytes_max: usize::MAX, revision_bytes_max: usize::MAX };
        Ok(self.state_view().changes(from_main, limits)?.0)
    }

    /// Returns the record of a key at `main - 1`, which watchers receive as `prev_kv`. Returns `None` if the key did
    /// not exist at that revision or the revision is compacted.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn before(&self, key: &[u8], main: i64) -> Result<Option<KeyValue>, Fatal> {
        self.state_view().before(key, main)
    }
}

/// Leases.
impl<V: Read> ReadView<V> {
    /// Returns a lease.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn lease(&self, id: LeaseId) -> Result<Option<Lease>, Fatal> {
        lease::find(self.rows(), id)
    }

    /// Returns all leases: non-negative ids first, then negative ids.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn leases(&self) -> Result<Vec<Lease>, Fatal> {
        lease::all(self.rows())
    }

    /// Returns all leases, or `None` if they exceed `budget`.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn leases_within(&self, budget: AnswerBudget<'_>) -> Result<Option<Vec<Lease>>, Fatal> {
        let mut leases = Vec::new();
        let all = lease::each::<_, Fatal>(self.rows(), |lease| {
            Ok(keep_within(&mut leases, lease, size_of::<Lease>(), budget))
        })?;
        Ok(all.is_continue().then_some(leases))
    }

    /// Returns the keys attached to a lease, in ascending order; empty for an unknown lease.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Fatal> {
        lease::keys(self.rows(), id)
    }

    /// Like [`ReadView::lease_keys`], but returns `None` if the keys exceed `budget`.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn lease_keys_within(
        &self,
        id: LeaseId,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<Vec<Bytes>>, Fatal> {
        let mut keys = Vec::new();
        let all = lease::each_key::<_, Fatal>(self.rows(), id, |key| {
            let bytes = size_of::<Bytes>() + key.len();
            Ok(keep_within(&mut keys, Bytes::copy_from_slice(key), bytes, budget))
        })?;
        Ok(all.is_continue().then_some(keys))
    }
}

/// Appends an element if `budget` allows it; otherwise stops the iteration.
fn keep_within<T>(kept: &mut Vec<T>, found: T, bytes: usize, budget: AnswerBudget<'_>) -> ControlFlow<()> {
    if !budget(bytes) {
        return ControlFlow::Break(());
    }
    kept.push(found);
    ControlFlow::Continue(())
}

/// Users and roles.
impl<V: Read> ReadView<V> {
    /// Returns whether authentication is enabled, and the auth revision.
    pub fn auth(&self) -> AuthStatus {
        self.published.meta.auth
    }

    /// Returns a user.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn user(&self, name: &str) -> Result<Option<User>, Fatal> {
        auth::user(self.rows(), name)
    }

    /// Returns all users, sorted by name.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn users(&self) -> Result<Vec<User>, Fatal> {
        auth::users(self.rows())
    }

    /// Returns a role. (The `root` role can be granted before it is created, so it may not exist.)
    ///
    /// # Errors
    /// `Fatal`.
    pub fn role(&self, name: &str) -> Result<Option<Role>, Fatal> {
        auth::role(self.rows(), name)
    }

    /// Returns all roles, sorted by name.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn roles(&self) -> Result<Vec<Role>, Fatal> {
        auth::roles(self.rows())
    }

    /// Returns a user's password hash, for authentication.
    ///
    /// # Errors
    /// `Refusal::AuthNotEnabled`, `AuthFailed` (no such user), `NoPasswordUser`; `Fatal`.
    pub fn credentials(&self, user: &str) -> Result<Credentials, ReadError> {
        let AuthStatus { enabled, revision } = self.auth();
        if !enabled {
            return Err(Refusal::AuthNotEnabled.into());
        }
        match self.user(user)? {
            None => Err(Refusal::AuthFailed.into()),
            Some(user) if user.no_password => Err(Refusal::NoPasswordUser.into()),
            Some(user) => Ok(Credentials { password: user.password, auth_revision: revision }),
        }
    }

    /// Checks that the user of `origin` has a permission. Always succeeds while authentication is disabled.
    ///
    /// # Errors
    /// `Refusal::UserEmpty` (the request has no user), `AuthRevisionOld` (users or roles have changed since the user
    /// was checked), `UserNotFound`, `PermissionDenied`; `Fatal`.
    pub fn permit(&self, origin: &Origin, need: &Need) -> Result<(), ReadError> {
        let Published { rows, meta, permissions, .. } = &*self.published;
        permit(&PermissionCheck { rows, status: meta.auth, permissions }, origin, need)
    }
}

/// The cluster.
impl<V: Read> ReadView<V> {
    /// Returns the raised alarms, by member and kind.
    pub fn alarms(&self) -> &[(u64, AlarmKind)] {
        self.published.meta.alarms.raised()
    }

    /// Returns whether this member's NOSPACE alarm was raised only because of its quota, and not also by an operator's
    /// request.
    pub fn over_quota(&self, member: u64) -> bool {
        self.published.meta.alarms.by_quota(member)
    }

    /// Returns the target version of a downgrade in progress.
    pub fn downgrade(&self) -> Option<&str> {
        self.published.meta.downgrade.as_deref()
    }
}

/// Checks that the user of `origin` has a permission, including permissions on the keys attached to leases.
pub(crate) fn permit<R: Read>(
    check: &PermissionCheck<'_, R>,
    origin: &Origin,
    need: &Need,
) -> Result<(), ReadError> {
    let (to, id) = match need {
        Need::ReadLease(id) => (AccessKind::Read, *id),
        Need::WriteLease(id) => (AccessKind::Write, *id),
        Need::User
        | Need::Root
        | Need::RootOrUser(_)
        | Need::RootOrRole(_)
        | Need::Read(_)
        | Need::Write(_) => return check.permit(origin, need),
    };

    if !check.status.enabled {
        return Ok(());
    }

    match check.root(origin) {
        Err(ReadError::Refused(_)) => {}
        done => return done,
    }

    // This takes one lookup for each permitted range that contains keys attached to the lease, regardless of the number
    // of keys.
    let mut unchecked = Some(Bytes::new());
    while let Some(key) = unchecked.map(|from| lease::first_key(check.rows, id, &from)).transpose()?.flatten()
    {
        unchecked = check.keys_from(origin, to, key)?;
    }
    Ok(())
}
