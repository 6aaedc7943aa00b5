//! `du` and `top` on Bramble and on etcd, with TLS, and `du` on their snapshots.
use bramble_proto::etcdserverpb::request_op::Request;
use bramble_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use bramble_tests::daemon::Signal;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::{Kind, Setup};
use bramble_tests::{child, tools};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::background::{Folder, exit_code, printed};

const LARGE: &str = "/registry/configmaps/shop/large";
const BUSY: &str = "/registry/configmaps/lab/busy";
const SERVICE: &str = "/registry/services/specs/shop/web";
const NODE: &str = "/registry/minions/pi-1";
const ESCAPES: &str = "lamp/\x1b[2J\u{9b}2J\n";
/// Every value consists of this letter.
const SECRET: &str = "Z";

struct Store {
    etcd: Etcd,
    kind: Kind,
    runtime: Runtime,
}

/// Runs a test on each kind of server.
fn on_both(test: impl Fn(Store)) {
    let (Some(etcd), Some(_)) = (Setup::plain_etcd(), tools::etcdctl_newest()) else { return };
    for (kind, setup) in [(Kind::Bramble, Setup::bramble()), (Kind::Etcd, etcd)] {
        println!("{kind:?}");
        let setup = setup.arg("--bcrypt-cost=4").arg("--quota-backend-bytes=100000000");
        test(Store { etcd: Etcd::start_with(setup, 1), kind, runtime: Runtime::new().expect("a runtime") });
    }
}

impl Store {
    /// Writes keys with values of this length in one transaction.
    fn put(&self, keys: &[impl AsRef<str>], value_bytes: usize) {
        let put = |key: &str| PutRequest {
            key: key.to_owned().into(),
            value: SECRET.repeat(value_bytes).into(),
            ..PutRequest::default()
        };
        let success =
            keys.iter().map(|key| RequestOp { request: Some(Request::RequestPut(put(key.as_ref()))) });
        let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
        self.runtime.block_on(async { self.etcd.wire(0).await.kv().txn(txn).await.expect("written") });
    }

    /// Returns what a command has printed, or else its error.
    fn run(&self, line: &str) -> Result<String, String> {
        let mut command = self.etcd.bramblectl(&Vec::from_iter(line.split(' ')));
        let output = command.arg("--command-timeout=60s").output().expect("it runs");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        if !output.status.success() {
            return Err(text(output.stderr));
        }

        let printed = text(output.stdout);
        assert_is_harmless(&printed);
        Ok(printed)
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -w json")).expect(line)).expect("JSON")
    }
}

fn assert_is_harmless(printed: &str) {
    assert!(!printed.contains(&SECRET.repeat(3)), "a value is printed: {printed}");
    assert!(!printed.contains(|letter: char| letter.is_control() && letter != '\n'), "{printed:?}");
}

/// Returns the names in a table, with one of their numbers.
fn column(report: &Value, table: &str, number: &str) -> Value {
    report[table].as_array().expect(table).iter().map(|row| json!([row["name"], row[number]])).collect()
}

