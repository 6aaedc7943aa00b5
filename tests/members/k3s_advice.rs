//! The owner follows what `connect`, `migrate` and the doctor say about k3s, and loses neither a volume nor a datastore.
use std::fs;

use bramble_tests::tools;
use bramble_tests::wait::retry;

use crate::k3s::{Boards, CONNECT, DATABASE, DOCTOR, INSTALL, NEW_CLUSTER, TOKEN, UNINSTALL, printed};

const MIGRATE: &str = "bramblectl migrate k3s";
const TWO: &str = "there are two datastores";
const TO_BRAMBLE: &str = "To use Bramble's data";
const TO_K3S: &str = "To use k3s's data";
const K3S: &str = "/var/lib/rancher/k3s";
const ADD_VOLUME: &str =
    "mkdir -p /var/lib/rancher/k3s/storage; echo photos >/var/lib/rancher/k3s/storage/pvc-1";
const HAS_VOLUME: &str = "grep photos /var/lib/rancher/k3s/storage/pvc-1";
const CONFIG: &str = "/etc/rancher/k3s/config.yaml";

/// Returns the indented lines that follow these words.
#[track_caller]
fn block_after(output: &str, words: &str) -> String {
    let (_, rest) = output.split_once(words).unwrap_or_else(|| panic!("no `{words}` in {output}"));
    let lines = rest.lines().skip(2).map_while(|line| line.strip_prefix("  "));
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Returns the block of k3s.md with this number under "Two datastores".
fn way_back(number: usize) -> String {
    let page = fs::read_to_string(tools::workspace().join("server/docs/k3s.md")).expect("a page");
    let (_, section) = page.split_once("\n## Two datastores").expect("the heading");
    section
        .split("```sh\n")
        .nth(number + 1)
        .and_then(|rest| rest.split("```").next())
        .expect("a block")
        .into()
}

/// On a new card, the owner has installed k3s with this token, and only then restored. The member is not running yet.
fn installed_too_early(token: &str) -> Option<Boards> {
    let boards = Boards::with_sqlite(1)?;
    boards.sh(0, MIGRATE);
    boards.back_up(1);

    boards.blank_card();
    boards.sh(0, &format!("{ADD_VOLUME}; curl -sfL https://get.k3s.io | K3S_TOKEN={token} sh -s - server"));
    boards.restore("");
    Some(boards)
}

/// Returns the command that installs a further server.
fn further_server(boards: &Boards, connected: &str) -> String {
    let token = boards.sh(0, &format!("cat {TOKEN}"));
    printed(connected, "curl ").replace("=TOKEN", &format!("={}", token.trim()))
}

#[test]
fn a_k3s_that_was_installed_too_early_gets_the_restored_data() {
    for token in ["first", ""] {
        let Some(boards) = installed_too_early(token) else { return };
        let refusal = boards.refuses(0, MIGRATE, TWO);
        assert_eq!(boards.refuses(0, CONNECT, TWO), refusal);
        assert!(refusal.contains("state.db: 3 keys, last written on 2"), "{refusal}");
        // After the migration, k3s has added its lease and its node's password.
        assert!(refusal.contains("/var/lib/bramble: 5 keys, last written on 2"), "{refusal}");

        // The early installation lacks the flags of the data.
        let connected = boards.sh(0, &block_after(&refusal, TO_BRAMBLE));
        boards.sh(0, printed(&connected, "curl "));
        boards.serves_only_k3s(0);
        boards.sh(0, "k3s settings | grep secrets-encryption=true");
        boards.sh(0, &format!("{HAS_VOLUME}; cmp {NEW_CLUSTER} {K3S}/server.aside-1/db/state.db"));

        boards.sh(0, &way_back(0));
        boards.sh(0, &format!("{HAS_VOLUME}; cmp {NEW_CLUSTER} {DATABASE}; systemctl is-active k3s"));
        boards.refuses(0, CONNECT, TWO);
    }
}

#[test]
fn the_owner_chooses_the_data_of_k3s_and_can_return_to_the_other() {
    let Some(boards) = installed_too_early("first") else { return };
    boards.sh(0, "systemctl enable --now bramble");

    boards.sh(0, &block_after(&boards.refuses(0, MIGRATE, TWO), TO_K3S));
    boards.sh(0, &format!("{HAS_VOLUME}; k3s ctl get /registry/secrets/a | grep sloe"));
    boards.sh(
        0,
        &format!("test ! -e {DATABASE}; cmp {NEW_CLUSTER} {K3S}/server/db/before-migration-1/state.db"),
    );

    boards.sh(0, printed(&boards.sh(0, &way_back(1)), "systemctl start"));
    boards.serves_only_k3s(0);
    boards.sh(0, HAS_VOLUME);
}

#[test]
fn a_migration_leaves_no_datastore_that_passes_for_the_current_one() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards
        .sh(0, printed(&boards.refuses(0, CONNECT, "already has data in SQLite"), "sudo bramblectl migrate"));

    boards.sh(0, "rm /etc/rancher/k3s/config.yaml.d/zz-bramble.yaml");
    boards.refuses(0, MIGRATE, "no datastore");
    boards.sh(0, printed(&boards.sh(0, CONNECT), "systemctl restart"));
    boards.serves_only_k3s(0);
}

