//! Makes one slip among deliberate changes, under a real API server and controller manager, and runs the listed `undo`.
//! The cluster must then be as if only the deliberate changes had been made. The seed chooses the slip and those changes.
mod chain;
mod edits;
mod shop;

use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use serde_json::{Value, json};

use crate::terminal::Terminal;
use shop::{Objects, Shop};

const SLIPS: [Slip; 10] = [
    Slip::new("kubectl delete namespace NAME --wait=false").ends_without("/api/v1/namespaces/NAME"),
    Slip::new("kubectl delete pvc data -n NAME --wait=false").with_policy("Delete"),
    Slip::new("helm template NAME chart --set mode=bad | kubectl apply -f -"),
    Slip::new("kubectl delete crd routes.NAME.example.com"),
    Slip::new("helm uninstall NAME").ends_without("/api/v1/namespaces/NAME"),
    Slip::new("kubectl delete all --all -n NAME --wait=false"),
    Slip::new("kubectl delete node NAME"),
    Slip::new(
        "kubectl create secret generic db -n NAME --from-literal=password=bad --dry-run=client -o json | kubectl replace -f -",
    ),
    Slip::new(
        r#"kubectl patch routes.NAME.example.com a -n NAME --type merge -p '{"spec": {"open": false}}'"#,
    ),
    // No kubelet stops the Pods, so these hold the namespace.
    Slip::new("kubectl delete namespace NAME --wait=false; until kubectl get pods -n NAME | grep Terminating; do sleep 1; done")
        .with_policy("Delete"),
];

/// Each is made once, before or after the slip. Their objects are created before either.
const DELIBERATE: [Deliberate; 4] = [
    Deliberate {
        given: "kubectl create clusterrolebinding colleague-NAME --clusterrole=cluster-admin --user=somebody",
        change: "kubectl delete clusterrolebinding colleague-NAME",
        object: "ClusterRoleBinding//colleague-NAME",
    },
    Deliberate {
        given: "kubectl create secret generic token-NAME",
        change: "kubectl delete secret token-NAME",
        object: "Secret/default/token-NAME",
    },
    Deliberate {
        given: "kubectl create configmap notes-NAME",
        change: "kubectl label configmap notes-NAME read=yes",
        object: "ConfigMap/default/notes-NAME",
    },
    Deliberate {
        given: "true",
        change: "kubectl create configmap new-NAME",
        object: "ConfigMap/default/new-NAME",
    },
];

struct Slip {
    command: &'static str,
    /// The path of the object whose deletion the owner has seen finish.
    gone: Option<&'static str>,
    reclaim_policy: &'static str,
}

impl Slip {
    const fn new(command: &'static str) -> Slip {
        Slip { command, gone: None, reclaim_policy: "Retain" }
    }

    const fn ends_without(self, path: &'static str) -> Slip {
        Slip { gone: Some(path), ..self }
    }

    const fn with_policy(self, reclaim_policy: &'static str) -> Slip {
        Slip { reclaim_policy, ..self }
    }
}

