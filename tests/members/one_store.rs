//! What operators see and do when machines hold different stores. `lives` combines these cases with failures.
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};

pub fn flags(machines: &Cluster, at: usize, founders: &[usize]) -> String {
    let url = |at: usize, port: u16| format!("http://{}:{port}", machines.networks().host(at));
    let initial: Vec<_> = founders.iter().map(|at| format!("b{at}={}", url(*at, 2380))).collect();
    format!(
        "--name=b{at} --data-dir=data --listen-peer-urls={0} --initial-advertise-peer-urls={0} \
         --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls={1} --initial-cluster={2}",
        url(at, 2380),
        url(at, 2379),
        initial.join(",")
    )
}

/// Returns a cluster and a backup of it, which lacks the key `newer`.
pub fn founded(count: usize) -> Option<Cluster> {
    let mut machines = Cluster::machines(count)?;
    let all = Vec::from_iter(0..count);
    for at in 0..count {
        machines.start_typed(at, &flags(&machines, at, &all));
    }
    retry("the first write", || machines.ctl(0, "put k before"));
    machines.serves(&all);

    machines.ctl(0, "snapshot save ../backup").expect("saved");
    machines.ctl(0, "put newer write").expect("written");
    Some(machines)
}

fn restore_alone(machines: &mut Cluster, at: usize) {
    machines.kill(at);
    machines.ctl(at, "snapshot restore ../backup --data-dir data").expect("restored");
    machines.start_typed(at, &flags(machines, at, &[at]));
}

fn prints(machines: &Cluster, at: usize, command: &str, phrases: &[&str]) {
    retry(&format!("{command} prints {phrases:?}"), || {
        let printed = machines.ctl_output(at, command);
        if phrases.iter().all(|phrase| printed.contains(phrase)) { Ok(()) } else { Err(printed) }
    });
}

pub fn waits(machines: &Cluster, at: usize, why: &str) {
    until(why, || machines.log(at).lines().any(|line| line.contains("waiting: ") && line.contains(why)));
}

#[test]
fn a_mistaken_restore_serves_only_if_the_operator_keeps_it() {
    let Some(mut machines) = founded(3) else { return };
    restore_alone(&mut machines, 2);
    prints(&machines, 0, "doctor", &["waits: the cluster from before", "--if-superseded", "bramblectl keep"]);
    prints(
        &machines,
        0,
        "doctor",
        &["in data, has 2 keys at revision", "The other store has 3 keys at revision"],
    );

    (0..3).for_each(|at| machines.kill(at));
    machines.ctl(2, "set-aside --data-dir data --if-superseded").expect("noted");
    machines.restart(2);
    waits(&machines, 2, "was found serving");
    assert!(!machines.home(2).join("data/aside-1").exists(), "no other cluster serves");

    machines.ctl(2, "keep --data-dir data").expect("kept");
    machines.serves(&[2]);
    machines.restart(0);
    prints(&machines, 2, "status", &["The former peer at", "--if-superseded"]);

    machines.ctl(0, "set-aside --data-dir data --if-superseded").expect("noted");
    machines.serves(&[0]);
    assert_eq!(machines.ctl(0, "get newer"), Ok(String::new()));
}

#[test]
fn a_leaderless_member_yields_to_a_restore_on_a_blank_card_only_after_keep() {
    let Some(mut machines) = founded(3) else { return };
    machines.kill(1);
    machines.kill(0);
    std::fs::remove_dir_all(machines.home(0).join("data")).expect("wiped");

    restore_alone(&mut machines, 0);
    waits(&machines, 0, "has newer data than the backup");
    let refusal = machines.ctl(0, "keep --data-dir data").expect_err("a script is refused");
    assert!(refusal.contains("has newer data than the backup"), "{refusal}");
    machines.ctl_on_terminal(0, "keep --data-dir data", "y").expect("kept");
    machines.serves(&[0]);
    waits(&machines, 2, "was found serving");
}

#[test]
fn a_store_that_yielded_under_the_last_release_keeps_waiting() {
    keeps_waiting_after_the_upgrade(tools::Release::LAST);
}

#[test]
fn a_store_that_yielded_under_earlier_releases_keeps_waiting() {
    keeps_waiting_after_the_upgrade(tools::Release::FIFTH);
    keeps_waiting_after_the_upgrade(tools::Release::SIXTH);
    keeps_waiting_after_the_upgrade(tools::Release::SEVENTH);
    keeps_waiting_after_the_upgrade(tools::Release::EIGHTH);
    keeps_waiting_after_the_upgrade(tools::Release::NINTH);
    keeps_waiting_after_the_upgrade(tools::Release::TENTH);
}

fn keeps_waiting_after_the_upgrade(release: tools::Release) {
    let Some(released) = release.server() else { return };
    let Some(mut machines) = founded(3) else { return };
    machines.set_setup(&Setup::bramble_at(&released));
    restore_alone(&mut machines, 2);
    until("it has yielded", || machines.home(2).join("data/YIELDED").exists());

    (0..3).for_each(|at| machines.kill(at));
    machines.set_setup(&Setup::bramble());
    machines.restart(2);
    waits(&machines, 2, "was found serving");
}

#[test]
fn a_drill_on_a_retired_board_does_not_stop_production() {
    let Some(mut machines) = founded(2) else { return };
    (0..2).for_each(|at| machines.kill(at));
    machines.ctl(0, "recover --data-dir data --single --yes").expect("recovered");
    machines.restart(0);
    machines.serves(&[0]);

    std::fs::remove_dir_all(machines.home(1).join("data")).expect("wiped");
    restore_alone(&mut machines, 1);
    machines.serves(&[1]);

    machines.restart(0);
    machines.serves(&[0]);
}

