//! A machine that was told to join a cluster joins, waits or refuses. It never serves a store of its own.
use std::fs;

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::wait::{retry, until};

const DATA: &str = "--data-dir=data";

/// Returns machines of which the first has run `init`.
fn founded(count: usize) -> Option<Cluster> {
    let mut machines = Cluster::machines(count)?;
    machines.environment = vec!["ETCD_DATA_DIR=data".into()];
    machines.found("init");
    Some(machines)
}

fn refuses(machines: &mut Cluster, at: usize, line: &str, why: &str) {
    machines.start_typed(at, line);
    until(why, || machines.members[at].has_ended());
    assert!(machines.log(at).contains(why), "{}", machines.log(at));
}

fn waits(machines: &mut Cluster, at: usize, line: &str, why: &str) {
    machines.start_typed(at, line);
    until(why, || machines.log(at).contains(why));
    assert!(machines.ctl(at, "put alone yes").is_err());
}

/// Copies the first machine's directory while its member is stopped.
fn clone_first(machines: &mut Cluster, to: usize) {
    machines.kill(0);
    let copied =
        child::command("cp").arg("-a").arg(machines.home(0).join("data")).arg(machines.home(to)).status();
    assert!(copied.expect("cp runs").success());
    machines.start_typed(0, "");
    machines.serves(&[0]);
}

#[test]
fn a_failed_join_is_repeated_or_withdrawn() {
    let Some(mut machines) = founded(3) else { return };
    let join = machines.invitation(0);
    machines.kill(0);
    machines.start_typed(0, "");
    machines.serves(&[0]);

    for at in [1, 2] {
        refuses(&mut machines, at, &join, "cannot join the cluster");
        refuses(&mut machines, at, "", "the join has not finished");
    }
    refuses(&mut machines, 1, "init", "the join has not finished");
    machines.invite(0, 1);

    machines.start_typed(2, "init --force-new-cluster");
    retry("a cluster of its own", || machines.ctl(2, "put k before"));
    machines.start_typed(2, "");
    machines.serves(&[2]);
}

#[test]
fn a_clone_joins_its_original_as_a_new_member() {
    let Some(mut machines) = founded(3) else { return };
    clone_first(&mut machines, 1);
    machines.invite(0, 1);

    // This clone has peers on record, and is invited by another member than its original.
    clone_first(&mut machines, 2);
    machines.invite(1, 2);

    machines.ctl(2, "put owner third").expect("written");
    assert_eq!(machines.ctl(0, "get owner --print-value-only"), Ok("third\n".to_owned()));
    retry("three names", || {
        let list = machines.ctl(0, "member list")?;
        if ["b0", "b1", "b2"].iter().all(|name| list.contains(&format!(", {name},"))) {
            Ok(())
        } else {
            Err(list)
        }
    });

    let key = |at: usize| fs::read(machines.home(at).join("data/fixtures/pki/server.pem")).expect("a key");
    for at in [1, 2] {
        assert!(machines.home(at).join("data/aside-1/IDENTITY").exists());
        assert_ne!(key(at), key(0));
    }
}

#[test]
fn a_clone_whose_join_fails_does_not_serve_its_copy() {
    let Some(mut machines) = founded(2) else { return };
    let forgotten = machines.invitation(0);
    clone_first(&mut machines, 1);

    refuses(&mut machines, 1, &forgotten, "was told to join");
    waits(&mut machines, 1, "", "was told to join");
    machines.invite(0, 1);
}

#[test]
fn an_added_machine_does_not_serve_its_old_store() {
    let Some(mut machines) = Cluster::machines(3) else { return };
    machines.found_with_peer_url("http", DATA);
    machines.invite(0, 1);
    machines.start_typed(2, DATA);
    retry("its own store", || machines.ctl(2, "put own write"));

    let url = |at: usize| format!("http://{}:2380", machines.networks().host(at));
    let flags = format!(
        "{DATA} --name=b2 --listen-peer-urls={2} --initial-advertise-peer-urls={2} \
         --initial-cluster=b0={0},b1={1},b2={2} --initial-cluster-state=existing",
        url(0),
        url(1),
        url(2)
    );
    retry("member add", || machines.ctl(0, &format!("member add b2 --peer-urls={}", url(2))));

    // The write is only in the log.
    waits(&mut machines, 2, &flags, "has 1 key at revision 2, last written on");
    waits(&mut machines, 2, DATA, "was told to join");

    machines.ctl(2, "keep --data-dir data").expect("kept");
    retry("its own store", || machines.ctl(2, "put own write"));

    let set_aside = format!("set-aside --data-dir {}", machines.home(2).join("data").display());
    waits(&mut machines, 2, &flags, &format!("bramblectl {set_aside}"));
    machines.ctl(2, &set_aside).expect("set aside");
    machines.serves(&[2]);
}

#[test]
fn a_join_through_a_tunnel_names_the_unreachable_address() {
    let Some(mut machines) = Cluster::machines(2) else { return };
    machines.networks().configure(0, "link add site type bridge");
    machines.networks().configure(0, "addr add 10.11.0.5/24 dev site");
    machines.networks().configure(0, "link set site up");
    machines.found("init --initial-advertise-peer-urls=https://10.11.0.5:2380");

    let tunnel = machines.networks().host(0).to_string();
    let join = machines.invitation(0).replace("10.11.0.5", &tunnel);
    let flag = format!("--initial-advertise-peer-urls=https://{tunnel}:2380");
    refuses(&mut machines, 1, &join, &flag);
    assert!(machines.log(1).contains("b0 at https://10.11.0.5:2380"), "{}", machines.log(1));

    machines.start_typed(0, &format!("init {flag}"));
    machines.serves(&[0]);
    machines.invite(0, 1);
}