#[test]
fn a_k3s_that_is_back_on_sqlite_is_reported_until_it_returns() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards.sh(0, MIGRATE);
    boards.back_up(1);
    let reports = || boards.sh(0, "bramblectl doctor --time 0s || true; bramblectl status");
    assert!(!reports().contains("k3s on this machine"));

    boards.sh(0, &format!("{UNINSTALL}; {INSTALL}; {ADD_VOLUME}"));
    let reported = reports();
    assert_eq!(reported.matches("k3s on this machine uses SQLite").count(), 2, "{reported}");
    assert!(!reported.contains("ok    backups") && !reported.contains("No problem"), "{reported}");
    boards.sh(0, r#"bramblectl status -o json | grep '"check":"k3s datastore"'"#);

    let refusal = boards.refuses(0, printed(&reported, "sudo bramblectl connect"), TWO);
    boards.sh(0, printed(&boards.sh(0, &block_after(&refusal, TO_BRAMBLE)), "systemctl start"));
    boards.serves_only_k3s(0);
    boards.sh(0, HAS_VOLUME);
    assert!(!reports().contains("k3s on this machine"));
}

#[test]
fn an_agent_becomes_a_server_of_the_same_cluster() {
    let Some(boards) = Boards::with_sqlite(2) else { return };
    boards.sh(1, &format!("curl -sfL https://get.k3s.io | K3S_TOKEN=first sh -s - agent; {ADD_VOLUME}"));
    boards.refuses(1, MIGRATE, "is an agent");

    // An agent that is off is not enough.
    boards.sh(1, "systemctl disable --now k3s-agent");
    let refusal = boards.refuses(1, CONNECT, "second cluster");
    boards.sh(1, "systemctl enable --now k3s-agent");
    for command in ["sudo bramblectl migrate", "sudo bramble init"] {
        boards.sh(0, printed(&refusal, command));
    }
    let invited = boards.sh(0, printed(&refusal, "sudo bramblectl member invite"));
    let join = printed(&invited, "bramble join");
    assert!(join.ends_with(" --service"), "{invited}");
    let joined = boards.sh(1, &format!("{join} 2>&1"));
    assert!(!joined.contains("SIGTERM"), "{joined}");

    let refusal = boards.refuses(1, CONNECT, "is an agent");
    assert!(!refusal.contains("second cluster"), "{refusal}");
    boards.sh(1, "systemctl restart k3s-agent");
    assert!(boards.sh(0, DOCTOR).contains("leader elections off"));

    let connected = boards.sh(0, printed(&refusal, "sudo bramblectl connect"));
    boards.sh(0, printed(&connected, "systemctl restart"));
    boards.sh(1, &block_after(&refusal, "On this board, run:"));
    boards.sh(1, &further_server(&boards, &connected));

    boards.serves_only_k3s(1);
    boards.sh(1, &format!("{HAS_VOLUME}; test ! -e {DATABASE}"));
    assert!(!boards.sh(0, DOCTOR).contains("leader elections off"));

    boards.sh(0, &format!("echo 'kube-scheduler-arg: leader-elect=false' >{CONFIG}"));
    assert!(boards.sh(0, DOCTOR).contains("is one of 2 servers"));
}

