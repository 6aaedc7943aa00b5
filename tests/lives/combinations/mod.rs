//! Generated lives: each way to make a cluster, followed by the steps of an operator who makes the usual mistakes, and
//! who runs whatever command a member prints, but only after a [mishap](mishaps). A [ledger](ledger)
//! checks what clients see meanwhile.
//!
//! `BRAMBLE_STEPS="Init+witness RestoreOne:0 Wipe:1"` runs one life; the numbers are boards.
mod ledger;
mod mishaps;
mod site;
mod steps;

use bramble_tests::rng::Rng;
use bramble_tests::wait::until;
use rustix::process::Signal;

use site::{DIR, ORIGINS, Origin, Site};
use steps::{STEPS, Step};

fn named<T: Copy + std::fmt::Debug>(all: &[T], name: &str) -> T {
    *all.iter().find(|one| format!("{one:?}") == name).unwrap_or_else(|| panic!("{name} is none of {all:?}"))
}

fn live(life: &str) {
    let (origin, steps) = life.split_once(' ').expect("an origin and steps");
    let has_witness = origin.ends_with("+witness");
    let Some(mut site) = Site::new(named(&ORIGINS, origin.trim_end_matches("+witness")), has_witness) else {
        return;
    };
    site.rng = Rng::from_seed(life.bytes().map(u64::from).fold(Rng::first_seed(), u64::wrapping_add));
    site.settle();

    for (index, word) in steps.split(' ').enumerate() {
        if index > 0 {
            site.suffer_mishap(&site.boards.clone());
            site.settle();
        }

        let (step, board) = word.split_once(':').expect("a step and a board");
        site.take(named(&STEPS, step), board.parse().expect("a number"));
        site.settle();
    }
}

fn live_all(lives: Vec<String>) {
    crate::parallel::live_all("BRAMBLE_STEPS", lives, live);
}

#[test]
fn chosen_lives() {
    let usual = "Init RestoreEverywhere:0 RestoreAndJoin:1,\
        Flags+witness RestoreByEtcdutl:0 RecoverBehind:1,\
        Invitation RestoreKilled:0 RestoreWithoutStopping:2,\
        Flags ForceLeftOn:0 RecoverWithoutStopping:1,\
        Init Rotate:0 RotateHalfway:1 RestoreOne:2";
    let lives = std::env::var("BRAMBLE_STEPS").unwrap_or_else(|_| usual.to_owned());
    live_all(lives.split(',').map(str::to_owned).collect());
}

/// The cluster has its identity without that founder, so its backup names it.
#[test]
fn a_restore_on_a_founder_that_never_started_joins_its_cluster() {
    let Some(mut site) = Site::new(Origin::Flags, false) else { return };
    site.machines.kill(1);
    for board in [0, 2] {
        let line = format!("{} --wait-for-all-members=false", site.machines.members[board].line);
        site.machines.start_typed(board, &line);
    }
    until("the others found the cluster", || site.check() == [0, 2]);

    site.take(Step::RestoreWithoutStopping, 1);
    site.machines.restart(1);
    until("it joins without an operator", || site.check() == [0, 1, 2]);
    site.settle();
}

/// Version 0.2.0 leaves such a directory if the board is killed before it has recorded its new cluster.
#[test]
fn a_restored_board_that_was_killed_in_its_first_start_yields_to_the_old_cluster() {
    for origin in [Origin::Init, Origin::Invitation] {
        let Some(mut site) = Site::new(origin, false) else { return };
        site.settle();
        site.run(0, "snapshot save ../backup");
        site.stop_all();

        site.run(0, &format!("snapshot restore ../backup --data-dir {DIR}"));
        site.machines.restart(0);
        let record = site.machines.home(0).join(DIR).join("PEERS");
        until("the restored board has opened its store", || record.with_file_name("START").exists());
        site.machines.kill(0);
        std::fs::remove_file(record).expect("removed");

        site.others(0).into_iter().for_each(|board| site.machines.restart(board));
        until("the old cluster serves", || site.check() == [1, 2]);
        site.machines.restart(0);
        until("the restored board yields", || {
            assert!(!site.check().contains(&0), "it serves a second store");
            site.current_advice(0).contains("set-aside")
        });
        site.settle();
    }
}

