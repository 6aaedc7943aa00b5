//! The contract of [`Backend`], and its local implementation.
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::context::Context;

/// The time without progress after which requests fail in tests.
pub(crate) const SHORT_STALL: Duration = Duration::from_secs(6);

pub(crate) fn backend(url: &str) -> Arc<dyn Backend> {
    selection::open_with(url, SHORT_STALL, Context::without_service()).expect(url)
}

pub(crate) fn assert_error<T: Debug>(result: Result<T, BackendError>, kind: BackendErrorKind, part: &str) {
    let error = result.expect_err(part);
    assert!(error.kind == kind && error.text.contains(part), "{error:?} should be {kind:?} and say {part:?}");
}

/// Checks a backend whose URL names `root`, which does not exist yet.
pub(crate) async fn keeps_the_contract(backend: &dyn Backend, root: &Path) {
    assert_eq!(backend.list("").await.expect("listed"), []);
    assert_error(backend.get("a/none").await, BackendErrorKind::NotFound, "not found");
    assert_error(backend.length("a/none").await, BackendErrorKind::NotFound, "not found");
    assert_error(backend.rename("a/none", "a/x").await, BackendErrorKind::NotFound, "not found");
    backend.remove("a/none").await.expect("nothing to do");
    assert!(!root.exists(), "only a put creates folders");

    let long: Bytes = (0..1_200_000_u32).map(|index| (index % 251) as u8).collect();
    let puts = tokio::join!(backend.put("a/b c/new", long.clone()), backend.put("a/b c/old", Bytes::new()));
    puts.0.and(puts.1).expect("both create the folders");
    assert_eq!(backend.get("a/b c/old").await.expect("there"), "");
    backend.rename("a/b c/new", "a/b c/old").await.expect("replaced");
    assert!(backend.get("a/b c/old").await.expect("there") == long);
    assert_eq!(backend.length("a/b c/old").await.expect("there"), 1_200_000);
    let modes =
        ["", "a", "a/b c", "a/b c/old"].map(|path| root.join(path).metadata().expect(path).mode() & 0o777);
    assert_eq!(modes, [0o700, 0o700, 0o700, 0o600]);

    // A dangling link is listed by the directory and then not found, like a file that vanishes.
    symlink("nowhere", root.join("a/b c/vanished")).expect("made");
    assert_eq!(backend.list("a/").await.expect("listed"), [Entry::folder("b c")]);
    let files = backend.list("a/b c/").await.expect("listed");
    let files: Vec<_> =
        files.iter().map(|file| (file.name.as_str(), file.bytes, file.modified.is_some())).collect();
    assert_eq!(files, [("old", 1_200_000, true)]);
    backend.remove("a/b c/old").await.expect("removed");
    assert!(!root.join("a/b c/old").exists());
}

#[tokio::test]
async fn a_local_folder_keeps_the_contract() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend = backend(&format!("file://{}/to?history=x", dir.path().display()));
    keeps_the_contract(&*backend, &dir.path().join("to")).await;
}

#[tokio::test]
async fn the_parents_of_a_local_folder_are_not_created() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend = backend(&format!("file://{}/stick/to/", dir.path().display()));
    assert_error(backend.put("a/b", "x".into()).await, BackendErrorKind::Permanent, "mount its disk");
    assert_error(backend.list("a/").await, BackendErrorKind::Permanent, "mount its disk");
    assert_error(backend.get("a/b").await, BackendErrorKind::Permanent, "mount its disk");
    assert_eq!(fs::read_dir(dir.path()).expect("there").count(), 0);
}

#[test]
fn the_cause_of_an_error_becomes_the_kind_of_the_failure() {
    use crate::cli::report::{Failure, FailureKind};

    let failure = Failure::from(super::BackendError::denied(FailureKind::SshKey, "the key is unknown"));

    assert_eq!(failure.kind, FailureKind::SshKey);
    assert_eq!(failure.text, "the key is unknown");
}
