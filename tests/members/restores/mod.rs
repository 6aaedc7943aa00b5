//! A restore ends where the server reads: the owner runs the command that `backup setup` has said to keep, and what that prints.
mod site;

use bramble_tests::wait::retry;

use crate::k3s::printed;
use site::{BACKUPS, BRAMBLE_IMAGE, ETCD_IMAGE, RECIPIENT, Site};

const KEY: &str = "/var/lib/key";
const RUN_TIMER: &str = "systemctl start bramble-etcd-backup";
const LOSE_UNIT: &str = "systemctl stop etcd; rm -r /var/lib/etcd/default";
/// The kubelet starts the pod again, on an empty directory.
const LOSE_POD: &str =
    "systemctl stop kubelet; kill -9 $(cat /run/pod.pid); flock -w 60 /var/lib/etcd/LOCK rm -r /var/lib/etcd
    systemctl start kubelet; until [ -d /var/lib/etcd ]; do sleep 0.2; done; bramblectl get lamp --dial-timeout=5s || true";

struct ServerRow {
    name: &'static str,
    machines: usize,
    start: fn(&Site),
    /// What happens after the backup, each line on all machines. If nothing does, the owner rolls back.
    mishap: &'static str,
    /// The machine on which the owner begins.
    first: usize,
}

const SERVERS: [ServerRow; 11] = [
    ServerRow {
        name: "Bramble's pod",
        machines: 1,
        start: |site| site.start_pods(BRAMBLE_IMAGE, "/var/lib/etcd"),
        mishap: LOSE_POD,
        first: 0,
    },
    ServerRow {
        name: "Bramble's pod on another disk",
        machines: 1,
        start: |site| site.start_pods(BRAMBLE_IMAGE, "/var/lib/ssd/etcd"),
        mishap: "",
        first: 0,
    },
    ServerRow {
        name: "three pods of Bramble",
        machines: 3,
        start: |site| site.start_pods(BRAMBLE_IMAGE, "/var/lib/etcd"),
        mishap: LOSE_POD,
        first: 2,
    },
    ServerRow {
        name: "three pods of Bramble that have their data",
        machines: 3,
        start: |site| site.start_pods(BRAMBLE_IMAGE, "/var/lib/etcd"),
        mishap: "",
        first: 1,
    },
    ServerRow {
        name: "etcd's pod on another disk",
        machines: 1,
        start: |site| site.start_pods(ETCD_IMAGE, "/var/lib/ssd/etcd"),
        mishap: "",
        first: 0,
    },
    ServerRow {
        name: "Debian's etcd",
        machines: 1,
        start: |site| site.start_unit(""),
        mishap: LOSE_UNIT,
        first: 0,
    },
    ServerRow {
        name: "Debian's etcd with a config file, which overrides its unit",
        machines: 1,
        start: |site| {
            site.start_unit(
                r"printf 'data-dir: /var/lib/etcd/my data\nwal-dir: /var/lib/etcd/log\n' >/etc/etcd.yml
                echo DAEMON_ARGS=--config-file=/etc/etcd.yml >/etc/default/etcd",
            );
        },
        mishap: "",
        first: 0,
    },
    ServerRow {
        name: "Bramble in Debian's unit",
        machines: 1,
        start: |site| {
            site.start_unit("sed -i s,/usr/bin/etcd,/usr/bin/bramble, /etc/systemd/system/etcd.service")
        },
        mishap: LOSE_UNIT,
        first: 0,
    },
    ServerRow {
        name: "k3s, on the first server",
        machines: 2,
        start: |site| site.start_rancher("k3s", ""),
        mishap: "",
        first: 0,
    },
    ServerRow {
        name: "k3s with --data-dir, on a server that has joined",
        machines: 2,
        start: |site| site.start_rancher("k3s", "--data-dir /var/lib/ssd/k3s"),
        mishap: "",
        first: 1,
    },
    ServerRow {
        name: "RKE2, on a server that has joined",
        machines: 2,
        start: |site| site.start_rancher("rke2", ""),
        mishap: "",
        first: 1,
    },
];

/// Returns the indented commands of a message, as a script that ends at the first that fails.
fn commands(text: &str) -> String {
    let lines = text.lines().filter(|line| line.starts_with("  sudo "));
    lines.map(|line| format!("{{ {line}; }} || exit\n")).collect()
}

fn kept_command(report: &str) -> String {
    let start = if report.contains("bramblectl export") {
        "bramblectl export"
    } else {
        "bramblectl snapshot restore"
    };
    printed(report, start).replace("KEY_FILE", KEY)
}