#[test]
fn one_board_of_several_is_never_told_to_remove_the_others() {
    let Some(boards) = Boards::with_sqlite(2) else { return };
    let founded = boards.sh(0, &format!("{MIGRATE}; bramble init --service"));
    boards.sh(1, printed(&founded, "bramble join"));
    boards.sh(0, &format!("{UNINSTALL}; export K3S_TOKEN=first; {INSTALL}; {ADD_VOLUME}"));

    let refusal = boards.refuses(0, MIGRATE, "belongs to all 2 members");
    assert!(!refusal.contains("remove") && !refusal.contains("set-aside"), "{refusal}");

    boards.sh(0, printed(&boards.sh(0, &block_after(&refusal, TO_BRAMBLE)), "systemctl start"));
    boards.serves_only_k3s(0);
    boards.sh(0, &format!("{HAS_VOLUME}; cmp {NEW_CLUSTER} {K3S}/server.aside-1/db/state.db"));
}

#[test]
fn a_single_member_with_tls_goes_back_to_sqlite() {
    let Some(migrated) = Boards::with_sqlite(1) else { return };
    migrated.sh(0, &format!("{MIGRATE}; bramble init --service; {CONNECT}; systemctl restart k3s"));

    // This one has never had the socket.
    let Some(founded) = Boards::new(1) else { return };
    founded.sh(0, &format!("bramble init --service; {CONNECT}; {INSTALL}"));

    for boards in [migrated, founded] {
        boards.sh(0, &format!("k3s ctl put /registry/secrets/b quince; {MIGRATE} --back"));
        boards.sh(0, &format!("grep quince {DATABASE}; systemctl is-active k3s"));
        assert!(!boards.sh(0, "k3s settings").contains("datastore"));
    }
}

#[test]
fn a_new_card_gets_every_setting_back_or_is_told_what_is_missing() {
    let Some(boards) = Boards::new(1) else { return };
    boards.sh(0, &format!("bramble init --service; {CONNECT}"));
    boards.sh(0, &format!(r"printf 'disable:\n  - servicelb\ncluster-dns:\ntls-san: home\n' >{CONFIG}"));

    let install = format!(
        "export K3S_AGENT_TOKEN=for-agents K3S_FLANNEL_VXLAN_PORT=4789
        {INSTALL} --supervisor-metrics --data-dir /var/lib/ssd --node-label a"
    );
    boards.sh(0, &format!("{install}; k3s ctl put /registry/secrets/a plum"));
    boards.back_up(1);
    retry("the CAs", || boards.attempt(0, "bramblectl snapshot list | grep 'with the CAs'"));

    // Only a save by hand follows the upgrade.
    boards.sh(0, &format!("export INSTALL_K3S_VERSION=v1.36.1+k3s1; {install}"));
    boards.back_up(1);
    let settings = "k3s settings | grep -v -e ^datastore -e ^agent-token -e ^node-label";
    let before = boards.sh(0, settings);
    assert!(before.contains("K3S_FLANNEL_VXLAN_PORT=4789") && before.contains("supervisor-metrics=true"));

    boards.blank_card();
    boards.sh(0, "rm -r /var/lib/ssd");
    boards.restore("");
    let connected = boards.sh(0, &format!("systemctl enable --now bramble; {CONNECT}"));
    assert!(connected.contains("# node-label") && !connected.contains("for-agents"), "{connected}");

    boards.sh(0, &format!("cat >{CONFIG} <<END\n{}END", block_after(&connected, "also had these settings")));
    boards.sh(0, printed(&boards.sh(0, CONNECT), "curl "));
    assert_eq!(boards.sh(0, settings), before);

    boards.sh(0, "k3s --version | grep v1.36.1; grep ,for-agents /var/lib/ssd/server/cred/passwd");
    boards.sh(0, "systemctl restart k3s; test -z \"$(find /etc/rancher -name '*agent-token*' -perm /077)\"");
    boards.serves_only_k3s(0);
}

