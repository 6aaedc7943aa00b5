//! The place that a URL names: S3 and what speaks it, Google, Azure, WebDAV, SFTP or a folder.
use std::collections::{BTreeSet, HashMap};
use std::env;
use std::error::Error as _;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use opendal::layers::{RetryLayer, TimeoutLayer};
use opendal::services::{Azblob, Fs, Gcs, S3, Sftp, Webdav};
use opendal::{Buffer, ErrorKind, Operator};
use url::Url;

use crate::report::Failure;

/// The suffix of files that are not complete yet.
const PART: &str = ".part";
/// The time after which a request without progress is repeated.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often a request is repeated.
const RETRIES: usize = 4;
/// Variables with the user and the password of a WebDAV server.
const USER: &str = "BRAMBLE_BACKUP_USER";
const PASSWORD: &str = "BRAMBLE_BACKUP_PASSWORD";
const KINDS: &str = "s3://BUCKET/PATH, gs://BUCKET/PATH, azblob://CONTAINER/PATH, webdavs://HOST/PATH, sftp://HOST/PATH, \
                     file:///PATH";

/// Words in the errors of services, and what they mean for the user.
const CAUSES: [(&[&str], &str); 2] = [
    (
        &["No space left", "no space left", "uota exceeded", "QuotaExceeded", "StorageFull", "status: 507"],
        "there is no space left; make room, for example with `bramblectl snapshot prune URL --keep N`",
    ),
    (
        &["RequestTimeTooSkewed", "not valid yet"],
        "the server and this machine disagree about the time; set the clock (`timedatectl`)",
    ),
];

/// An open place for backups.
#[derive(Clone, Debug)]
pub struct Storage {
    operator: Operator,
    url: String,
    /// What to check when access is denied.
    credentials: &'static str,
    /// The folder, if it is on this machine.
    local: Option<PathBuf>,
    /// The most bytes that are sent in a second.
    pub(super) rate: Option<NonZeroU64>,
}

/// A file or folder. The name of a folder ends with a slash.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) modified: Option<SystemTime>,
}

impl Storage {
    /// Prepares the access, without any request yet.
    ///
    /// # Errors
    /// Says what is wrong with the URL, or which credentials are missing.
    pub fn open(text: &str) -> Result<Storage, Failure> {
        let wrong = |what: String| Failure::new(format!("{}: {what}", without_secrets(text)));
        let url = Url::parse(text.trim()).map_err(|error| wrong(format!("{error}; name one of {KINDS}")))?;
        if url.password().is_some() {
            return Err(wrong(format!(
                "a password in a URL shows in logs and lists of processes: set {USER} and {PASSWORD}"
            )));
        }
        let options: HashMap<_, _> = url.query_pairs().into_owned().collect();
        if let Some(unknown) = options.keys().find(|key| !["endpoint", "region"].contains(&key.as_str())) {
            return Err(wrong(format!("the option {unknown} is unknown; there are endpoint and region")));
        }
        // opendal makes its HTTP client for every kind of URL, and cannot do that without any authority.
        if rustls_native_certs::load_native_certs().certs.is_empty() {
            return Err(wrong(
                "backups at a URL need the system's certificates: run `sudo apt install ca-certificates`"
                    .into(),
            ));
        }
        // The HTTP client uses the process-wide provider. If there is one already, this fails and changes nothing.
        let _ = bramble_tls::provider().install_default();
        let (operator, credentials) =
            made(&url, &options).map_err(|error| wrong(error.message().to_owned()))?;
        let retries = RetryLayer::new().with_max_times(RETRIES).with_jitter();
        let operator = operator
            .layer(TimeoutLayer::new().with_timeout(PATIENCE).with_io_timeout(PATIENCE))
            .layer(retries);
        let local = (url.scheme() == "file").then(|| percent_decoded(url.path()).into());
        Ok(Storage { operator, url: text.trim().to_owned(), credentials, local, rate: None })
    }

    /// Limits the bytes that a backup sends in a second.
    pub fn with_rate(self, rate: Option<NonZeroU64>) -> Storage {
        Storage { rate, ..self }
    }

    /// Returns the URL without its options.
    pub fn url(&self) -> &str {
        self.url.split('?').next().unwrap_or_default().trim_end_matches('/')
    }

    /// Returns the URL as a word for a shell.
    pub fn quoted(&self) -> String {
        match self.url.contains(['?', '&', ' ']) {
            true => format!("'{}'", self.url),
            false => self.url.clone(),
        }
    }