struct Deliberate {
    given: &'static str,
    change: &'static str,
    object: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HistoryIn {
    Bramble,
    /// The API server compacts every few seconds, and the undo waits for that.
    Backups,
    Etcd,
}

#[test]
fn a_few_slips_are_undone_without_a_backup() {
    undo_slips(HistoryIn::Bramble, 3);
}

#[test]
fn every_slip_is_undone_without_a_backup() {
    undo_slips(HistoryIn::Bramble, SLIPS.len() as u64);
}

#[test]
fn every_slip_is_undone_from_the_backups() {
    undo_slips(HistoryIn::Backups, SLIPS.len() as u64);
}

#[test]
fn every_slip_is_undone_on_etcd() {
    undo_slips(HistoryIn::Etcd, SLIPS.len() as u64);
}

fn undo_slips(history: HistoryIn, seeds: u64) {
    let (Some(programs), Some(_), Some(terminal)) = (tools::helm_programs(), tools::curl(), Terminal::new())
    else {
        return;
    };
    let setup = match history {
        HistoryIn::Bramble => Setup::bramble(),
        HistoryIn::Backups => Setup::bramble()
            .arg("--backup-changes-every=1s")
            .arg(format!("--backup-to=file://{}/backups", terminal.dir().display())),
        HistoryIn::Etcd => {
            let Some(setup) = Setup::plain_etcd() else { return };
            setup
        }
    };
    let server = setup.start();
    let flags = if history == HistoryIn::Backups { "" } else { "--etcd-compaction-interval=1h" };
    let mut shop = Shop::start(&programs, terminal, &server.url, flags);

    let first = Rng::first_seed();
    for seed in first..first + Rng::number("BRAMBLE_SLIPS").unwrap_or(seeds) {
        let slip = &SLIPS[(seed + SLIPS.len() as u64 - 1) as usize % SLIPS.len()];
        println!("BRAMBLE_SEED={seed} BRAMBLE_SLIPS=1: {}", slip.command);
        shop.install(&format!("shop{seed}"), slip.reclaim_policy);
        undo_slip(&mut shop, slip, history, &mut Rng::from_seed(seed));
    }
}

fn undo_slip(shop: &mut Shop, slip: &Slip, history: HistoryIn, rng: &mut Rng) {
    let (earlier, later): (Vec<&Deliberate>, Vec<&Deliberate>) =
        DELIBERATE.iter().partition(|_| rng.one_in(2));
    for deliberate in &DELIBERATE {
        shop.run(deliberate.given);
    }

    // Only a pause tells this deletion from the slip. etcd has no times, but a Lease is renewed every two seconds.
    shop.run("kubectl create secret generic old -n NAME; kubectl delete secret old -n NAME");
    sleep(Duration::from_secs(if history == HistoryIn::Etcd { 12 } else { 2 }));
    for deliberate in earlier {
        shop.run(deliberate.change);
    }
    let mut expected = shop.objects();

    let before = revision(shop);
    let began = Instant::now();
    shop.run(slip.command);
    let may_have_paused = began.elapsed() > Duration::from_secs(1);
    let after = revision(shop);

    for deliberate in &later {
        shop.run(deliberate.change);
    }
    let status = r#"--type merge -p '{"status": {"seen": 1}}' --field-manager operator"#;
    shop.run(&format!("kubectl patch routes.NAME.example.com a -n NAME {status} || true"));
    if let Some(path) = slip.gone {
        shop.until_gone(path);
    }

    let slipped = shop.objects();
    for name in later.iter().map(|deliberate| deliberate.object.replace("NAME", &shop.name)) {
        expected.remove(&name);
        expected.extend(slipped.get(&name).map(|object| (name, object.clone())));
    }
    if history == HistoryIn::Backups {
        let last = revision(shop);
        shop.run(&format!("until ! bramblectl get a --rev {last}; do sleep 1; done"));
        shop.run(&format!("until bramblectl keys $URL --revision {last}; do sleep 1; done"));
    }

    let commands = listed_commands(shop, history, before + 1..=after);
    assert!(commands.len() == 1 || may_have_paused && !commands.is_empty(), "{commands:?}");
    for command in commands.iter().rev() {
        println!("{}", shop.run_beside_kubelet(&format!("{command} --yes 2>&1")));
    }
    check_addresses(shop, &expected);
    check_objects(&shop.objects(), &expected, &slipped);
    for command in commands {
        assert!(shop.run(&command).contains("nothing to write"), "a second undo writes");
    }

    shop.until_serving("web:good");
    shop.run("kubectl set image deployment/web web=web:next -n NAME");
    shop.until_serving("web:next");
    shop.run("kubectl wait pvc/data -n NAME --for jsonpath={.status.phase}=Bound --timeout 5m");
    shop.run("kubectl wait pv/NAME --for jsonpath={.status.phase}=Bound --timeout 5m");
}

fn revision(shop: &Shop) -> i64 {
    let answer: Value = serde_json::from_str(&shop.run("bramblectl get none -w json")).expect("JSON");
    answer["header"]["revision"].as_i64().expect("a revision")
}

/// Returns the commands of the actions that begin within these revisions, newest first.
fn listed_commands(shop: &Shop, history: HistoryIn, revisions: std::ops::RangeInclusive<i64>) -> Vec<String> {
    let list = if history == HistoryIn::Backups { "bramblectl undo --from $URL" } else { "bramblectl undo" };
    let table = shop.run(list);
    println!("{table}");
    assert!(table.lines().count() < 24 && !table.contains("made-up"), "{table}");

    let listed: Value = serde_json::from_str(&shop.run(&format!("{list} -o json"))).expect("JSON");
    let mut commands = Vec::new();
    for action in listed["actions"].as_array().expect("a list") {
        let id = action["action"].as_str().expect("text");
        if id
            .split(['-', '.'])
            .next()
            .and_then(|first| first.parse().ok())
            .is_some_and(|first| revisions.contains(&first))
        {
            assert!(table.contains(&format!("\n{id} ")), "{id} is not in the table");
            commands.push(action["command"].as_str().expect("text").to_owned());
        }
    }
    commands
}

fn check_addresses(shop: &Shop, expected: &Objects) {
    let spec = &expected[&format!("Service/{}/web", shop.name)]["spec"];
    let port =
        json!({ "type": "NodePort", "ports": [{ "port": 80, "nodePort": spec["ports"][0]["nodePort"] }] });
    assert!(!shop.gives_out(&port), "the node port is given out again");
    assert!(
        !shop.gives_out(&json!({ "clusterIP": spec["clusterIP"], "ports": [{ "port": 80 }] })),
        "the address is"
    );
}

fn check_objects(actual: &Objects, expected: &Objects, slipped: &Objects) {
    assert_eq!(Vec::from_iter(actual.keys()), Vec::from_iter(expected.keys()));
    for (name, object) in actual {
        assert_eq!(without_reports(object), without_reports(&expected[name]), "{name}");
        let generation_of = |object: &Value| object["metadata"]["generation"].as_u64();
        assert!(
            generation_of(object) >= slipped.get(name).and_then(generation_of),
            "the generation of {name} has fallen"
        );
    }
}

/// Removes what the API server and controllers note in an object.
fn without_reports(object: &Value) -> Value {
    let mut object = object.clone();
    let paths = [
        "/status",
        "/metadata/resourceVersion",
        "/metadata/generation",
        "/metadata/annotations/deployment.kubernetes.io~1revision",
        "/spec/claimRef/resourceVersion",
    ];

    for path in paths {
        let (parent, field) = path.rsplit_once('/').expect("a path");
        if let Some(fields) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
            fields.remove(&field.replace("~1", "/"));
        }
    }
    object
}
