//! Destinations for backups that would be honoured only in part.
use super::files::file;
use super::{invoke, parse, refuse};

#[test]
fn a_wrong_destination_is_refused_from_every_source_and_also_while_backups_are_off() {
    for (flag, value, advice) in [
        ("backup-to", "sftp://nas/b,file:///mnt/stick", "name only one"),
        ("backup-to", "owner@nas:/srv/b", "write sftp://owner@nas/srv/b"),
        ("backup-to", "/mnt/stick", "write file:///mnt/stick"),
        ("backup-to", "s3:/bucket", "write s3://bucket"),
        ("backup-to", "s3:///path", "no bucket"),
        ("backup-to", "ftp://nas/b", "unknown scheme"),
        ("backup-to", "s3://bucket?regoin=eu", "no option regoin"),
        ("backup-dir", "s3://bucket", "--backup-to takes one URL"),
        ("backup-dir", "owner@nas:backups", "sftp://owner@nas/PATH"),
        ("backup-dir", "/mnt/a,/mnt/b", "name only one"),
    ] {
        let argument = format!("--{flag}={value}");
        let variable = format!("ETCD_{}", flag.replace('-', "_").to_uppercase());
        let (_dir, path) = file(&format!("{flag}: '{value}'\n"));

        for result in [
            invoke(&["bramble", argument.as_str()], &[]),
            invoke(&["bramble", argument.as_str(), "--backup-schedule=off"], &[]),
            invoke(&["bramble"], &[(variable.as_str(), value)]),
            invoke(&["bramble", "--config-file", path.as_str()], &[]),
        ] {
            let error = result.expect_err(value).to_string();
            assert!(error.starts_with(&format!("--{flag}: ")) && error.contains(advice), "{error}");
        }
    }
}

#[test]
fn a_repeated_flag_for_backups_drops_no_value() {
    for (first, second, advice) in [
        ("--backup-to=s3://a", "--backup-to=s3://b", "name only one"),
        ("--backup-dir=/a", "-backup-dir=/b", "name only one"),
        ("--backup-encrypt-to=age1a", "--backup-encrypt-to=age1b", "with commas"),
        ("--backup-keep=daily=7", "--backup-keep=weekly=4", "with commas"),
    ] {
        let (error, _) = refuse(&[first, second]);
        assert!(error.contains("different values") && error.contains(advice), "{error}");
    }

    assert_eq!(parse(&["--backup-to=s3://a", "--backup-to", "s3://a"]), parse(&["--backup-to=s3://a"]));
}
