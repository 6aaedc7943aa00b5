//! Mixes changes of the settings with all that happens to boards, by chance.
//!
//! The oracle sees only what the owner sees: the list of backups, and which passphrase opens them.
use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use bramble_tests::cluster::Cluster;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wait::retry;

use super::{
    NAMES, PASSPHRASE, boards, change_passphrase, ctl_with, is_saved, join, json_of, lead, read_backup,
    revision, set_up_backups,
};
use crate::new_card::{lose_card, url};

/// The owner alternates between keeping this many backups and keeping all.
const FEW: usize = 2;
const ALL: usize = 1000;

#[derive(Clone, Copy, Debug)]
enum LifeEvent {
    ChangeRule,
    ChangeRuleBesideKill,
    ChangePassphrase,
    Join,
    Remove,
    Elect,
    PowerOff,
    Restore,
}

const EVENTS: [LifeEvent; 8] = [
    LifeEvent::ChangeRule,
    LifeEvent::ChangeRuleBesideKill,
    LifeEvent::ChangePassphrase,
    LifeEvent::Join,
    LifeEvent::Remove,
    LifeEvent::Elect,
    LifeEvent::PowerOff,
    LifeEvent::Restore,
];

/// A backup in the owner's list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ListedBackup {
    revision: i64,
    store: String,
    file: String,
}

struct RetiredPassphrase {
    text: String,
    /// The store's revision when the change was confirmed.
    revision: i64,
}

struct OwnersCluster {
    boards: Cluster,
    rng: Rng,
    running: Vec<usize>,
    /// The member that is switched off. It returns after the next change, and then leads.
    off: Option<usize>,
    keep: usize,
    passphrase: String,
    retired: Vec<RetiredPassphrase>,
    backups: BTreeSet<ListedBackup>,
    steps: usize,
}

impl OwnersCluster {
    fn begin(rng: Rng) -> Option<OwnersCluster> {
        let boards = boards(3)?;
        set_up_backups(&boards, 0);
        boards.ctl(0, &format!("config set backup-keep {FEW}")).expect("set");
        let mut schedule = boards.command(0, &tools::bramblectl(), "config set backup-schedule");
        assert!(schedule.arg("@every 3s").status().expect("it runs").success());

        Some(OwnersCluster {
            boards,
            rng,
            running: vec![0, 1, 2],
            off: None,
            keep: FEW,
            passphrase: PASSPHRASE.to_owned(),
            retired: Vec::new(),
            backups: BTreeSet::new(),
            steps: 0,
        })
    }

    fn any_board(&mut self) -> usize {
        *self.rng.pick(&self.running)
    }

    fn live(&mut self, event: LifeEvent) {
        println!("{event:?} with {:?} running and {:?} off", self.running, self.off);
        let kept_before = self.keep;
        match event {
            LifeEvent::ChangeRule => self.change_rule(false),
            LifeEvent::ChangeRuleBesideKill => self.change_rule(true),
            LifeEvent::ChangePassphrase => self.change_passphrase(),
            LifeEvent::Join => self.join(),
            LifeEvent::Remove => self.remove(),
            LifeEvent::Elect => {
                let at = self.any_board();
                lead(&self.boards, at);
            }
            LifeEvent::PowerOff => self.power_off(),
            LifeEvent::Restore => self.restore(),
        }

        // A prune that began before the confirmation may follow the former rule.
        self.check_backups(self.keep.min(kept_before));
        if matches!(event, LifeEvent::ChangeRule | LifeEvent::ChangePassphrase) {
            self.power_on();
        }
        self.write_until_next_backup();
        self.check_backups(self.keep);
    }

    fn change_rule(&mut self, has_kill: bool) {
        self.keep = if self.keep == FEW { ALL } else { FEW };
        let words = format!("config set backup-keep {}", self.keep);

        if has_kill {
            let at = self.any_board();
            let mut command = self.boards.command(at, &tools::bramblectl(), &words);
            let mut change = command.stderr(Stdio::null()).spawn().expect("it runs");
            std::thread::sleep(Duration::from_millis(self.rng.below(400) as u64));

            let killed = self.any_board();
            self.boards.start_typed(killed, "");
            let is_confirmed = change.wait().expect("it ends").success();
            self.boards.serves(&self.running);
            if is_confirmed {
                return;
            }
        }
        let at = self.any_board();
        retry("the change", || self.boards.ctl(at, &words));
    }

    fn change_passphrase(&mut self) {
        let at = self.any_board();
        let next = format!("{PASSPHRASE}-{}", self.steps);
        retry("the change", || change_passphrase(&self.boards, at, &next));

        let text = std::mem::replace(&mut self.passphrase, next);
        self.retired.push(RetiredPassphrase { text, revision: revision(&self.boards, at) });
    }

