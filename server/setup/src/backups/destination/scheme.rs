//! The schemes of backup URLs, and the options that each honours.

/// The protocol that a URL selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageKind {
    /// S3, from Amazon or another provider.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
    /// WebDAV, with or without TLS.
    WebDav,
    /// SFTP, through `ssh`.
    Sftp,
    /// A directory of this machine.
    File,
}

pub(super) struct UrlScheme {
    pub(super) name: &'static str,
    pub(super) kind: StorageKind,
    pub(super) options: &'static [&'static str],
}

const OF_S3: &[&str] = &["endpoint", "region", "cacert", "history"];
const OF_BUCKET: &[&str] = &["endpoint", "cacert", "history"];
const WITH_TLS: &[&str] = &["cacert", "history"];
const WITHOUT_TLS: &[&str] = &["history"];

const SCHEMES: &[UrlScheme] = &[
    UrlScheme { name: "s3", kind: StorageKind::S3, options: OF_S3 },
    UrlScheme { name: "gs", kind: StorageKind::Google, options: OF_BUCKET },
    UrlScheme { name: "gcs", kind: StorageKind::Google, options: OF_BUCKET },
    UrlScheme { name: "azblob", kind: StorageKind::Azure, options: OF_BUCKET },
    UrlScheme { name: "az", kind: StorageKind::Azure, options: OF_BUCKET },
    UrlScheme { name: "webdavs", kind: StorageKind::WebDav, options: WITH_TLS },
    UrlScheme { name: "https", kind: StorageKind::WebDav, options: WITH_TLS },
    UrlScheme { name: "webdav", kind: StorageKind::WebDav, options: WITHOUT_TLS },
    UrlScheme { name: "http", kind: StorageKind::WebDav, options: WITHOUT_TLS },
    UrlScheme { name: "sftp", kind: StorageKind::Sftp, options: WITHOUT_TLS },
    UrlScheme { name: "file", kind: StorageKind::File, options: WITHOUT_TLS },
];

pub(super) fn find(name: &str) -> Option<&'static UrlScheme> {
    SCHEMES.iter().find(|scheme| scheme.name.eq_ignore_ascii_case(name))
}

/// Splits a text at `://`, if only a scheme's name precedes that. The scheme may be unknown.
pub(super) fn split(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_once("://")?;
    let is_name = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter));
    (is_name && !name.is_empty()).then_some((name, rest))
}

/// Repairs a URL that lacks a part of its `://`, such as `s3:/bucket` or `s3//bucket`.
pub(super) fn with_separator(text: &str) -> Option<String> {
    let (name, rest) = text.split_at(text.find([':', '/'])?);
    let scheme = find(name)?;
    if !rest.starts_with(':') && !rest.starts_with("//") {
        return None;
    }

    let place = rest.trim_start_matches([':', '/']);
    let is_absolute = rest.trim_start_matches(':').starts_with('/');
    let root = if scheme.kind == StorageKind::File && is_absolute { "/" } else { "" };
    Some(format!("{}://{root}{place}", scheme.name))
}
