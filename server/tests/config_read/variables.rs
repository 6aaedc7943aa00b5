//! Variables under a wrong name, and secrets in files.
use super::files::file;
use super::{command, invoke, run, warned};

#[test]
fn a_near_miss_stops_the_start_and_its_value_is_not_shown() {
    for (wrong, right) in [
        ("BRAMBLE_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD"),
        ("BRAMBLE_ROOT_PASSWORD_FILE", "ETCD_ROOT_PASSWORD_FILE"),
        ("ETCD_BACKUP_PASSPHRASE", "BRAMBLE_BACKUP_PASSPHRASE"),
        ("BRAMBLE_DATA_DIR", "ETCD_DATA_DIR"),
        ("ETCD_QUOTA_BACKEND_BYTE", "ETCD_QUOTA_BACKEND_BYTES"),
    ] {
        let error = invoke(&["bramble"], &[(wrong, "plum")]).expect_err(wrong).to_string();
        assert!(error.contains(wrong) && error.contains(&format!("did you mean {right}?")), "{error}");
        assert!(!error.contains("plum"), "{error}");

        assert!(invoke(&["bramble"], &[(wrong, "")]).is_ok(), "an empty {wrong} is not set");
    }
}

#[test]
fn a_near_miss_of_a_tuning_flag_is_a_warning() {
    let (_, notices) = run(&["bramble"], &[("BRAMBLE_LOG_LEVEL", "debug")]);
    assert!(warned(&notices, "did you mean ETCD_LOG_LEVEL?"), "{notices:?}");
}

#[test]
fn the_variables_of_a_kubernetes_service_change_nothing() {
    let env = [
        ("ETCD_SERVICE_HOST", "10.43.0.7"),
        ("ETCD_PORT", "tcp://10.43.0.7:2379"),
        ("BRAMBLE_SERVICE_PORT_CLIENT", "2379"),
        ("BRAMBLE_BACKUP_PORT_2379_TCP_ADDR", "10.43.0.8"),
    ];
    assert_eq!(run(&["bramble"], &env).0, run(&["bramble"], &[]).0);
}

#[test]
fn the_token_of_join_may_be_in_a_file() {
    const TOKEN: &str = "b1.-.0123456789abcdef0123456789abcdef";
    let join = ["bramble", "join", "127.0.0.1"];

    for (content, is_accepted) in [(format!("{TOKEN}\n"), true), ("\n".to_owned(), false)] {
        let (_dir, path) = file(&content);
        let env = [("BRAMBLE_JOIN_TOKEN_FILE", path.as_str())];
        assert_eq!(command(&join, &env).is_ok(), is_accepted, "{content}");

        let typed = [&join[..], &["--token", TOKEN][..]].concat();
        assert!(command(&typed, &env).is_ok(), "a typed token takes precedence");
    }
}

#[test]
fn the_password_for_webdav_does_not_pass_for_a_passphrase() {
    let env = [("BRAMBLE_BACKUP_PASSWORD", "plum")];

    let error = invoke(&["bramble", "--backup-to=file:///b"], &env).expect_err("plaintext").to_string();
    assert!(error.contains("did you mean BRAMBLE_BACKUP_PASSPHRASE?") && !error.contains("plum"), "{error}");

    run(&["bramble", "--backup-to=webdavs://nas/b"], &env);
    run(&["bramble", "--backup-to=file:///b", "--backup-encrypt-to=none"], &env);
}
