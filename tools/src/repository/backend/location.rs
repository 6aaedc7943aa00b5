//! Parses a storage's URL.
use std::collections::HashMap;
use std::time::Duration;

use bramble_setup::backups::destination::{self, StorageKind};
use url::Url;

use super::BackendError;
#[cfg(feature = "remote")]
use super::web;
use crate::context::Context;

/// The environment variables with the credentials for WebDAV.
pub(super) const USER: &str = "BRAMBLE_BACKUP_USER";
pub(super) const PASSWORD: &str = "BRAMBLE_BACKUP_PASSWORD";

/// The parts of a URL, and the context in which it is opened.
pub(super) struct StorageUrl {
    pub context: Context,
    pub kind: StorageKind,
    pub scheme: String,
    pub user: Option<String>,
    /// The host, bucket or container. An IPv6 address includes its brackets.
    pub host: String,
    pub port: Option<u16>,
    /// The decoded path without a leading slash: empty, or with a slash at the end.
    pub prefix: String,
    /// The time without progress after which a request fails.
    pub stall: Duration,
    /// Whether anything follows the host, if only a slash.
    pub has_path: bool,
    options: HashMap<String, String>,
}

impl StorageUrl {
    pub(super) fn parse(text: &str, stall: Duration, context: Context) -> Result<StorageUrl, BackendError> {
        let kind = destination::check(text).map_err(|error| BackendError::permanent(error.to_string()))?;
        let url = Url::parse(text.trim()).map_err(|error| BackendError::permanent(error.to_string()))?;
        let options: HashMap<_, _> = url.query_pairs().into_owned().collect();

        let path = decoded(url.path());
        Ok(StorageUrl {
            context,
            kind,
            scheme: url.scheme().to_owned(),
            user: Some(decoded(url.username())).filter(|user| !user.is_empty()),
            host: url.host_str().unwrap_or_default().to_owned(),
            port: url.port(),
            prefix: path.split('/').filter(|name| !name.is_empty()).flat_map(|name| [name, "/"]).collect(),
            stall,
            has_path: !path.is_empty(),
            options,
        })
    }

    pub(super) fn option(&self, name: &str) -> Option<String> {
        self.options.get(name).filter(|value| !value.is_empty()).cloned()
    }

    #[cfg(feature = "remote")]
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        crate::repository::login::variable(name, self.context)
    }

    /// Returns a client that trusts the certificates configured for this URL in addition to the system's CAs.
    #[cfg(feature = "remote")]
    pub(super) fn client(&self) -> web::HttpClient {
        let file = self.option("cacert").or_else(|| self.variable(web::CACERT));
        let file = file.or_else(|| self.variable("AWS_CA_BUNDLE").filter(|_| self.scheme == "s3"));
        web::HttpClient::new(web::Trust::new(file), self.stall).through_proxies(self.context)
    }
}

/// Removes the percent-encoding.
pub(super) fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
