//! A member that cannot serve costs a client with all endpoints nothing, and still says why.
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::wait::retry;
use bramble_tests::wire::Wire;
use bramble_tests::{http_get, tools};

const SICK: usize = 2;
const MIB: u64 = 1 << 20;

/// Three members, each on a file system of its own.
struct Ward {
    cluster: Cluster,
    disks: [SmallDisk; 3],
}

impl Ward {
    fn start() -> Option<Ward> {
        if !tools::require_namespaces() {
            return None;
        }

        let disks = [(); 3].map(|()| SmallDisk::mount(600 * MIB));
        let dirs = disks.each_ref().map(|disk| disk.path().join("data"));
        let setup = Setup::bramble().arg("--profile=pi").arg("--election-timeout=3000");
        Some(Ward { cluster: Cluster::start_in(&setup, &dirs), disks })
    }

    fn ctl(&self, at: usize, words: &str) -> Result<String, String> {
        let mut command = child::command(tools::bramblectl());
        command.env("ETCD_DATA_DIR", self.cluster.dir(at)).current_dir(self.disks[0].path());
        command.args(["--endpoints", &self.cluster.all_endpoints()[at]]).args(words.split(' '));

        let output = command.output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    async fn put_large_values(&self, count: u64) {
        let mut kv = Wire::connect(&self.cluster.all_endpoints()[SICK]).await.kv();
        let mut rng = Rng::from_seed(1);
        for number in 0..count {
            let value = (0..MIB / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            kv.put(pb::PutRequest { key: format!("large/{number}").into(), value, ..Default::default() })
                .await
                .expect("written");
        }
        self.ctl(SICK, "defrag --cluster --command-timeout=60s").expect("flushed");
    }

    fn assert_returns_once_the_cluster_has_shrunk(&self) {
        self.ctl(0, "del large/ --prefix").expect("deleted");
        let put: serde_json::Value =
            serde_json::from_str(&self.ctl(0, "put k v -w json").expect("written")).expect("JSON");
        self.ctl(0, &format!("compaction {}", put["header"]["revision"])).expect("compacted");
        retry("the member serves again", || self.ctl(SICK, "put k v"));
    }

    fn assert_looks_stopped(&mut self, reason: &str) {
        retry(reason, || {
            let printed = self.ctl(SICK, "status").unwrap_or_else(|error| error);
            if printed.contains("does not serve") && printed.contains(reason) { Ok(()) } else { Err(printed) }
        });
        let probe = http_get::fetch(self.cluster.server(SICK).address(), "/health", Duration::from_secs(30));
        assert_eq!(probe.expect("an answer").status, 503);

        let Some(generator) = tools::traffic() else { return };
        let endpoints = self.cluster.all_endpoints().join(",");
        let output =
            child::command(generator).args(["-balanced", "-scenes=locks", "-endpoints", &endpoints]).output();
        let output = output.expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
}

#[test]
fn a_member_that_waits_at_its_start() {
    let Some(mut ward) = Ward::start() else { return };
    retry("a backup", || ward.ctl(0, "snapshot save backup"));
    ward.cluster.kill(SICK);
    retry("the others serve", || ward.ctl(0, "put k v"));

    ward.ctl(SICK, "snapshot restore backup").expect("restored");
    ward.cluster.restart(SICK);
    ward.assert_looks_stopped("only one of the two stores may serve");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_own_data_fills_its_disk() {
    let Some(mut ward) = Ward::start() else { return };
    ward.put_large_values(40).await;
    let mut watch = Wire::connect(&ward.cluster.all_endpoints()[SICK]).await.watch();
    let mut events = watch.watch(futures_util::stream::pending()).await.expect("a stream").into_inner();

    ward.disks[SICK].fill(60 * MIB);
    ward.assert_looks_stopped("is full");
    tokio::time::timeout(Duration::from_secs(60), events.message())
        .await
        .expect("the watch ends")
        .expect_err("an error");
    ward.assert_returns_once_the_cluster_has_shrunk();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_space_for_the_snapshot() {
    let Some(mut ward) = Ward::start() else { return };
    ward.put_large_values(100).await;
    ward.cluster.kill(SICK);
    ward.ctl(SICK, "set-aside").expect("set aside");

    ward.disks[SICK].fill(190 * MIB);
    ward.cluster.restart(SICK);
    ward.assert_looks_stopped("aside-1 (");
    assert!(!ward.cluster.dir(SICK).join("incoming.image").exists());
    ward.assert_returns_once_the_cluster_has_shrunk();
}