#[test]
fn a_forced_start_changes_nothing_while_its_cluster_serves() {
    let Some(mut machines) = founded(3) else { return };
    let usual = machines.members[0].line.clone();
    machines.start_typed(0, &format!("{usual} --force-new-cluster"));
    waits(&machines, 0, "restart this member without the flag");

    machines.start_typed(0, &usual);
    machines.serves(&[0, 1, 2]);
    prints(&machines, 0, "status", &["tolerates 1 failure"]);
}

/// The followers still wait for their leader when it asks them.
#[test]
fn a_forced_leader_does_not_take_slow_followers_for_stopped() {
    let Some(mut machines) = founded(3) else { return };
    for at in 0..3 {
        machines.start_typed(at, &format!("{} --election-timeout=5000", machines.members[at].line));
    }
    machines.serves(&[0, 1, 2]);
    let leads = |at: &usize| machines.ctl_output(*at, "endpoint status").contains(", true, ");
    let leader = (0..3).find(leads).expect("a leader");

    machines.kill(leader);
    machines.start_typed(leader, &format!("{} --force-new-cluster", machines.members[leader].line));
    waits(&machines, leader, "restart this member without the flag");
}

#[test]
fn cofounders_keep_waiting_while_the_restored_founder_is_down() {
    let Some(mut machines) = founded(3) else { return };
    (0..3).for_each(|at| machines.kill(at));
    machines.ctl(0, "snapshot restore ../backup --data-dir data").expect("restored");
    machines.restart(0);
    until("it waits", || machines.log(0).contains("initial members"));
    for at in [1, 2] {
        machines.restart(at);
        waits(&machines, at, "--if-superseded");
    }

    machines.kill(0);
    for at in [1, 2] {
        machines.restart(at);
        waits(&machines, at, "bramblectl keep");
        machines.ctl(at, "set-aside --data-dir data --if-superseded").expect("noted");
    }
    machines.restart(0);
    machines.serves(&[0, 1, 2]);
    assert_eq!(machines.ctl(2, "get newer"), Ok(String::new()));
}

#[test]
fn a_force_flag_that_stays_in_the_settings_acts_once() {
    let Some(mut machines) = founded(2) else { return };
    machines.kill(1);
    machines.start_typed(0, &format!("{} --force-new-cluster", machines.members[0].line));
    machines.serves(&[0]);

    machines.ctl(1, "set-aside --data-dir data").expect("set aside");
    machines.restart(1);
    let peers = machines.home(0).join("data/PEERS");
    let has_two_voters = || std::fs::read_to_string(&peers).is_ok_and(|it| it.contains("voters 2"));
    until("two voters", has_two_voters);

    // The member opens its store at once, and remains one of two.
    machines.kill(1);
    machines.restart(0);
    until("it lacks a quorum", || machines.log(0).contains("not ready yet"));
    assert!(has_two_voters());
    machines.restart(1);
    machines.serves(&[0, 1]);

    let log = machines.log(0);
    let recover = log.split('`').find_map(|part| part.strip_prefix("bramblectl recover")).expect(&log);
    (0..2).for_each(|at| machines.kill(at));
    machines.ctl(0, &format!("recover{recover} --yes")).expect("recovered");
    machines.restart(0);
    machines.serves(&[0]);
}

#[test]
fn machines_that_ran_alone_are_not_one_cluster() {
    let Some(mut machines) = Cluster::machines(2) else { return };
    for at in 0..2 {
        machines.start_typed(at, "--data-dir=data");
        retry("a write", || machines.ctl(at, "put k before"));
        machines.start_typed(at, &flags(&machines, at, &[0, 1]));
    }

    prints(&machines, 0, "doctor", &["Two clusters accept writes"]);
    let endpoints = machines.all_endpoints().join(",");
    for command in ["doctor", "status"] {
        prints(&machines, 0, &format!("{command} --endpoints={endpoints}"), &["belongs to another cluster"]);
    }
}

#[test]
fn a_quorum_that_is_lost_with_its_cards_names_the_recovery() {
    let Some(mut machines) = founded(2) else { return };
    machines.kill(1);
    prints(&machines, 0, "doctor", &["No quorum"]);

    std::fs::remove_dir_all(machines.home(1).join("data")).expect("wiped");
    machines.restart(1);
    prints(&machines, 0, "doctor", &["The quorum is lost", "bramblectl recover"]);
}

#[test]
fn a_removed_follower_stops_even_if_the_others_stop_at_once() {
    let Some(mut machines) = founded(3) else { return };
    let status = machines.ctl_output(0, "status");
    let row: Vec<_> =
        status.lines().find(|row| row.contains("Follower")).expect(&status).split_whitespace().collect();
    let removed: usize = row[0][1..].parse().expect("a board");
    let others = [(removed + 1) % 3, (removed + 2) % 3];

    retry("the removal", || machines.ctl(others[0], &format!("member remove {}", row[1])));
    others.into_iter().for_each(|at| machines.kill(at));
    until("the removed member ends", || machines.members[removed].has_ended());
}

#[test]
fn a_forced_first_start_continues_the_term_of_etcd() {
    let Some((mut machines, etcd)) = Cluster::machines(1).zip(Setup::plain_etcd()) else { return };
    let term = |machines: &Cluster| {
        let printed = retry("a write", || machines.ctl(0, "put k v -w json"));
        let answer: serde_json::Value = serde_json::from_str(&printed).expect("JSON");
        answer["header"]["raft_term"].as_u64().expect("a term")
    };

    machines.set_setup(&etcd);
    let mut before = 0;
    while before < 4 {
        machines.start_typed(0, "--data-dir=data");
        before = term(&machines);
    }

    machines.set_setup(&Setup::bramble());
    machines.start_typed(0, "--data-dir=data --force-new-cluster");
    assert!(term(&machines) >= before);
}