    pub(super) async fn read(&self, path: &str) -> Result<Vec<u8>, Failure> {
        let read = self.operator.read(path).await.map_err(|error| self.failed(path, &error))?;
        Ok(read.to_vec())
    }

    /// Writes a file that appears only when it is complete.
    pub(super) async fn write(&self, path: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        let bytes = Buffer::from(bytes);
        let written = if self.operator.info().full_capability().rename {
            let part = format!("{path}{PART}");
            match self.operator.write(&part, bytes).await {
                Ok(_) => self.operator.rename(&part, path).await.map(drop),
                Err(error) => Err(error),
            }
        } else {
            // Object stores show an object when they have all of it.
            self.operator.write(path, bytes).await.map(drop)
        };
        written.map_err(|error| self.failed(path, &error))
    }

    /// Returns what is in a folder; nothing if there is none. Leaves out files that are not complete.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<Found>, Failure> {
        let entries = match self.operator.list(folder).await {
            Err(error) if error.kind() == ErrorKind::NotFound && !names_bucket(&error) => Vec::new(),
            entries => entries.map_err(|error| self.failed(folder, &error))?,
        };
        let found = entries.into_iter().filter_map(|entry| {
            let name = entry.path().trim_start_matches('/').strip_prefix(folder)?.to_owned();
            let (bytes, modified) = (entry.metadata().content_length(), entry.metadata().last_modified());
            let modified = modified.map(SystemTime::from);
            (!name.is_empty() && !name.ends_with(PART)).then_some(Found { name, bytes, modified })
        });
        Ok(found.collect())
    }

    pub(super) async fn names(&self, folder: &str) -> Result<BTreeSet<String>, Failure> {
        Ok(self.list(folder).await?.into_iter().map(|found| found.name).collect())
    }

    /// Makes the names in a folder on this machine survive a power cut. Servers do that themselves.
    pub(super) fn sync(&self, folder: &str) -> Result<(), Failure> {
        let Some(path) = self.local.as_ref().map(|root| root.join(folder)).filter(|path| path.exists())
        else {
            return Ok(());
        };
        let synced = std::fs::File::open(&path).and_then(|folder| folder.sync_all());
        synced.map_err(|error| Failure::new(format!("cannot sync {}: {error}", path.display())))
    }

    pub(super) async fn remove(&self, path: &str) -> Result<(), Failure> {
        self.operator.delete(path).await.map_err(|error| self.failed(path, &error))
    }

    fn failed(&self, path: &str, error: &opendal::Error) -> Failure {
        let text = format!("{error:?}");
        if let Some((_, cause)) =
            CAUSES.iter().find(|(words, _)| words.iter().any(|word| text.contains(word)))
        {
            return Failure::new(format!("{}: {cause}", self.url()));
        }
        let next = match kind(error) {
            ErrorKind::PermissionDenied => format!("; check {}", self.credentials),
            _ if names_bucket(error) => "; make it first".to_owned(),
            ErrorKind::NotFound => {
                "; a lifecycle rule may have removed it: turn that off, and save again".to_owned()
            }
            _ => String::new(),
        };
        Failure::new(format!("{}/{path}: {}{next}", self.url(), reason(error)))
    }
}

