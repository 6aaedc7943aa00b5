//! Object stores, through opendal.
mod azure;
mod google;
mod s3;
mod transport;

use std::sync::Arc;
use std::time::SystemTime;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::TryStreamExt;
use opendal::{Builder, HttpTransporter, Metadata, OperationContext, Operator};
use tokio::sync::OnceCell;
use url::Url;

use super::web::{AccessHints, HttpClient};
use super::{Backend, BackendError, BackendErrorKind, Entry, found};
pub(super) use azure::open as azure;
pub(super) use google::open as google;
pub(super) use s3::open as s3;
use transport::{ObjectError, ObjectTransport};

#[derive(Debug)]
struct ObjectStore {
    transport: ObjectTransport,
    /// One opendal operator for each candidate address of the bucket. The first operator that can list the bucket is
    /// used.
    candidates: Vec<Operator>,
    operator: OnceCell<Operator>,
}

impl ObjectStore {
    fn open(
        client: HttpClient,
        access: AccessHints,
        services: impl IntoIterator<Item = impl Builder>,
    ) -> Result<Arc<dyn Backend>, BackendError> {
        let transport = ObjectTransport { client: Arc::new(client), access };
        let context = OperationContext::new().with_http_transport(HttpTransporter::new(transport.clone()));
        let mut candidates = Vec::new();
        for service in services {
            let operator =
                Operator::new(service).map_err(|error| BackendError::permanent(error.message()))?;
            candidates.push(operator.with_context(context.clone()));
        }
        let operator = OnceCell::new_with(candidates.first().filter(|_| candidates.len() == 1).cloned());
        Ok(Arc::new(ObjectStore { transport, candidates, operator }))
    }

    async fn operator(&self) -> Result<&Operator, BackendError> {
        let find = async || {
            let mut errors = Vec::new();
            for operator in &self.candidates {
                match self.transport.call(async { operator.lister("").await?.try_next().await }).await {
                    Ok(_) => return Ok(operator.clone()),
                    Err(failed) if failed.error.kind == BackendErrorKind::Transient => {
                        return Err(failed.error);
                    }
                    Err(failed) => errors.push(failed.error),
                }
            }
            let most_specific = errors.into_iter().find(|error| error.kind != BackendErrorKind::NotFound);
            Err(most_specific.unwrap_or_else(|| self.transport.access.no_bucket()))
        };
        self.operator.get_or_try_init(find).await
    }

    /// Returns the entries whose paths begin with `prefix`, up to their next slash.
    async fn entries(&self, prefix: &str) -> Result<Vec<opendal::Entry>, BackendError> {
        let operator = self.operator().await?;
        let mut entries = Vec::new();
        let list = async {
            let mut lister = operator.lister(prefix).await?;
            while let Some(entry) = lister.try_next().await? {
                entries.push(entry);
            }
            Ok(())
        };

        // Some servers that store objects in directories return NoSuchKey for an unused prefix.
        match found(self.transport.call(list).await.map_err(|failed| failed.error))? {
            None if !entries.is_empty() => {
                Err(BackendError::transient("the server's pagination does not advance"))
            }
            _ => Ok(entries),
        }
    }

    /// Runs an operation on one object.
    async fn call<T>(
        &self,
        path: &str,
        call: impl Future<Output = opendal::Result<T>>,
    ) -> Result<T, BackendError> {
        match self.transport.call(call).await {
            Err(ObjectError { error, is_ambiguous: true }) => self.length(path).await.and(Err(error)),
            result => result.map_err(|failed| failed.error),
        }
    }
}

#[tonic::async_trait]
impl Backend for ObjectStore {
    fn renames(&self) -> bool {
        false
    }

    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BackendError> {
        self.put_with_receipt(path, bytes).await.map(drop)
    }

    async fn put_with_receipt(&self, path: &str, bytes: Bytes) -> Result<Option<[u8; 16]>, BackendError> {
        Ok(md5(&self.call(path, self.operator().await?.write(path, bytes)).await?))
    }

    async fn rename(&self, _: &str, _: &str) -> Result<(), BackendError> {
        Err(BackendError::permanent("an object store cannot rename"))
    }

    async fn get(&self, path: &str) -> Result<Bytes, BackendError> {
        Ok(self.call(path, self.operator().await?.read(path)).await?.to_bytes())
    }

    async fn length(&self, path: &str) -> Result<u64, BackendError> {
        // Use a listing, because a HEAD response does not distinguish a missing object from a missing bucket.
        let entry = self.entries(path).await?.into_iter().find(|entry| entry.path() == path);
        entry.map(|entry| entry.metadata().content_length()).ok_or_else(BackendError::not_found)
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, BackendError> {
        let entries = self.entries(folder).await?.into_iter().filter_map(|entry| {
            let name = entry.path().strip_prefix(folder).filter(|name| !matches!(*name, "" | "/"))?;
            let metadata = entry.metadata();
            let bytes = metadata.content_length();
            let modified = metadata.last_modified().map(SystemTime::from);
            Some(Entry { name: name.to_owned(), bytes, modified, md5: md5(metadata) })
        });
        Ok(entries.collect())
    }

    async fn remove(&self, path: &str) -> Result<(), BackendError> {
        found(self.call(path, self.operator().await?.delete(path)).await).map(drop)
    }
}

/// Returns the MD5 of an object in a listing. Azure and Google report it in Base64; on S3, the ETag is used if it looks
/// like an MD5.
fn md5(metadata: &Metadata) -> Option<[u8; 16]> {
    if let Some(text) = metadata.content_md5() {
        return BASE64_STANDARD.decode(text.trim()).ok()?.try_into().ok();
    }
    let digits = Some(metadata.etag()?.trim().trim_matches('"')).filter(|digits| digits.len() == 32)?;
    u128::from_str_radix(digits, 16).ok().map(u128::to_be_bytes)
}

/// Parses a server address. TLS is used if the address has no scheme.
fn endpoint(text: &str) -> Result<Url, BackendError> {
    let url =
        Url::parse(&if text.contains("://") { text.to_owned() } else { format!("https://{text}") }).ok();
    let is_plain = |url: &Url| url.query().is_none() && url.password().is_none() && url.username().is_empty();
    url.filter(|url| matches!(url.scheme(), "http" | "https") && is_plain(url)).ok_or_else(|| {
        BackendError::permanent("the endpoint must have the form https://HOST:PORT, without credentials")
    })
}

/// Returns what an endpoint may mean. Some providers show it with the bucket at its end.
fn readings(server: Url, bucket: &str) -> impl Iterator<Item = Url> + use<> {
    let parent = without_slash(&server).strip_suffix(&format!("/{bucket}")).filter(|_| server.path() != "/");
    let without_bucket = parent.and_then(|parent| Url::parse(parent).ok());
    std::iter::once(server).chain(without_bucket)
}

fn without_slash(url: &Url) -> &str {
    url.as_str().trim_end_matches('/')
}

#[cfg(test)]
mod tests;
