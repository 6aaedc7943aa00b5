//! Settings that meant more to etcd: a member starts with them, but never empty beside data that they name.
use std::path::Path;

use super::files::file;
use super::{invoke, refuse, run, warned};

fn write(path: &Path) {
    std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
    std::fs::write(path, "").expect("written");
}

#[test]
fn a_variable_does_not_hide_the_data_of_the_file() {
    for data in ["IDENTITY", "member/snap/db"] {
        let dir = tempfile::tempdir().expect("a directory");
        let [of_file, of_unit] = ["of-file", "of-unit"].map(|name| dir.path().join(name));
        let (_dir, path) = file(&format!("data-dir: {}\n", of_file.display()));
        let argv = ["bramble", "--config-file", &path];
        let env = [("ETCD_DATA_DIR", of_unit.to_str().expect("UTF-8"))];
        let (config, notices) = run(&argv, &env);
        assert!(config.data_dir == of_unit && warned(&notices, "ETCD_DATA_DIR"), "{notices:?}");

        write(&of_file.join(data));
        // As Debian's package of etcd leaves it.
        write(&of_unit.join("member/snap/db"));
        let error = invoke(&argv, &env).expect_err("refused").to_string();
        assert!(error.contains("remove ETCD_DATA_DIR") && error.contains("of-file"), "{error}");
        let (error, _) = refuse(&["--config-file", &path, "--data-dir=/nonexistent"]);
        assert!(error.contains("remove --data-dir"), "{error}");
        run(&argv, &[("ETCD_DATA_DIR", &format!("{}/../of-file", of_unit.display()))]);

        write(&of_unit.join("IDENTITY"));
        let (config, notices) = run(&argv, &env);
        assert!(config.data_dir == of_unit && warned(&notices, "holds data too"), "{notices:?}");
    }
}

#[test]
fn a_wal_directory_needs_its_database() {
    let dir = tempfile::tempdir().expect("a directory");
    let [data, wal] = ["data", "wal"].map(|name| format!("--{name}-dir={}", dir.path().join(name).display()));
    let (_, notices) = run(&["bramble", &data, &wal, "--unsafe-no-fsync"], &[]);
    assert!(warned(&notices, "--wal-dir") && warned(&notices, "always syncs"), "{notices:?}");
    write(&dir.path().join("wal/0000000000000000-0000000000000000.wal"));
    let (error, status) = refuse(&[&data, &wal]);
    assert!(error.contains("holds etcd's WAL") && status == 1, "{error}");
    write(&dir.path().join("data/member/snap/db"));
    run(&["bramble", &data, &wal], &[]);
}

#[test]
fn the_discovery_service_is_only_needed_without_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = format!("--data-dir={}", dir.path().display());
    let flags = ["--discovery=http://127.0.0.1:1/x", "--discovery-endpoints=http://127.0.0.1:1"];
    for flag in flags {
        assert!(refuse(&[&data, flag]).0.contains("no discovery service"));
    }

    write(&dir.path().join("IDENTITY"));
    for flag in flags {
        let (config, notices) = run(&["bramble", &data, flag, "--initial-cluster-state=existing"], &[]);
        assert!(warned(&notices, "using the stored membership"), "{notices:?}");
        assert_eq!(config.cluster.listen.len(), 1, "the other members must reach it");
    }
}