/// Returns the operator for a URL, and the name of what gives access.
fn made(url: &Url, options: &HashMap<String, String>) -> opendal::Result<(Operator, &'static str)> {
    let host = url.host_str().unwrap_or_default();
    let root = percent_decoded(url.path());
    let option = |name: &str| options.get(name).map(String::as_str);
    let invalid = |what: &str| opendal::Error::new(ErrorKind::ConfigInvalid, what);
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    if host.is_empty() && url.scheme() != "file" {
        return Err(invalid("it names no bucket or host"));
    }
    if !host.is_empty() && url.scheme() == "file" {
        return Err(invalid("name a folder by its whole path, after three slashes: file:///PATH"));
    }
    Ok(match url.scheme() {
        "s3" => {
            let region = option("region").map(str::to_owned);
            let region = region.or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"));
            // Nothing but the given credentials is used: a small machine has no metadata service to ask.
            let mut s3 = S3::default().bucket(host).root(&root).disable_ec2_metadata();
            s3 = s3.region(&region.unwrap_or_else(|| "us-east-1".into()));
            let endpoint = option("endpoint").map(str::to_owned);
            if let Some(endpoint) = endpoint.or_else(|| variable("AWS_ENDPOINT_URL")) {
                s3 = s3.endpoint(&endpoint);
            }
            let credentials = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or ~/.aws/credentials";
            (Operator::new(s3)?.finish(), credentials)
        }
        "gs" | "gcs" => {
            let credentials = "GOOGLE_APPLICATION_CREDENTIALS, the path of a service account's key";
            let file = variable("GOOGLE_APPLICATION_CREDENTIALS");
            let file = file.ok_or_else(|| invalid(&format!("set {credentials}")))?;
            let mut gcs =
                Gcs::default().bucket(host).root(&root).credential_path(&file).disable_vm_metadata();
            if let Some(endpoint) = option("endpoint") {
                gcs = gcs.endpoint(endpoint);
            }
            (Operator::new(gcs)?.finish(), credentials)
        }
        "azblob" | "az" => {
            let credentials = "AZURE_STORAGE_ACCOUNT, and AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN";
            let account = variable("AZURE_STORAGE_ACCOUNT");
            let account = account.ok_or_else(|| invalid(&format!("set {credentials}")))?;
            let endpoint = option("endpoint").map(str::to_owned);
            let endpoint = endpoint.unwrap_or_else(|| format!("https://{account}.blob.core.windows.net"));
            let azure =
                Azblob::default().container(host).root(&root).account_name(&account).endpoint(&endpoint);
            let azure = match (variable("AZURE_STORAGE_KEY"), variable("AZURE_STORAGE_SAS_TOKEN")) {
                (Some(key), _) => azure.account_key(&key),
                (None, Some(token)) => azure.sas_token(&token),
                (None, None) => return Err(invalid(&format!("set {credentials}"))),
            };
            (Operator::new(azure)?.finish(), credentials)
        }
        scheme @ ("webdav" | "webdavs" | "http" | "https") => {
            let scheme = if scheme.ends_with('s') { "https" } else { "http" };
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            let mut webdav = Webdav::default().endpoint(&format!("{scheme}://{host}{port}")).root(&root);
            let named = (!url.username().is_empty()).then(|| percent_decoded(url.username()));
            if let Some(user) = named.or_else(|| variable(USER)) {
                webdav = webdav.username(&user).password(&variable(PASSWORD).unwrap_or_default());
            }
            (Operator::new(webdav)?.finish(), "BRAMBLE_BACKUP_USER and BRAMBLE_BACKUP_PASSWORD")
        }
        "sftp" => {
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            let mut sftp = Sftp::default().endpoint(&format!("ssh://{host}{port}")).root(&root);
            if !url.username().is_empty() {
                sftp = sftp.user(&percent_decoded(url.username()));
            }
            (Operator::new(sftp)?.finish(), "that `ssh` reaches this host without a password")
        }
        "file" => (Operator::new(Fs::default().root(&root))?.finish(), "the owner of the folder"),
        other => return Err(invalid(&format!("{other}:// is unknown; name one of {KINDS}"))),
    })
}

fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns a URL without user, password and options.
fn without_secrets(text: &str) -> String {
    let text = text.trim().split('?').next().unwrap_or_default();
    match (text.split_once("://"), text.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, place))) => format!("{scheme}://{place}"),
        _ => text.to_owned(),
    }
}

/// What the services mean by an error, where opendal does not tell.
fn kind(error: &opendal::Error) -> ErrorKind {
    let text = error.to_string();
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    match error.kind() {
        ErrorKind::Unexpected if says(&["401 Unauthorized", "403 Forbidden"]) => ErrorKind::PermissionDenied,
        kind => kind,
    }
}

fn names_bucket(error: &opendal::Error) -> bool {
    error.to_string().contains("NoSuchBucket")
}

/// Returns the first and the deepest reason of an error, each once.
fn reason(error: &opendal::Error) -> String {
    match kind(error) {
        ErrorKind::PermissionDenied => return "access is denied".to_owned(),
        _ if names_bucket(error) => return "there is no such bucket".to_owned(),
        ErrorKind::NotFound => return "it is not there".to_owned(),
        _ => {}
    }
    let mut deepest = None;
    let mut source = error.source();
    while let Some(next) = source {
        deepest = Some(next.to_string());
        source = next.source();
    }
    let first = error.message().lines().next().unwrap_or_default();
    match deepest {
        Some(deepest) if !first.contains(&deepest) => format!("{first}: {deepest}"),
        _ => first.to_owned(),
    }
}
