//! The API for programs that embed a member. Its guards are in `lease_guard` and `lock_guard`.
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bramble_core::auth::Need;
use bramble_core::types::{
    Compare, DeleteRequest, KeyRange, KeyValue, LeaseId, Op, PutRequest, RangeRequest, TxnReply, TxnRequest,
};
use tokio::sync::mpsc;

use super::base::Client;
use super::streams::{Changes, Revisions};
use crate::backups::{self, BackupFileError};
use crate::error::{Error, Refusal};
use crate::replica::answers::{Caller, Consistency, WatchCreate};

/// The chunks of a backup that may wait for its file.
const BACKUP_CHUNKS_MAX: usize = 8;

/// Reads, writes and watches the keys of a member as one caller. It is cheap to clone, and can be sent to other tasks.
///
/// Keys and values are anything that is `AsRef<[u8]>`. Reads are linearizable, and writes are durable on a quorum when
/// the call returns. [`Error::is_retryable`] says whether a failed call is worth repeating.
#[derive(Clone)]
pub struct Handle {
    pub(super) client: Client,
    pub(super) caller: Caller,
}

/// Keys with one prefix as they were at one revision, from [`Handle::list`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyList {
    /// The keys and their values, in key order.
    pub kvs: Vec<KeyValue>,
    /// The revision of the list. A watch from the next one misses nothing.
    pub revision: i64,
    /// Whether the limit left out keys, which [`Handle::list_next`] returns.
    pub more: bool,
    continuation: RangeRequest,
}

impl Client {
    /// Returns a handle that makes all its requests as this caller.
    pub fn with_caller(&self, caller: Caller) -> Handle {
        Handle { client: self.clone(), caller }
    }
}

// The type's documentation covers the errors of all methods.
#[allow(clippy::missing_errors_doc)]
impl Handle {
    /// Returns a handle with the permissions of this user. The program has the data directory, so it needs no password.
    /// The name is ignored while authentication is disabled.
    pub fn as_user(&self, name: impl Into<String>) -> Handle {
        self.client.with_caller(Caller::user(name))
    }