#[test]
fn a_save_by_hand_keeps_the_version_of_a_migrated_k3s() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards.sh(0, MIGRATE);
    boards.back_up(1);

    boards.sh(0, &format!("export K3S_TOKEN=first INSTALL_K3S_VERSION=v1.36.1+k3s1; {INSTALL}"));
    boards.back_up(1);

    boards.blank_card();
    boards.restore("");
    let connected = boards.sh(0, &format!("systemctl enable --now bramble; {CONNECT}"));
    assert!(printed(&connected, "curl ").contains("v1.36.1"), "{connected}");
}

#[test]
fn connect_names_a_missing_memory_cgroup() {
    let Some(boards) = Boards::new(1) else { return };
    boards.sh(0, "bramble init --service");

    for (controllers, is_named) in [("cpuset cpu io pids", true), ("cpuset cpu io memory pids", false)] {
        // Each script has mounts of its own.
        let kernel = format!(
            "mount -t tmpfs none /sys/fs/cgroup; echo {controllers} >/sys/fs/cgroup/cgroup.controllers"
        );
        let connected = boards.sh(0, &format!("{kernel}; {CONNECT}"));
        assert_eq!(connected.contains("cgroup_enable=memory"), is_named, "{connected}");
    }
}

#[test]
fn each_obstacle_to_a_migration_goes_away_as_advised() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards.sh(0, &format!("{ADD_VOLUME}; cp {DATABASE} plum.db"));

    let obstacles = [
        (format!("export INSTALL_K3S_VERSION=v1.35.2+k3s1; {INSTALL}"), "upgrade to", INSTALL.to_owned()),
        (format!("{INSTALL} --datastore-endpoint="), "has the flag --datastore-endpoint", INSTALL.to_owned()),
        (format!("echo 'cluster-init: true' >{CONFIG}"), "has cluster-init set", format!(": >{CONFIG}")),
        (
            format!("echo 'server: https://b1:6443' >{CONFIG}"),
            "one of several servers",
            format!(": >{CONFIG}"),
        ),
    ];
    for (cause, why, remedy) in obstacles {
        boards.sh(0, &format!("mkdir -p /etc/rancher/k3s; {cause}"));
        boards.refuses(0, MIGRATE, why);
        boards.sh(0, &format!("{remedy}; {MIGRATE} --dry-run"));
    }

    boards.sh(0, "bramble init --service; bramblectl put lamp on");
    let refusal = boards.refuses(0, MIGRATE, "has keys");
    for command in ["sudo systemctl stop", "bramblectl set-aside"] {
        boards.sh(0, printed(&refusal, command));
    }

    boards.sh(0, MIGRATE);
    boards.serves_only_k3s(0);
    boards.sh(0, &format!("{HAS_VOLUME}; cmp plum.db {K3S}/server/db/before-migration-1/state.db"));
    boards.sh(0, "bramblectl snapshot status /var/lib/bramble/aside-1");
}

#[test]
fn each_obstacle_to_a_connection_goes_away_as_advised() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards.sh(0, &format!("{ADD_VOLUME}; {MIGRATE}; systemctl stop bramble"));
    boards.sh(0, printed(&boards.refuses(0, CONNECT, "does not answer"), "sudo systemctl start"));
    retry("the member", || boards.attempt(0, CONNECT));

    boards.sh(0, &format!("{INSTALL}; mv {TOKEN} own-copy; echo wrong >/var/lib/bramble/fixtures/k3s-token"));
    boards.sh(0, "rm -f /var/lib/bramble/fixtures/k3s-earlier-tokens.json");
    boards.refuses(0, CONNECT, "no token on this board");
    boards.sh(0, &format!("cp own-copy {TOKEN}; {CONNECT}"));

    boards
        .sh(0, &format!("bramble init --service; {CONNECT}; cp /etc/bramble/ca.crt /etc/bramble/client.crt"));
    boards.refuses(0, CONNECT, "move that directory away");
    boards.sh(0, &format!("mv /etc/bramble /etc/bramble.old; {CONNECT}; systemctl restart k3s"));

    boards.serves_only_k3s(0);
    boards.sh(0, &format!("{HAS_VOLUME}; test -s {K3S}/server/db/before-migration-1/state.db"));
}