#[test]
fn du_names_what_fills_a_store_and_its_snapshot() {
    on_both(|store| {
        store.put(&["compacted/key"], 7000);
        store.put(&["compacted/key"], 1);
        store.etcd.ask(&["compaction", "3"]);
        store.etcd.ask(&["del", "compacted/key"]);
        store.put(&[LARGE], 50_000);
        store.put(&[SERVICE], 900);
        store.put(&[NODE], 500);
        store.put(&[ESCAPES, "lamp/hall/left"], 100);
        (0..4).for_each(|_| store.put(&[BUSY], 2000));

        let large = LARGE.len() + 50_000;
        let busy = BUSY.len() + 2000;
        let service = SERVICE.len() + 900;
        let node = NODE.len() + 500;
        let lamps = ESCAPES.len() + "lamp/hall/left".len() + 200;

        let folder = tempfile::tempdir().expect("a directory");
        let snapshot = folder.path().join("snapshot").display().to_string();
        store.etcd.ask(&["snapshot", "save", &snapshot]);

        for du in ["du".to_owned(), format!("du --from {snapshot}")] {
            let all = store.json(&du);
            let kinds = json!([["configmaps", large + busy], ["services/specs", service], ["minions", node]]);
            assert_eq!(column(&all, "kinds", "bytes"), kinds, "{du}");
            assert_eq!(column(&all, "namespaces", "keys"), json!([["shop", 2], ["lab", 1], ["", 1]]), "{du}");
            assert_eq!(column(&all, "prefixes", "bytes")[0], json!(["lamp/", lamps]), "{du}");
            assert_eq!(all["keys"][0], json!({ "name": LARGE, "bytes": large }), "{du}");

            if du == "du" && store.kind == Kind::Etcd {
                assert!(all["history_bytes_max"].as_u64() > Some(3 * busy as u64), "{all}");
            } else {
                assert_eq!(all["total"]["history_bytes"], 3 * busy + "compacted/key".len() + 1, "{du}");
                assert_eq!(column(&all, "namespaces", "history_bytes")[1], json!(["lab", 3 * busy]), "{du}");
            }

            let deeper = store.json(&format!("{du} lamp/"));
            assert_eq!(column(&deeper, "prefixes", "keys"), json!([["", 1], ["lamp/hall/", 1]]), "{du}");
            assert_eq!(
                store.json(&format!("{du} /registry/configmaps/lab/"))["total"]["bytes"],
                busy,
                "{du}"
            );
            assert!(store.run(&du).expect("text").contains(r#""lamp/\x1b[2J\xc2\x9b2J\n""#), "{du}");
        }

        assert!(store.run("du").expect("text").contains("% of the quota of 100.0 MB"));
        assert!(store.run("du --revision 3").expect_err("there is no backup").contains("--from"));
        let refusal = store.run(&format!("du {snapshot}")).expect_err("it is no prefix");
        let advised = refusal.split('`').nth(1).and_then(|command| command.strip_prefix("bramblectl "));
        assert!(store.run(advised.expect("a command")).expect("it works").contains(LARGE));
    });
}

#[test]
fn du_counts_each_key_once_when_large_values_follow_small_ones_under_another_root() {
    on_both(|store| {
        store.put(&["/cluster/a/namespaces/kube-system"], 10);
        for batch in 0..3 {
            store.put(&Vec::from_iter((0..100).map(|n| format!("/cluster/a/pods/web/{batch}-{n}"))), 10);
        }
        (0..18).for_each(|n| store.put(&[format!("/cluster/a/secrets/vault/{n}")], 1 << 20));

        let kinds = column(&store.json("du"), "kinds", "keys");
        assert_eq!(kinds, json!([["secrets", 18], ["pods", 300], ["namespaces", 1]]));
    });
}

#[test]
fn top_names_the_key_that_is_rewritten() {
    on_both(|store| {
        store.put(&[LARGE], 50_000);
        let folder = Folder::new();
        let mut top = folder.start("top", store.etcd.bramblectl(&["top", "--for=5s", "-w", "json"]));
        let mut endless = folder.start("endless", store.etcd.bramblectl(&["top"]));
        printed(&mut endless, "Watching for", 1);

        while top.exit_status().is_none() {
            (0..3).for_each(|_| store.put(&[BUSY], 2000));
            store.put(&[NODE, ESCAPES], 10);
            std::thread::sleep(std::time::Duration::from_millis(100));
        }

        let report: Value = serde_json::from_str(&top.log()).expect("JSON");
        let busy = &report["keys"][0];
        let number = |name: &str| busy[name].as_f64().expect(name);
        assert_eq!([&report["kinds"][0]["name"], &report["namespaces"][0]["name"]], ["configmaps", "lab"]);
        assert_eq!(busy["name"], BUSY);
        assert_eq!(
            (number("bytes_per_second") / number("writes_per_second")).round() as usize,
            BUSY.len() + 2000
        );
        if store.kind == Kind::Bramble {
            assert!((0.5..1.0).contains(&number("card_share")), "{busy}");
            assert!(number("card_bytes_per_day") > number("bytes_per_second") * 86_400.0, "{busy}");
        } else {
            assert_eq!(busy["card_share"], Value::Null);
        }

        endless.signal(Signal::INT);
        assert_eq!(exit_code(&mut endless), Some(0), "{}", endless.log());
        assert!(endless.log().contains(BUSY) && !endless.log().contains(LARGE), "{}", endless.log());
        assert_is_harmless(&endless.log());
        assert_is_harmless(&top.log());
    });
}

#[test]
fn top_does_not_report_a_dead_cluster_as_idle() {
    let server = Setup::bramble().start();
    let mut command = child::command(tools::bramblectl());
    command.args(["top", "--endpoints", &server.url]);
    let folder = Folder::new();
    let mut top = folder.start("top", command);
    printed(&mut top, "Watching for", 1);

    drop(server);
    top.signal(Signal::INT);
    assert_eq!(exit_code(&mut top), Some(1), "{}", top.log());
    assert!(top.log().contains("no longer answers"), "{}", top.log());
}

#[test]
fn a_user_sees_only_what_its_roles_may_read() {
    on_both(|mut store| {
        store.put(&[LARGE, BUSY, SERVICE, NODE, "lamp/hall"], 100);
        store.put(&[LARGE, BUSY], 100);
        for line in [
            "role add reader",
            "role grant-permission reader --prefix read /registry/configmaps/lab/",
            "role grant-permission reader read /registry/configmaps/lab/busy",
            "role grant-permission reader readwrite /registry/minions/pi-1",
            "role grant-permission reader --prefix write lamp/",
            "user add ann:secret",
            "user grant-role ann reader",
        ] {
            store.etcd.ask(&Vec::from_iter(line.split(' ')));
        }
        store.etcd.enable_users();

        let report = store.json("du --user=ann:secret");
        assert_eq!(
            column(&report, "keys", "bytes"),
            json!([[BUSY, BUSY.len() + 100], [NODE, NODE.len() + 100]])
        );
        assert_eq!([&report["restricted"], &report["total"]["keys"]], [&json!(true), &json!(2)]);
        assert_eq!(column(&report, "namespaces", "keys"), json!([["lab", 1], ["", 1]]));
        for command in ["du", "top"] {
            let refusal =
                store.run(&format!("{command} lamp/ --user=ann:secret")).expect_err("it may only write");
            assert!(refusal.contains("name a prefix that this user may read"), "{refusal}");
        }

        let folder = Folder::new();
        let mut top = folder.start("top", store.etcd.bramblectl(&["top", "--for=3s", "--user=ann:secret"]));
        while top.exit_status().is_none() {
            for key in [LARGE, NODE] {
                store.etcd.ask(&["put", key, "new"]);
            }
        }
        assert!(top.log().contains(NODE) && !top.log().contains("shop"), "{}", top.log());
    });
}
