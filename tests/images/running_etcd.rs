//! Imports from a running etcd, which must leave nothing but the new directory, whatever happens.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;

use crate::changes;
use crate::content::Content;
use crate::tools::{PATIENT, done, import};

fn names(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("a name").file_name());
    let mut names: Vec<String> = names.map(|name| name.to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_that_runs_is_imported() {
    let (Some(setup), Some(etcdctl)) = (Setup::plain_etcd(), tools::etcdctl_newest()) else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let etcd = setup.in_memory().start();
    let wire = Wire::connect(&etcd.url).await;
    changes::changes(&wire, &mut Rng::from_seed(Rng::first_seed()), changes::ANY, 150).await;

    let theirs = Content::of(&wire).await;
    let url = PathBuf::from(&etcd.url);
    let url = url.as_path();
    let kept = scratch.path().join("kept");
    let begun = Instant::now();
    let report = done(&mut import(url, &kept, &["--keep-revisions"]));
    // The command reports progress only if it takes long.
    assert!(report.stderr.is_empty() || begun.elapsed() >= Duration::from_secs(5), "{report:?}");
    assert_eq!(names(scratch.path()), ["kept"], "the snapshot is gone");

    let bramble = Setup::bramble().data_dir(&kept).start();
    let wire = Wire::connect(&bramble.url).await;
    Content::of(&wire).await.assert_same(&theirs, "Bramble, imported from an etcd that runs");

    // Bramble can be the source too.
    let again = scratch.path().join("again");
    done(&mut import(Path::new(&bramble.url), &again, &["--keep-revisions"]));
    let refused = import(Path::new(&bramble.url), &again, &[]).output().expect("it runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is not empty"), "{refused:?}");
    assert_eq!(names(scratch.path()), ["again", "kept"], "the snapshot is gone");

    for words in ["user add root:queen", "user grant-role root root", "auth enable"] {
        done(child::command(&etcdctl).args(["--endpoints", &etcd.url]).args(PATIENT).args(words.split(' ')));
    }
    let new = scratch.path().join("new");
    let refused = import(url, &new, &[]).output().expect("it runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--user root"), "{refused:?}");
    let wrong = import(url, &new, &["--user", "root:king"]).args(PATIENT).output().expect("it runs");
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("authentication failed"), "{wrong:?}");
    assert_eq!(names(scratch.path()), ["again", "kept"], "nothing was made");
    done(import(url, &new, &["--user", "root:queen"]).args(PATIENT));
    drop(etcd);
    let gone = import(url, &scratch.path().join("late"), &[]).output().expect("it runs");
    assert!(String::from_utf8_lossy(&gone.stderr).contains("cannot connect"), "{gone:?}");
    assert_eq!(names(scratch.path()), ["again", "kept", "new"], "nothing else was made");
}