/// Runs the numbered steps of an export on `first`, each on the machines that it names.
fn follow_export(site: &Site, first: usize, steps: &str) {
    let mut machines = Vec::new();
    for line in steps.lines() {
        if line.starts_with("2. On the server") {
            assert!(line.contains(&format!("at 10.77.0.{},", first + 1)), "{steps}");
            machines = vec![first];
        } else if line.starts_with("3. On each other server") {
            machines = site.machines().filter(|at| *at != first).collect();
        } else if line.starts_with(char::is_numeric) {
            machines = site.machines().collect();
        } else if line.starts_with("  sudo ") {
            for at in &machines {
                site.boards.sh(*at, line);
            }
        }
    }
}

/// Restores each machine. If the command says to stop the server first, does that. The owner confirms that the stopped
/// members have no newer data.
fn follow_restore(site: &Site, first: usize, kept: &str) {
    let kept = &format!("{kept} --yes");
    for at in site.machines().cycle().skip(first).take(site.machines().len()) {
        let steps = site.boards.attempt(at, kept).unwrap_or_else(|refusal| {
            assert!(refusal.contains("has been started"), "{refusal}");
            site.on_all(&commands(&refusal));
            let flag =
                refusal.split_once("repeat this command with ").and_then(|(_, rest)| rest.split(':').next());
            site.boards.sh(at, &format!("{kept} {}", flag.unwrap_or_default()))
        });
        site.boards.sh(at, &commands(&steps));
    }
}

fn restore(site: &Site, first: usize, kept: &str) {
    if kept.contains("export") {
        follow_export(site, first, &site.boards.sh(first, kept));
    } else {
        follow_restore(site, first, kept);
    }
}

