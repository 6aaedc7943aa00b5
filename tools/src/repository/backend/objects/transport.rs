//! Sends opendal's requests through our HTTP client, and classifies failures while the response is still available.
use std::cell::RefCell;
use std::collections::HashSet;
use std::error::Error as _;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, Uri};
use opendal::raw::Operation;
use opendal::{Buffer, ErrorKind, HttpBody, HttpTransport};

use crate::cli::report::FailureKind;
use crate::repository::backend::web::{AccessHints, ErrorResponse, HttpClient};
use crate::repository::backend::{BackendError, found, xml};

/// The root elements of XML listings.
const LISTINGS: [&str; 4] =
    ["ListBucketResult", "ListBucketV2Result", "ListObjectsV2Output", "EnumerationResults"];

tokio::task_local! {
    static TRACE: RefCell<CallTrace>;
}

/// State shared by the requests of one [`ObjectTransport::call`].
#[derive(Default)]
struct CallTrace {
    /// The listing pages requested so far. A repeated page means that pagination would loop forever.
    pages: HashSet<Uri>,
    /// Why the last request for temporary credentials failed. The provider chain itself only reports that it found no
    /// credentials.
    token_error: Option<BackendError>,
}

/// Why an object store operation failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}")]
pub(super) struct ObjectError {
    pub error: BackendError,
    /// Whether a listing is needed to determine if the object is missing. A bare 404 may mean that the bucket is
    /// missing, and prefix-scoped credentials receive a 403 for a missing object.
    pub is_ambiguous: bool,
}

impl From<BackendError> for ObjectError {
    fn from(error: BackendError) -> ObjectError {
        ObjectError { error, is_ambiguous: false }
    }
}

#[derive(Clone, Debug)]
pub(super) struct ObjectTransport {
    pub client: Arc<HttpClient>,
    pub access: AccessHints,
}

impl ObjectTransport {
    /// Runs an opendal operation that uses this transport.
    pub(super) async fn call<T>(
        &self,
        call: impl Future<Output = opendal::Result<T>>,
    ) -> Result<T, ObjectError> {
        TRACE.scope(RefCell::default(), async { call.await.map_err(|error| self.explain(&error)) }).await
    }

    fn explain(&self, error: &opendal::Error) -> ObjectError {
        if let Some(explained) = error.source().and_then(|source| source.downcast_ref::<ObjectError>()) {
            return explained.clone();
        }

        // Omit the error's context, which may contain a signed URL.
        ObjectError::from(
            match error.source().and_then(|source| source.downcast_ref::<reqsign_core::Error>()) {
                Some(cause) => TRACE.with(|trace| trace.take().token_error).unwrap_or_else(|| {
                    let cause = cause.to_string();
                    let credentials = self.access.credentials;
                    let cause = cause.lines().next().unwrap_or_default();
                    BackendError::denied(
                        FailureKind::StorageLogin,
                        format!("there are no usable credentials ({cause}); check {credentials}"),
                    )
                }),
                None => BackendError::transient(format!(
                    "the server's response is incomplete or malformed ({}); check the endpoint",
                    error.message()
                )),
            },
        )
    }

    async fn send(
        &self,
        operation: Operation,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, ObjectError> {
        let is_new = |trace: &RefCell<CallTrace>| trace.borrow_mut().pages.insert(request.uri().clone());
        if operation == Operation::List && TRACE.try_with(is_new) == Ok(false) {
            return Err(BackendError::transient("the server's pagination does not advance").into());
        }

        let response = match operation {
            // A download may be redirected to a signed URL.
            Operation::Read => self.client.follow(request).await?,
            _ => self.client.send(request).await?,
        };

        if response.status().is_success() {
            if operation == Operation::List {
                check_listing(&String::from_utf8_lossy(response.body()))?;
            }
            return Ok(response);
        }

        let refusal = ErrorResponse::of(&response);
        let names_object = matches!(refusal.code.as_str(), "NoSuchKey" | "BlobNotFound");
        let is_ambiguous = match (operation, response.status().as_u16()) {
            (Operation::List, 404) if !names_object => return Err(self.access.no_bucket().into()),
            (Operation::Write, 404 | 410) => return Err(self.access.no_bucket().into()),
            (Operation::Read, 403 | 404) | (Operation::Delete, 404) => !names_object,
            _ => false,
        };
        Err(ObjectError { error: refusal.explain(self.access, operation == Operation::Delete), is_ambiguous })
    }

    /// Sends a request for temporary credentials.
    async fn send_for_token(&self, request: Request<Bytes>) -> Result<Response<Bytes>, BackendError> {
        let result = self.client.send(request).await;
        let error = match &result {
            Ok(response) if response.status().is_success() => None,
            // A 404 from the token endpoint does not mean that a file is missing.
            Ok(response) => found::<()>(Err(ErrorResponse::of(response).explain(self.access, false))).err(),
            Err(error) => Some(error.clone()),
        };

        let error =
            error.map(|error| BackendError { text: format!("cannot get an access token: {error}"), ..error });
        let _ = TRACE.try_with(|trace| trace.borrow_mut().token_error = error);
        result
    }
}

impl HttpTransport for ObjectTransport {
    async fn fetch(&self, request: Request<Buffer>) -> opendal::Result<Response<HttpBody>> {
        let request = request.map(|body| body.to_bytes());
        let response = match request.extensions().get::<Operation>().copied() {
            Some(operation) => self.send(operation, request).await,
            None => self.send_for_token(request).await.map_err(ObjectError::from),
        };
        let response = response.map_err(|error| {
            opendal::Error::new(ErrorKind::Unexpected, "request failed").set_source(error)
        })?;
        Ok(response.map(|body| HttpBody::new(futures_util::stream::iter([Ok(body.into())]), None)))
    }
}

/// Rejects documents that are not listings, such as a web console page, which would otherwise be treated as an empty
/// listing.
fn check_listing(body: &str) -> Result<(), BackendError> {
    let is_other = match xml::parse(body) {
        Some(document) if LISTINGS.contains(&document.root_element().tag_name().name()) => return Ok(()),
        None if body.trim_start().starts_with('{') => return Ok(()),
        document => document.is_some() || body.to_lowercase().contains("<html"),
    };

    Err(if is_other {
        BackendError::permanent(
            "the server's response is not a listing of objects; check the endpoint and its port",
        )
    } else {
        BackendError::transient("the server's listing is incomplete or malformed; check the endpoint")
    })
}
