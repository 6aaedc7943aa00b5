//! Commands in this process, on a made-up machine.
use std::path::Path;

use bramble_core::snapshot::Export;
use bramble_core::snapshot::etcd::EtcdExport;
use bramble_store::{Embedded, EmbeddedOptions};
use clap::Parser;

use super::needs::{DirUse, Needs};
use super::*;
use crate::machine::service_settings::BackupUse;

fn line(words: &str) -> CommandLine {
    CommandLine::try_parse_from(["bramblectl"].into_iter().chain(words.split(' '))).expect(words)
}

#[test]
fn each_kind_of_command_says_what_it_needs() {
    let dir = |creates_files| Some(DirUse { path: Path::new("d"), log_partition: None, creates_files });
    for (words, member, data_dir, backups) in [
        ("get k", MemberUse::Local, None, BackupUse::None),
        ("status", MemberUse::BackedUp, None, BackupUse::None),
        ("doctor", MemberUse::Optional, None, BackupUse::None),
        ("check --data-dir d", MemberUse::None, dir(false), BackupUse::None),
        ("repair --data-dir d", MemberUse::None, dir(false), BackupUse::None),
        ("repair --data-dir d --accept-loss", MemberUse::None, dir(true), BackupUse::None),
        ("rebuild --data-dir d", MemberUse::None, dir(true), BackupUse::None),
        ("keep --data-dir d", MemberUse::None, dir(true), BackupUse::None),
        ("new-store --despite-backups --data-dir d", MemberUse::None, dir(true), BackupUse::None),
        ("snapshot restore f --data-dir d", MemberUse::None, dir(true), BackupUse::Named),
        ("snapshot restore f --live --prefix p", MemberUse::Local, None, BackupUse::Named),
        ("snapshot save f", MemberUse::BackedUp, None, BackupUse::Saved),
        ("snapshot list", MemberUse::None, None, BackupUse::NamedOrOwn),
        ("backup check", MemberUse::None, None, BackupUse::NamedOrOwn),
        ("backup off", MemberUse::BackedUp, None, BackupUse::None),
    ] {
        let line = line(words);
        assert_eq!(
            needs(&line.command, Context::without_service()),
            Needs { member, data_dir, backups },
            "{words}"
        );
    }
}

/// Returns a machine whose service has these settings.
fn machine(root: &Path, settings: &str) -> Context {
    std::fs::create_dir_all(root.join("etc/default")).expect("a directory");
    std::fs::write(root.join("etc/default/bramble"), settings).expect("a file");
    Context::new(Installation::under(root), Default::default())
}

#[tokio::test]
async fn an_import_advises_the_start_that_fits_its_machine() {
    let root = tempfile::tempdir().expect("a directory");
    let source = root.path().join("source.db");
    let store = Embedded::open(root.path().join("store"), EmbeddedOptions::default()).expect("a store");
    store.write("lamp", "on").expect("written");
    let mut file = std::fs::File::create(&source).expect("a file");
    EtcdExport::of(store.pinned_view()).write_to(&mut file).expect("exported");

    let service_dir = &root.path().join("data");
    let with_service = machine(root.path(), &format!("ETCD_DATA_DIR={}\n", service_dir.display()));

    for (context, dir, advice) in [
        (with_service, service_dir, "systemctl"),
        (Context::without_service(), &root.path().join("other"), "bramble --data-dir"),
    ] {
        let line = line(&format!("import {} --data-dir {}", source.display(), dir.display()));
        let report = dispatch::run(line, context).await.expect("imported").expect("a report").text();
        assert!(report.contains(advice), "{report}");
    }
}
