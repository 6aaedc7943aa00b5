use super::*;

/// Each of these is refused wherever a destination is given, with this advice. None may show `plum`.
const NOWHERE: &[(&str, &str)] = &[
    // Several destinations.
    ("sftp://nas/backups,file:///mnt/stick", "name only one"),
    ("s3://a/x, s3://b/x", "name only one"),
    ("s3://a/x s3://b/x", "name only one"),
    ("s3://a/x;s3://b/x", "name only one"),
    ("s3://a/x\ns3://b/x", "name only one"),
    ("s3://a/x?region=eu,webdavs://me:plum@nas/x", "name only one"),
    ("s3://a/x,/mnt/stick", "name only one"),
    ("s3://a/x,owner@nas:backups", "name only one"),
    ("s3://a/x,", "name only one"),
    ("/mnt/a,/mnt/b", "name only one"),
    ("/mnt/a s3://b/x", "name only one"),
    ("owner@nas:/a,owner@nas:/b", "name only one"),
    // Another machine's path.
    ("owner@nas:backups", "sftp://owner@nas/PATH"),
    ("owner@nas:~/backups", "sftp://owner@nas/PATH"),
    ("owner@nas1:2026", "sftp://owner@nas1/PATH"),
    ("owner@10.0.0.12:2026", "sftp://owner@10.0.0.12/PATH"),
    ("owner@[fd00::1]:backups", "sftp://owner@[fd00::1]/PATH"),
    ("nas:backups", "sftp://nas/PATH"),
    ("nas:/srv/backups", "write sftp://nas/srv/backups"),
    (r"\\nas\backups", "must be mounted"),
    // A part of `://` is missing.
    ("s3:/bucket/x", "write s3://bucket/x"),
    ("s3:bucket", "write s3://bucket"),
    ("s3//bucket", "write s3://bucket"),
    ("s3:/bucket?endpoint=http://nas:9000", "write s3://bucket?endpoint=http://nas:9000"),
    ("s3:/KEY:plum@bucket", "AWS_SECRET_ACCESS_KEY"),
    ("file:/mnt/stick", "write file:///mnt/stick"),
    ("file:stick", "three slashes"),
];

/// URLs with a part that would be ignored or misread.
const WRONG_URLS: &[(&str, &str)] = &[
    ("ftp://nas/x", "sftp://HOST/PATH"),
    ("smb://nas/x", "must be mounted"),
    ("s3://a/x+s3://b/x", "name only one"),
    ("webdavs://me:plum@nas/x", "BRAMBLE_BACKUP_PASSWORD"),
    ("s3://b?endpoint=https://me:plum@nas", "AWS_SECRET_ACCESS_KEY"),
    ("s3:///x", "no bucket"),
    ("sftp://owner@/x", "no bucket or host"),
    ("s3://a,b/x", "only letters"),
    ("s3://plum@bucket/x", "no user"),
    ("s3://nas:9000/bucket", "s3://BUCKET/PATH?endpoint=https://nas:9000"),
    ("s3://KEY:plum/bucket", "no port"),
    ("sftp://owner@nas:backups", "write sftp://owner@nas/PATH"),
    ("sftp://nas:70000/x", "must be a number"),
    ("sftp://nas/~/backups", "absolute path"),
    ("file://mnt/stick", "three slashes"),
    ("file://", "three slashes"),
    ("s3://b/x#plum", "%23"),
    ("s3://b/x\ty", "control character"),
    (r"file:///mnt\stick", "backslash"),
    ("s3://b?secret=plum", "no option secret"),
    ("gs://b?region=eu", "no option region"),
    ("sftp://nas/x?endpoint=other", "no option endpoint"),
    ("webdav://nas/x?cacert=/ca.crt", "no option cacert"),
    ("s3://b?endpoint=", "no value"),
    ("s3://b?plum", "no value"),
    ("s3://b?region=eu&region=us", "twice"),
    ("s3://b/x&region=eu", "first option follows ?"),
    ("s3://b?endpoint=nas?region=eu", "first option follows ?"),
    ("s3://b?endpoint=nas,region=eu", "first option follows ?"),
];

