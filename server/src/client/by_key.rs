//! The anonymous short calls of version 0.1.0, which take owned keys. [`Handle`] replaces them.
use std::time::Duration;

use bramble_store::types::{KeyValue, PutRequest};
use bytes::Bytes;

use super::base::Client;
use super::handle::Handle;
use super::lease_guard::LeaseGuard;
use super::lock_guard::{LeaderGuard, LockGuard};
use super::lock_queue::ContestError;
use super::streams::{Changes, Observed};
use crate::error::Error;
use crate::replica::answers::Caller;

/// The arguments of [`Client::put`]: a caller and a request.
pub trait Put {
    /// Converts the arguments into a caller and a request.
    fn into_request(self) -> (Caller, PutRequest);
}

impl Put for (&Caller, PutRequest) {
    fn into_request(self) -> (Caller, PutRequest) {
        (self.0.clone(), self.1)
    }
}

#[doc(hidden)]
impl<V: Into<Bytes>> Put for (&'static str, V) {
    fn into_request(self) -> (Caller, PutRequest) {
        (Bytes::from(self.0), self.1).into_request()
    }
}

#[doc(hidden)]
impl<V: Into<Bytes>> Put for (String, V) {
    fn into_request(self) -> (Caller, PutRequest) {
        (Bytes::from(self.0), self.1).into_request()
    }
}

#[doc(hidden)]
impl<V: Into<Bytes>> Put for (Bytes, V) {
    fn into_request(self) -> (Caller, PutRequest) {
        let request = PutRequest { key: self.0, value: self.1.into(), ..PutRequest::default() };
        (Caller::default(), request)
    }
}

#[allow(clippy::missing_errors_doc)]
impl Client {
    pub(crate) fn anonymous(&self) -> Handle {
        self.with_caller(Caller::default())
    }

    /// Like [`Handle::get`].
    #[doc(hidden)]
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, Error> {
        self.anonymous().get(key.into()).await
    }

    /// Like [`Handle::get_prefix`].
    #[doc(hidden)]
    pub async fn get_prefix(&self, prefix: impl Into<Bytes>) -> Result<Vec<KeyValue>, Error> {
        self.anonymous().get_prefix(prefix.into()).await
    }

    /// Like [`Handle::remove`].
    #[doc(hidden)]
    pub async fn remove(&self, key: impl Into<Bytes>) -> Result<bool, Error> {
        self.anonymous().remove(key.into()).await
    }

    /// Like [`Handle::compare_and_swap`].
    #[doc(hidden)]
    pub async fn compare_and_swap(
        &self,
        key: impl Into<Bytes>,
        expected: Option<&[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<bool, Error> {
        self.anonymous().compare_and_swap(key.into(), expected, value.into()).await
    }

    /// Like [`Handle::watch_prefix`]. When the member stops, this stream ends without an error.
    #[doc(hidden)]
    pub async fn watch_prefix(&self, prefix: impl Into<Bytes>) -> Result<Changes, Error> {
        self.anonymous().watch_prefix(prefix.into()).await.map(Changes::ending_silently)
    }

    /// Like [`Handle::acquire_lease`].
    #[doc(hidden)]
    pub async fn acquire_lease(&self, ttl: Duration) -> Result<LeaseGuard, Error> {
        self.anonymous().acquire_lease(ttl).await
    }

    /// Like [`Handle::acquire_lock`].
    #[doc(hidden)]
    pub async fn acquire_lock(
        &self,
        name: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<LockGuard, ContestError> {
        self.anonymous().acquire_lock(name.into(), ttl).await
    }

    /// Like [`Handle::acquire_leadership`].
    #[doc(hidden)]
    pub async fn acquire_leadership(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<LeaderGuard, ContestError> {
        self.anonymous().acquire_leadership(name.into(), value.into(), ttl).await
    }

    /// Like [`Handle::get_leader`].
    #[doc(hidden)]
    pub async fn get_leader(&self, name: impl Into<Bytes>) -> Result<Option<KeyValue>, Error> {
        self.anonymous().get_leader(name.into()).await
    }

    /// Like [`Handle::watch_leader`].
    #[doc(hidden)]
    pub fn watch_leader(&self, name: impl Into<Bytes>) -> Observed {
        self.anonymous().watch_leader(name.into())
    }
}
