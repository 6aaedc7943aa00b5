//! "Go back" in `kube-apiserver.md`, with a real etcd on each machine.
use bramble_tests::tools;
use bramble_tests::wait::retry;

use super::boards;
use super::transcript::blocks;

const LOOPBACK: &str = "http://127.0.0.1:2379";
const MEMBERS: &str = "b0=http://10.77.0.1:2380,b1=http://10.77.0.2:2380,b2=http://10.77.0.3:2380";

#[test]
fn three_members_go_back_to_etcd_with_or_without_its_old_directory() {
    let (Some(etcd), Some(etcdutl)) = (tools::etcd(), tools::etcdutl()) else { return };
    let Some(boards) = boards(3, 3) else { return };
    let Ok([save, restore, stop]) = <[String; 3]>::try_from(blocks("kube-apiserver.md", "Go back")) else {
        panic!("the page has three blocks")
    };
    let peer_url = |at: usize| format!("http://10.77.0.{}:2380", at + 1);

    // The first machine has had an etcd. The second has only its package, and the third only its programs.
    boards.sh(0, "install -d -o 1235 /var/lib/etcd; echo old >/var/lib/etcd/data; bramblectl put lamp on");
    boards.sh(1, "echo etcd:x:988:988::/var/lib/etcd:/bin/false >>/etc/passwd");
    let folder = boards.sh(0, &format!("{save}\npwd"));
    let snapshot = format!("{}/back.db", folder.lines().last().expect("a directory"));

    for (at, owner) in [1235, 988, 0].into_iter().enumerate() {
        boards.sh(
            at,
            &format!("ln -s {} /var/lib/bin/etcdutl; test -e back.db || cp {snapshot} .", etcdutl.display()),
        );
        boards.attempt(at, &restore).expect_err("the placeholders are not filled in");

        let filled = restore
            .replace("DATA_DIR", "/var/lib/etcd")
            .replace("NAME", &format!("b{at}"))
            .replace("PEER_URL", &peer_url(at))
            .replace("MEMBERS", MEMBERS);
        boards.sh(at, &filled);
        boards.sh(at, &format!("test $(stat -c %u /var/lib/etcd/member) = {owner}; bramblectl get lamp"));
    }
    boards.sh(0, "grep old /var/lib/etcd.before/data");

    let mut servers = Vec::new();
    for at in 0..3 {
        boards.sh(at, &stop);
        let url = peer_url(at);
        let flags = format!("--data-dir=/var/lib/etcd --name=b{at} --listen-peer-urls={url}");
        let peers = format!("--initial-advertise-peer-urls={url} --initial-cluster={MEMBERS}");
        let clients = format!("--listen-client-urls={LOOPBACK} --advertise-client-urls={LOOPBACK}");
        servers.push(boards.spawn(at, &etcd, &format!("{flags} {peers} {clients}")));
    }

    let ctl = format!("bramblectl --endpoints={LOOPBACK}");
    retry("a write to etcd", || boards.attempt(0, &format!("{ctl} put later written")));
    for at in 0..3 {
        let keys = retry("a read", || boards.attempt(at, &format!("{ctl} get --prefix l")));
        assert_eq!(keys, "lamp\non\nlater\nwritten\n");
    }
}