#[test]
fn a_restored_board_waits_while_a_former_peer_hangs_and_no_longer() {
    let signal_others = |site: &Site, signal: Signal| {
        site.others(0).into_iter().for_each(|board| site.machines.members[board].daemon().signal(signal));
    };

    for does_peer_return in [true, false] {
        let Some(mut site) = Site::new(Origin::Init, false) else { return };
        site.settle();
        site.run(0, "snapshot save ../backup");
        site.stop_all();
        site.run(0, &format!("snapshot restore ../backup --data-dir {DIR}"));

        site.others(0).into_iter().for_each(|board| site.machines.restart(board));
        until("the old cluster serves", || site.check() == [1, 2]);
        signal_others(&site, Signal::STOP);
        site.machines.restart(0);
        until("the restored board waits", || site.current_advice(0).contains("does not answer"));

        if does_peer_return {
            signal_others(&site, Signal::CONT);
            until("the restored board yields", || site.current_advice(0).contains("set-aside"));
            site.settle();
        } else {
            site.others(0).into_iter().for_each(|board| site.machines.kill(board));
            until("the restored board serves", || site.machines.ctl(0, "endpoint health").is_ok());
        }
    }
}

#[test]
fn a_restore_prints_a_start_without_flags_only_where_the_directory_has_the_members_address() {
    for (origin, expected) in [
        (Origin::Flags, "Start this member with its old flags"),
        (Origin::Init, "Start the server: bramble --data-dir"),
    ] {
        let Some(mut site) = Site::new(origin, false) else { return };
        site.settle();
        site.run(0, "snapshot save ../backup");
        site.machines.kill(0);

        let printed = site.run(0, &format!("snapshot restore ../backup --data-dir {DIR}"));
        let advice = printed.lines().find(|line| line.starts_with("Start ")).expect(&printed);
        assert!(advice.starts_with(expected), "{printed}");

        match advice.strip_prefix("Start the server: bramble ") {
            Some(flags) => site.machines.start_typed(0, flags),
            None => site.machines.restart(0),
        }
        site.settle();
    }
}

#[test]
fn every_step_after_a_restore() {
    live_all(pairs_of_steps(is_restore));
}

#[test]
fn every_step_after_any_other() {
    live_all(pairs_of_steps(|first| !is_restore(first)));
}

fn is_restore(step: Step) -> bool {
    format!("{step:?}").starts_with("Restore")
}

/// Returns the lives whose first step is wanted. The origins rotate, so that each step meets each origin both first and
/// second.
fn pairs_of_steps(is_wanted: fn(Step) -> bool) -> Vec<String> {
    let mut rng = Rng::from_seed(Rng::first_seed());
    let origins: Vec<_> = ORIGINS
        .iter()
        .flat_map(|origin| [(format!("{origin:?}"), 3), (format!("{origin:?}+witness"), 2)])
        .collect();
    let shift = rng.below(origins.len());

    let mut lives = Vec::new();
    for (row, first) in STEPS.iter().enumerate() {
        for (column, second) in STEPS.iter().enumerate() {
            let needs_init =
                [first, second].iter().any(|step| matches!(step, Step::Rotate | Step::RotateHalfway));
            let possible: Vec<_> =
                origins.iter().filter(|(name, _)| !needs_init || name.starts_with("Init")).collect();
            let (origin, boards) = possible[(shift + row + column) % possible.len()];
            let life = format!("{origin} {first:?}:{} {second:?}:{}", rng.below(*boards), rng.below(*boards));
            if is_wanted(*first) {
                lives.push(life);
            }
        }
    }
    lives
}
