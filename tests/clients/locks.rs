//! `lock` never lets two commands run at once. The other contender is etcdctl.
use bramble_tests::daemon::{Daemon, Signal};
use bramble_tests::etcd::Etcd;
use bramble_tests::wait::until;

use crate::background::{Folder, ask_survivors, exit_code, printed};

/// A job whose worker ignores SIGTERM, and has left its parent and its session. Both end with their directory.
const STUBBORN: &str = r#"
    (setsid sh -c 'trap "" TERM; echo $$ >worker; echo started $ETCD_LOCK_KEY; while [ -e worker ]; do sleep 0.1; done' &)
    trap 'echo asked to stop' TERM
    while [ -e holder.log ]; do sleep 0.1; done"#;
const NEXT_HOLDER: &str = "if kill -0 $(cat worker) 2>/dev/null; then echo overlap; else echo alone; fi";

/// Starts a holder that knows only the first member.
fn stubborn_holder(etcd: &Etcd, folder: &Folder, ttl: &str) -> Daemon {
    let mut command = bramble_tests::child::command(bramble_tests::tools::bramblectl());
    command.args(etcd.credentials()).args(["--endpoints", &etcd.endpoints()[0]]);
    command.args(["lock", ttl, "job", "sh", "-c", STUBBORN]);

    let mut holder = folder.start("holder", command);
    printed(&mut holder, "started job/", 1);
    holder
}

#[test]
fn a_command_is_stopped_before_its_lock_expires() {
    let Some(mut etcd) = Etcd::start(3) else { return };
    let folder = Folder::new();
    let mut holder = stubborn_holder(&etcd, &folder, "--ttl=10");

    etcd.cluster.kill(0);
    ask_survivors(&etcd, &["put", "serving", "again"]);
    let mut next_holder =
        folder.start("next_holder", etcd.etcdctl(&["lock", "job", "--", "sh", "-c", NEXT_HOLDER]));
    assert_eq!(exit_code(&mut next_holder), Some(0));
    assert!(next_holder.log().contains("alone"), "{}", next_holder.log());

    assert_eq!(exit_code(&mut holder), Some(1));
    for text in ["asked to stop", "session expired: the lock is lost, and the command was stopped"] {
        assert!(holder.log().contains(text), "{}", holder.log());
    }
}

#[test]
fn a_command_is_killed_when_its_lock_is_taken_away() {
    let Some(etcd) = Etcd::start(1) else { return };
    for is_revoked in [true, false] {
        let folder = Folder::new();
        // The first renewal would come later than the test waits.
        let mut holder = stubborn_holder(&etcd, &folder, "--ttl=3600");

        let key = etcd.ask(&["get", "job/", "--prefix", "--keys-only"]);
        let lease = key.trim().trim_start_matches("job/");
        if is_revoked {
            etcd.ask(&["lease", "revoke", lease]);
        } else {
            etcd.ask(&["del", key.trim()]);
        }

        assert_eq!(exit_code(&mut holder), Some(1));
        let mut next_holder =
            folder.start("next_holder", etcd.etcdctl(&["lock", "job", "--", "sh", "-c", NEXT_HOLDER]));
        printed(&mut next_holder, "alone", 1);
        assert_eq!(exit_code(&mut next_holder), Some(0));
    }
}

#[test]
fn a_signal_releases_a_lock_only_after_its_command() {
    let Some(etcd) = Etcd::start(1) else { return };
    let folder = Folder::new();
    let contenders = || etcd.ask(&["get", "job/", "--prefix", "--keys-only"]).matches("job/").count();
    let job = "trap 'echo asked' TERM; echo started; while [ -e holder.log -a ! -e end ]; do sleep 0.1; done; exit 7";
    let mut holder = folder.start("holder", etcd.bramblectl(&["lock", "--ttl=3600", "job", "sh", "-c", job]));
    printed(&mut holder, "started", 1);

    let mut waiter = folder.start("waiter", etcd.bramblectl(&["lock", "--ttl=3600", "job", "touch", "ran"]));
    until("the second contender waits", || contenders() == 2);
    waiter.signal(Signal::TERM);
    assert_eq!(exit_code(&mut waiter), Some(1));
    assert!(!folder.has("ran"));

    holder.signal(Signal::TERM);
    printed(&mut holder, "asked", 1);
    assert_eq!(contenders(), 1);

    folder.write("end", "");
    assert_eq!(exit_code(&mut holder), Some(7));
    assert_eq!(contenders(), 0);
}