const URLS: &[(&str, StorageKind)] = &[
    ("s3://b", StorageKind::S3),
    (" S3://my_bucket/a%20b+c/ \r", StorageKind::S3),
    ("s3://b/a:b@c?endpoint=http://nas:9000&region=eu&cacert=/ca.crt&history=1", StorageKind::S3),
    ("s3://b/a b?endpoint=http://[fd00::1]:9000", StorageKind::S3),
    ("gs://b/x?endpoint=nas", StorageKind::Google),
    ("azblob://container/x?", StorageKind::Azure),
    ("webdavs://me@example.org@nas:8443/dav/me@example.org?cacert=ca.crt", StorageKind::WebDav),
    ("http://nas/x", StorageKind::WebDav),
    ("sftp://nas", StorageKind::Sftp),
    ("sftp://owner@nas:/srv", StorageKind::Sftp),
    ("sftp://owner@[fd00::1]/srv", StorageKind::Sftp),
    ("sftp://owner@[fd00::1]:2222/srv", StorageKind::Sftp),
    ("file:///mnt/My Disk/a,b", StorageKind::File),
    ("file://localhost/mnt/a%23b?history=1", StorageKind::File),
];

const PATHS: &[&str] = &[
    "-",
    "backups",
    "s3/backups",
    "/mnt/My Disk/a,b",
    "/mnt/owner@nas:backups",
    "./owner@nas:backups",
    "etcd-2026-01-31T03:00:00+01:00.db",
    "etcd@2026-01-31T03:00.db",
    "Sat Jan 31 03:00:00 2026.db",
    "2026-01-31T03:00/etcd.db",
    "10.0.0.7:2379.db",
];

#[track_caller]
fn assert_advises<T: std::fmt::Debug>(result: Result<T, DestinationError>, text: &str, advice: &str) {
    let error = result.expect_err(text).to_string();
    assert!(error.contains(advice) && !error.contains("plum"), "{text}: {error}");
}

#[test]
fn what_is_neither_one_url_nor_one_path_is_refused_everywhere() {
    for (text, advice) in NOWHERE {
        assert_advises(check(text), text, advice);
        assert_advises(check_path(Path::new(text)), text, advice);
        assert_advises(url_unless_directory(text), text, advice);
    }
}

#[test]
fn a_url_is_refused_unless_all_of_it_is_honoured() {
    for (text, advice) in WRONG_URLS {
        assert_advises(check(text), text, advice);
        assert_advises(url_unless_directory(text), text, advice);
    }
}

#[test]
fn a_url_is_accepted_except_as_a_path() {
    for (text, kind) in URLS {
        assert_eq!(check(text), Ok(*kind), "{text}");
        assert_eq!(url_unless_directory(text), Ok(Some(text.trim().to_owned())));
        assert_eq!(check_path(Path::new(text)), Err(DestinationError::NotPath), "{text}");
    }
}

#[test]
fn a_path_is_accepted_except_as_a_url() {
    for text in PATHS {
        assert_eq!(check_path(Path::new(text)), Ok(()), "{text}");
        assert_eq!(url_unless_directory(text), Ok(None), "{text}");
        assert!(check(text).is_err(), "{text}");
    }
    assert_advises(check("/mnt/a#1"), "a path", "write file:///mnt/a%231");
}

#[test]
fn an_absolute_path_of_scp_becomes_a_url_where_that_is_allowed_and_is_advised_elsewhere() {
    for (text, url) in [
        ("owner@nas:/srv/backups", "sftp://owner@nas/srv/backups"),
        ("owner@[fd00::1]:/srv", "sftp://owner@[fd00::1]/srv"),
        ("owner@nas:", "sftp://owner@nas"),
    ] {
        assert_eq!(url_unless_directory(text), Ok(Some(url.to_owned())));

        let advice = DestinationError::Misspelt { url: url.to_owned() };
        assert_eq!(check(text), Err(advice.clone()));
        assert_eq!(check_path(Path::new(text)), Err(advice));
    }
}
