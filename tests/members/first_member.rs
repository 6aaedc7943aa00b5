//! The first member of a cluster from `bramble init` loses its directory, and starts while the others are off.
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use bramble_core::data_dir::note;
use bramble_core::disk::real::RealDisk;
use bramble_tests::cluster::Cluster;
use bramble_tests::wait::{retry, until};

const SOUGHT: &str = "waiting: members of a cluster with other CAs";
/// Longer than the calls must go on to stop a young store.
const CALLS_LAST: Duration = Duration::from_secs(9);

/// Returns three machines, of which only the first runs, with a new store that has the key `late`.
fn with_second_store() -> Option<Cluster> {
    let mut machines = Cluster::secure(3)?;
    until("three voters", || machines.ctl_output(0, "status").contains("tolerates 1 failure"));
    (0..3).for_each(|at| machines.kill(at));

    fs::remove_dir_all(machines.home(0).join("default.bramble")).expect("removed");
    machines.restart(0);
    retry("a write", || machines.ctl(0, "put late write"));
    Some(machines)
}

fn start_former_peers(machines: &mut Cluster) {
    [1, 2].into_iter().for_each(|at| machines.restart(at));
    machines.serves(&[1, 2]);
}

fn status_says(machines: &Cluster, at: usize, text: &str) {
    retry(text, || {
        let status = machines.ctl_output(at, "status");
        if status.contains(text) { Ok(()) } else { Err(status) }
    });
}

fn yields(machines: &Cluster) {
    until("it yields", || machines.log(0).contains(SOUGHT));
    machines.ctl(0, "put later write").expect_err("it serves nobody");
}

fn both_sides_report_it(machines: &Cluster) {
    status_says(machines, 0, "A second cluster may serve at 10.77.0.");
    status_says(machines, 1, "or serve a second store");
    assert_eq!(machines.ctl(0, "get late").as_deref(), Ok("late\nwrite\n"));
}

#[test]
fn it_stops_when_its_former_peers_call_and_rejoins_by_invitation() {
    let Some(mut machines) = with_second_store() else { return };
    start_former_peers(&mut machines);
    yields(&machines);
    status_says(&machines, 0, "member invite");
    status_says(&machines, 1, "member invite");

    // Neither silence nor a restart brings the new store back.
    (0..3).for_each(|at| machines.kill(at));
    machines.restart(0);
    yields(&machines);

    start_former_peers(&mut machines);
    machines.invite(1, 0);
    assert_eq!(machines.ctl(0, "get late").as_deref(), Ok(""));
    assert!(machines.home(0).join("default.bramble/aside-1").exists());
}

#[test]
fn the_operator_may_keep_the_new_store_for_good() {
    let Some(mut machines) = with_second_store() else { return };
    start_former_peers(&mut machines);
    yields(&machines);

    let log = machines.log(0);
    let keep = log.split('`').find_map(|part| part.strip_prefix("bramblectl keep")).expect(&log);
    machines.ctl(0, &format!("keep{keep}")).expect("kept");
    both_sides_report_it(&machines);
}

#[test]
fn a_store_that_is_a_day_old_or_of_unknown_age_keeps_serving() {
    const DAY_S: u64 = 24 * 3600;
    let now_s = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("a clock").as_secs();
    let Some(mut machines) = with_second_store() else { return };
    let dir = machines.home(0).join("default.bramble");
    machines.kill(0);
    start_former_peers(&mut machines);

    // The clock was set back since the creation, was not set then, or is right.
    for created_s in [now_s + 30 * DAY_S, 1, now_s - DAY_S] {
        machines.kill(0);
        note::write(&RealDisk, &dir, "YOUNG", &format!("{created_s}\n")).expect("written");
        machines.restart(0);
        both_sides_report_it(&machines);
    }
}

#[test]
fn a_second_member_ends_the_youth() {
    let Some(mut machines) = Cluster::machines(2) else { return };
    machines.found("init");
    let marker = machines.home(0).join("default.bramble/YOUNG");
    machines.restart(0);
    machines.serves(&[0]);
    assert!(marker.exists());

    machines.invite(0, 1);
    until("the youth ends", || !marker.exists());
}

#[test]
fn other_callers_do_not_stop_a_young_store() {
    let Some(mut machines) = Cluster::machines(2) else { return };
    machines.found("init");

    // A board with CAs of its own was told to join, and keeps asking while it waits.
    machines.start_typed(1, "init");
    until("the other store", || machines.log(1).contains("ready to serve"));
    machines.start_typed(1, &machines.invitation(0));
    until("the refusal", || machines.members[1].has_ended());
    machines.start_typed(1, "");
    until("it waits", || machines.log(1).contains("was told to join"));

    let begun = Instant::now();
    while begun.elapsed() < CALLS_LAST {
        for url in ["https://10.77.0.1:2380/version", "http://10.77.0.1:2380/version"] {
            machines.run(1, "curl".as_ref(), &format!("-fsS {url}")).expect_err("no member");
        }
        std::thread::sleep(Duration::from_millis(200));
    }

    machines.ctl(0, "put still served").expect("written");
    assert!(!machines.ctl_output(0, "status").contains("second cluster"));
    assert!(!machines.log(0).contains("other CAs"), "{}", machines.log(0));
}