    fn join(&mut self) {
        self.power_on();
        let Some(at) = (0..NAMES.len()).find(|at| !self.running.contains(at)) else { return };
        let from = self.any_board();
        join(&mut self.boards, from, at, "");
        self.running.push(at);
        lead(&self.boards, at);
    }

    fn remove(&mut self) {
        self.power_on();
        if self.running.len() > 1 {
            let removed = self.running.remove(self.rng.below(self.running.len()));
            let at = self.any_board();
            retry("the removal", || self.boards.ctl(at, &format!("member remove {}", NAMES[removed])));
            lose_card(&mut self.boards, removed);
        }
    }

    fn power_off(&mut self) {
        self.power_on();
        while self.running.len() < 3 {
            self.join();
        }
        let at = self.running.remove(self.rng.below(self.running.len()));
        self.boards.kill(at);
        self.off = Some(at);
    }

    fn power_on(&mut self) {
        if let Some(at) = self.off.take() {
            self.boards.start_typed(at, "");
            self.boards.serves(&[at]);
            self.running.push(at);
            lead(&self.boards, at);
        }
    }

    /// All cards are lost, and the owner goes back to one of the backups.
    fn restore(&mut self) {
        let at = self.any_board();
        for lost in self.running.drain(..).chain(self.off.take()) {
            lose_card(&mut self.boards, lost);
        }

        let listed = Vec::from_iter(self.listed());
        let newest = listed.last().expect("a backup");
        let of_newest_store = |backup: &&ListedBackup| backup.store == newest.store;
        let revision = self.rng.pick(&Vec::from_iter(listed.iter().filter(of_newest_store))).revision;
        let words = format!("snapshot restore {} --revision {revision} --yes", url(&self.boards));
        ctl_with(&self.boards, at, &self.passphrase, &words).expect("restored");

        self.boards.start_typed(at, "");
        self.boards.serves(&[at]);
        self.running.push(at);
    }

    fn listed(&self) -> BTreeSet<ListedBackup> {
        let listing =
            retry("the list", || json_of(&self.boards, 0, &format!("snapshot list {}", url(&self.boards))));
        let backup = |row: &serde_json::Value| ListedBackup {
            revision: row["revision"].as_i64().expect("a revision"),
            store: row["cluster"].as_str().expect("a name").to_owned(),
            file: row["file"].as_str().expect("a name").to_owned(),
        };
        listing["backups"].as_array().expect("a list").iter().map(backup).collect()
    }

    fn write_until_next_backup(&mut self) {
        self.steps += 1;
        let at = self.any_board();
        is_saved(&self.boards, at, &self.passphrase, &format!("step-{}", self.steps));

        let written = revision(&self.boards, at);
        retry("the next backup", || {
            let newest = self.listed().pop_last().filter(|newest| newest.revision >= written);
            newest.ok_or_else(|| self.boards.ctl_output(at, "status"))
        });
    }

    /// Checks the backups that have gone since the last look, and those that are new.
    fn check_backups(&mut self, kept: usize) {
        let listed = self.listed();
        for gone in self.backups.difference(&listed) {
            let newer = listed.iter().filter(|other| other.revision >= gone.revision).count();
            assert!(newer >= kept, "{gone:?} is lost, although the owner keeps {kept}: {listed:#?}");
        }

        for new in listed.difference(&self.backups) {
            for retired in self.retired.iter().filter(|retired| retired.revision < new.revision) {
                let read =
                    read_backup(&self.boards, &retired.text, &format!("k --revision {}", new.revision));
                assert!(read.is_err(), "{} opens {new:?}", retired.text);
            }
        }
        self.backups = listed;
    }
}

/// Every kind of event happens once in each of `BRAMBLE_ROUNDS` rounds.
#[test]
fn no_backup_is_lost_to_a_stale_rule_and_no_retired_passphrase_is_used_again() {
    let Some(mut cluster) = OwnersCluster::begin(Rng::from_seed(Rng::first_seed())) else { return };

    for _ in 0..Rng::number("BRAMBLE_ROUNDS").unwrap_or(1) {
        let mut events = EVENTS.to_vec();
        while !events.is_empty() {
            let event = events.remove(cluster.rng.below(events.len()));
            // A board is off during most changes.
            if matches!(event, LifeEvent::ChangeRule | LifeEvent::ChangePassphrase) && cluster.rng.percent(75)
            {
                cluster.live(LifeEvent::PowerOff);
            }
            cluster.live(event);
        }
    }
    read_backup(&cluster.boards, &cluster.passphrase, "k").expect("the owner can read the backups");
}