#[test]
fn every_server_serves_what_the_kept_command_restores() {
    let mut failed = Vec::new();
    for row in SERVERS {
        let Some(site) = Site::new(row.machines) else { return };
        let run = || {
            (row.start)(&site);
            site.put(0, "lamp", "saved");
            let kept = kept_command(&site.set_up_backups(BACKUPS));

            site.put(0, "lamp", "lost");
            row.mishap.lines().for_each(|step| site.on_all(step));
            restore(&site, row.first, &kept);
            site.serves("saved");

            // The machines are one cluster.
            site.put(row.first, "lamp", "new");
            site.serves("new");
        };

        println!("{}", row.name);
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err() {
            failed.push(row.name);
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn a_restore_without_a_directory_is_for_the_pod_each_time() {
    let Some(site) = Site::new(1) else { return };
    site.start_pods(BRAMBLE_IMAGE, "/var/lib/etcd");
    site.set_up_backups(BACKUPS);
    // Version 0.1.6 has printed this one.
    let kept = format!("bramblectl snapshot restore {BACKUPS} --identity {KEY}");

    let without_restart = LOSE_POD.lines().next().expect("a line");
    for (month, mishap) in [("march", LOSE_POD), ("april", without_restart)] {
        site.put(0, "lamp", month);
        site.boards.sh(0, RUN_TIMER);
        site.on_all(mishap);
        restore(&site, 0, &kept);
        site.serves(month);
    }

    site.boards.sh(0, "systemctl stop kubelet; sed -i s/bramble//g /etc/kubernetes/manifests/etcd.yaml");
    site.boards.refuses(0, &kept, "bramblectl export");
    site.boards.sh(0, "test ! -e /var/lib/bramble; test ! -e default.etcd");
}

#[test]
fn no_path_is_suggested_for_a_server_that_is_unknown() {
    let Some(site) = Site::new(1) else { return };
    site.start_unit("echo ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380 >/etc/default/etcd");
    let kept = kept_command(&site.set_up_backups(BACKUPS));
    assert!(site.boards.sh(0, &kept).contains("--data-dir /var/lib/etcd/default\n"));

    let unit = "/etc/systemd/system/etcd.service";
    for change in [
        "echo ETCD_NAME=stranger >/etc/default/etcd".to_owned(),
        "echo ETCD_CONFIG_FILE=/missing >/etc/default/etcd".to_owned(),
        format!(": >/etc/default/etcd; sed -i 's,/usr/bin/etcd,/usr/bin/docker run etcd,' {unit}"),
        format!("rm {unit}"),
    ] {
        let steps = site.boards.sh(0, &format!("{change}; {kept}"));
        assert!(steps.contains("--data-dir DIR\n") && !steps.contains("/var/lib/etcd"), "{change}: {steps}");
    }
}

#[test]
fn each_message_on_a_bad_backup_leads_to_the_last_good_one() {
    let lose_unit = format!("{LOSE_UNIT}; systemctl start etcd");
    let emptied = "bramblectl del --prefix ''";

    for (is_pod, mishap) in [(false, lose_unit.as_str()), (true, LOSE_POD), (false, emptied)] {
        let Some(site) = Site::new(1) else { return };
        if is_pod {
            site.start_pods(BRAMBLE_IMAGE, "/var/lib/etcd");
        } else {
            site.start_unit("");
        }
        (0..5).for_each(|_| site.put(0, "lamp", "saved"));
        let kept = kept_command(&site.set_up_backups(BACKUPS));

        site.on_all(mishap);
        if mishap != emptied {
            site.put(0, "lamp", "blank");
        }
        let url = format!("file://{BACKUPS}");
        let output = |line: &str| site.boards.attempt(0, line).unwrap_or_else(|text| text);

        let mut messages = vec![
            output(&format!("{RUN_TIMER} || true; bramblectl status")),
            output(&format!("bramblectl snapshot save {url}")),
            output("bramblectl snapshot list"),
            output(&format!("bramblectl backup check --identity {KEY}")),
            output(&format!("bramblectl keys {url} --identity {KEY}")),
        ];
        // After a loss, this names the directory of the blank store.
        let report = site.set_up_backups("");
        let newest = printed(&report, "the URL: ").replace("the URL: ", "");
        for command in ["backup check", "export --format etcd --to a.db", "snapshot restore --data-dir a"] {
            messages.push(output(&format!("bramblectl {command} {newest} --identity {KEY}")));
        }
        messages.push(report);

        let good = |message: &String| {
            let (_, advice) = message.split_once("To get that data back, restore ").expect(message);
            advice.split(" instead").next().expect("a first part").to_owned()
        };
        assert!(messages.iter().all(|message| good(message) == good(&messages[0])), "{messages:#?}");

        restore(&site, 0, &kept.replace(&url, &good(&messages[0])));
        site.serves("saved");
        let saved = output(&format!("sleep 1; bramblectl snapshot save {url}"));
        assert!(saved.contains("saved, ") && !saved.contains("To get that data back"), "{saved}");
    }
}

#[test]
fn the_timer_is_retired_when_the_service_has_replaced_its_etcd() {
    let elsewhere =
        "ETCD_LISTEN_CLIENT_URLS=http://10.77.0.1:22379\nETCD_ADVERTISE_CLIENT_URLS=http://10.77.0.1:22379";
    let timer_is_on = "systemctl is-enabled bramble-etcd-backup.timer";

    for settings in ["", elsewhere] {
        let Some(site) = Site::new(1) else { return };
        let boards = &site.boards;
        site.start_unit("");
        site.put(0, "lamp", "on");
        site.set_up_backups("/var/lib/backups");
        boards.sh(0, "bramblectl import http://127.0.0.1:2379 --data-dir /var/lib/bramble");

        // An etcd that still runs keeps its backups.
        if !settings.is_empty() {
            boards.sh(
                0,
                &format!("echo '{settings}' >/etc/default/bramble; systemctl start --no-block bramble"),
            );
            let service = "bramblectl --endpoints=10.77.0.1:22379";
            retry("the service", || boards.attempt(0, &format!("{service} get lamp")));
            boards.sh(
                0,
                &format!("{service} backup setup /var/lib/own --yes --encrypt-to {RECIPIENT}; {timer_is_on}"),
            );
        }

        boards.sh(0, "systemctl disable --now etcd; systemctl enable --now bramble");
        let faulty = boards.sh(0, &format!("{RUN_TIMER} || true; bramblectl status || true"));
        assert!(faulty.contains("fault: The last backup"), "{faulty}");

        let (_, advice) = faulty.split_once("has replaced that etcd").expect(&faulty);
        let report =
            boards.sh(0, &format!("{} --encrypt-to {RECIPIENT}", printed(advice, "bramblectl backup")));
        assert!(report.contains("was turned off"), "{report}");
        boards.attempt(0, timer_is_on).expect_err("it is off");

        let status = boards.sh(0, "bramblectl status");
        let of_service = |line: &str| line.starts_with("Backups: ") && line.contains(" in file:///var/lib/");
        assert!(!status.contains("fault:") && status.lines().any(of_service), "{status}");
    }
}