    /// Returns the client for the rest of etcd's API. Its methods take a [caller](Handle::caller).
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns who makes the requests.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the value of a key, with its revisions; `None` if there is no such key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        Ok(self.read(RangeRequest::new(KeyRange::of_key(key))).await?.pop())
    }

    /// Returns all keys that begin with `prefix`, in key order.
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        self.read(RangeRequest::new(KeyRange::of_prefix(prefix))).await
    }

    /// Returns the first `limit` keys that begin with `prefix`, with the revision of the list. 0 is no limit, as in etcd.
    pub async fn list(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Result<KeyList, Error> {
        let limit = i64::try_from(limit).unwrap_or(0);
        self.read_list(RangeRequest { limit, ..RangeRequest::new(KeyRange::of_prefix(prefix)) }).await
    }

    /// Continues a list at the same revision; `None` at its end. Fails if that revision has been compacted.
    pub async fn list_next(&self, previous: &KeyList) -> Result<Option<KeyList>, Error> {
        if !previous.more {
            return Ok(None);
        }
        self.read_list(previous.continuation.clone()).await.map(Some)
    }

    async fn read_list(&self, request: RangeRequest) -> Result<KeyList, Error> {
        let reply = self.client.range(&self.caller, request.clone(), Consistency::Linearizable).await?.body;
        let continuation = request.next_page(&reply);
        Ok(KeyList { kvs: reply.kvs, revision: continuation.revision, more: reply.more, continuation })
    }

    pub(super) async fn read(&self, request: RangeRequest) -> Result<Vec<KeyValue>, Error> {
        Ok(self.client.range(&self.caller, request, Consistency::Linearizable).await?.body.kvs)
    }

    /// Writes a key. Returns the revision of the write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.put_with_lease(key, value, LeaseId::NONE).await
    }

    /// Writes a key that is deleted when the lease ends. Returns the revision of the write.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<i64, Error> {
        let request = PutRequest { lease, ..PutRequest::new(key, value) };
        Ok(self.client.put(&self.caller, request).await?.header.revision)
    }

    /// Writes a key that is deleted after `ttl`, rounded up to whole seconds and to the cluster's shortest lease. Returns
    /// the revision of the write. The key gets a lease of its own, so a later write replaces its time to live.
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<i64, Error> {
        let lease = self.client.lease_grant(&self.caller, LeaseId::NONE, whole_seconds(ttl)).await?.body.id;
        self.put_with_lease(key, value, lease).await
    }

    /// Replaces the value of a key with what `change` makes of its record, and returns that. If another write comes in
    /// between, `change` is called again. If it returns `None`, nothing is written. The key keeps its lease.
    pub async fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&KeyValue>) -> Option<V>,
    ) -> Result<Option<V>, Error> {
        loop {
            let read = self.get(&key).await?;
            let Some(value) = change(read.as_ref()) else { return Ok(None) };
            if self.txn(TxnRequest::replace(&key, read.as_ref(), &value)).await?.succeeded {
                return Ok(Some(value));
            }
        }
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let request = DeleteRequest { range: KeyRange::of_key(key), prev_kv: false };
        Ok(self.client.delete(&self.caller, request).await?.body.deleted > 0)
    }

    /// Deletes all keys that begin with `prefix`, in one revision, and all keys if it is empty. Returns their number.
    pub async fn remove_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<i64, Error> {
        let request = DeleteRequest { range: KeyRange::of_prefix(prefix), prev_kv: false };
        Ok(self.client.delete(&self.caller, request).await?.body.deleted)
    }

    /// Runs a transaction, as built with [`TxnRequest::when`] and [`TxnRequest::then`].
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        Ok(self.client.txn(&self.caller, request, Consistency::Linearizable).await?.body)
    }

    /// Writes a key if its current value is `expected`; `None` means that the key must not exist. Returns whether the
    /// key was written.
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        let condition =
            expected.map_or_else(|| Compare::absent(&key), |expected| Compare::has_value(&key, expected));
        Ok(self.txn(TxnRequest::default().when(condition).then(Op::put(key, value))).await?.succeeded)
    }

    /// Returns the cluster's newest revision.
    pub async fn revision(&self) -> Result<i64, Error> {
        Ok(self.client.fresh(&self.caller, Consistency::Linearizable, Vec::new).await?.view.revision())
    }

    /// Gives up the history below `revision`. Unlike [`Client::compact`], it also succeeds if that is done already.
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        match self.client.compact(&self.caller, revision, false).await {
            Ok(_) | Err(Error::Refused(Refusal::Compacted { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Saves an image with every write that was acknowledged before the call, for [`Node::restore`](crate::Node::restore).
    /// Returns its revision. An existing `file` is replaced only after the new one has been synced and read back. The
    /// image is not encrypted. Needs the role `root`.
    pub async fn backup(&self, file: impl Into<PathBuf>) -> Result<i64, BackupFileError> {
        self.client.fresh(&self.caller, Consistency::Linearizable, || vec![Need::Root]).await?;
        let mut image = self.client.image(&self.caller).await?;

        let (sender, chunks) = mpsc::channel(BACKUP_CHUNKS_MAX);
        let export = async move {
            // If the writer has stopped, its result says why.
            while let Some(blob) = image.next().await.transpose()?
                && sender.send(blob.bytes).await.is_ok()
            {}
            Ok::<(), Error>(())
        };

        let services = &self.client.services;
        let data_dir = services.config.data_dir.clone();
        let reserve_bytes = services.environment.disk_budget.limits().optional_bytes;
        let save =
            backups::save_file(file.into(), data_dir, reserve_bytes, chunks, &*services.environment.threads);
        let (exported, saved) = tokio::join!(export, save);
        exported?;
        saved
    }

    /// Watches one key for future changes.
    pub async fn watch_key(&self, key: impl AsRef<[u8]>) -> Result<Changes, Error> {
        Changes::open(&self.client, &self.caller, WatchCreate::new(KeyRange::of_key(key))).await
    }

    /// Watches all keys that begin with `prefix` for future changes.
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Changes, Error> {
        self.watch_prefix_from(prefix, 0).await
    }

    /// Like [`Handle::watch_prefix`], beginning with the changes at `revision`. One revision may have several changes,
    /// so a reader that stops and resumes needs [`Handle::watch_revisions`].
    pub async fn watch_prefix_from(&self, prefix: impl AsRef<[u8]>, revision: i64) -> Result<Changes, Error> {
        let create =
            WatchCreate { start_revision: revision, ..WatchCreate::new(KeyRange::of_prefix(prefix)) };
        Changes::open(&self.client, &self.caller, create).await
    }

    /// Watches all keys that begin with `prefix`, one whole revision at a time, beginning at `revision`; 0 is the next
    /// one. Pass the revision after that of a [list](Handle::list), or after the last one that was received.
    ///
    /// A member that is cut off delivers nothing, and no error. [`Handle::watch_with_progress`] notices that.
    pub async fn watch_revisions(&self, prefix: impl AsRef<[u8]>, revision: i64) -> Result<Revisions, Error> {
        let create =
            WatchCreate { start_revision: revision, ..WatchCreate::new(KeyRange::of_prefix(prefix)) };
        Revisions::open(&self.client, &self.caller, create).await
    }

    /// Creates an invitation for one other member, valid for an hour. Pass the text to
    /// [`Builder::join`](crate::Builder::join), or append it to `bramble join`. Needs a peer listener, and the role `root`.
    pub async fn invite(&self) -> Result<String, Error> {
        let invited = self.client.invite(&self.caller, 1, Duration::ZERO).await?.body;
        let address = invited.peer_urls.first().map_or("", String::as_str);
        Ok(format!("{address} --token {}", self.client.token_text(&invited)))
    }
}

/// Rounds a time to live up.
pub(super) fn whole_seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}

/// Omits the caller, which may be a token.
impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("client", &self.client).finish_non_exhaustive()
    }
}
