//! The boards of one life, their service manager, and an operator who does what the members print.
use std::time::{Duration, Instant};

use bramble_tests::cluster::{Cluster, join_line};
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wait::until;
use bramble_tests::witness::Witness;

use super::ledger::Ledger;

pub const DIR: &str = "default.bramble";
const PATIENCE: Duration = Duration::from_secs(120);
/// The operator reads the log of a board that has not served for this long.
const REACTION: Duration = Duration::from_secs(4);
const RESTART_ADVICE: &str = "Restart the member at";
const RESTORE_ADVICE: &str = "stop all its members, restore into the data directory of each";

/// How a cluster was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Flags,
    Invitation,
    Init,
    Etcd,
}

pub const ORIGINS: [Origin; 4] = [Origin::Flags, Origin::Invitation, Origin::Init, Origin::Etcd];

pub struct Site {
    pub machines: Cluster,
    pub ledger: Ledger,
    pub boards: Vec<usize>,
    /// The restore that was run last, for a message that asks to repeat it.
    pub last_restore: String,
    pub first_lines: Vec<String>,
    /// Chooses the mishaps.
    pub rng: Rng,
    origin: Origin,
    witness: Option<Witness>,
}

impl Site {
    pub fn new(origin: Origin, has_witness: bool) -> Option<Site> {
        let machines = Cluster::machines(3)?;
        let witness = has_witness.then(|| Witness::start_in(machines.networks(), 2));
        let boards = if has_witness { vec![0, 1] } else { vec![0, 1, 2] };
        let mut site = Site {
            machines,
            ledger: Ledger::default(),
            boards,
            last_restore: String::new(),
            first_lines: Vec::new(),
            rng: Rng::from_seed(0),
            origin,
            witness,
        };

        match origin {
            Origin::Flags => site.start_founders(),
            Origin::Etcd => {
                site.machines.set_setup(&Setup::plain_etcd()?);
                site.start_founders();
                until("etcd serves", || site.check() == site.boards);
                site.stop_all();
                site.machines.set_setup(&Setup::bramble());
                site.start_all();
            }
            Origin::Invitation | Origin::Init => {
                let command = if origin == Origin::Init { "init" } else { "" };
                site.machines.found(&format!("{command} {}", site.flags(0)));
                site.others(0).into_iter().for_each(|board| site.invite(0, board));
            }
        }
        site.first_lines = site.machines.members.iter().map(|member| member.line.clone()).collect();
        Some(site)
    }

    pub fn peer_url(&self, board: usize) -> String {
        let scheme = if matches!(self.origin, Origin::Flags | Origin::Etcd) { "http" } else { "https" };
        format!("{scheme}://{}:2380", self.machines.networks().host(board))
    }

    fn flags(&self, board: usize) -> String {
        let url = self.peer_url(board);
        match self.origin {
            Origin::Init => String::new(),
            _ => format!(
                "--name=b{board} --data-dir={DIR} --listen-peer-urls={url} --initial-advertise-peer-urls={url}"
            ),
        }
    }

    fn start_founders(&mut self) {
        let all: Vec<_> =
            self.boards.iter().map(|board| format!("b{board}={}", self.peer_url(*board))).collect();
        for board in self.boards.clone() {
            self.machines
                .start_typed(board, &format!("{} --initial-cluster={}", self.flags(board), all.join(",")));
        }
    }

    pub fn others(&self, board: usize) -> Vec<usize> {
        self.boards.iter().copied().filter(|other| *other != board).collect()
    }

    pub fn stop_all(&mut self) {
        self.boards.iter().for_each(|board| self.machines.kill(*board));
    }

    pub fn start_all(&mut self) {
        for board in &self.boards {
            if self.machines.members[*board].has_ended() {
                self.machines.restart(*board);
            }
        }
    }

    /// Starts one board, and gives it time to serve. Returns whether it does.
    pub fn start_first(&mut self, board: usize) -> bool {
        self.machines.restart(board);
        let begun = Instant::now();
        while begun.elapsed() < REACTION {
            if self.check().contains(&board) {
                return true;
            }
            std::thread::sleep(Duration::from_millis(300));
        }
        false
    }

    pub fn invite(&mut self, from: usize, board: usize) {
        let join = join_line(&self.run(from, "member invite"));
        self.machines.start_typed(board, &format!("{join} {}", self.flags(board)));
    }

    pub fn run(&self, board: usize, words: &str) -> String {
        self.machines.ctl(board, words).unwrap_or_else(|error| panic!("{words} on board {board}: {error}"))
    }

    /// Returns the boards that serve.
    pub fn check(&mut self) -> Vec<usize> {
        let running =
            self.boards.iter().copied().filter(|board| !self.machines.members[*board].has_ended()).collect();
        self.ledger.check(&self.machines, running)
    }

    /// Does what the members ask for, until all of them serve one store that tolerates a failure.
    pub fn settle(&mut self) {
        let begun = Instant::now();
        let mut looked_at = begun;
        let mut has_hesitated = false;

        loop {
            let serving = self.check();
            if serving == self.boards && self.is_protected() {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "only boards {serving:?} serve: {}", self.diagnostics());

            if looked_at.elapsed() > REACTION {
                let waiting: Vec<_> =
                    self.boards.iter().copied().filter(|board| !serving.contains(board)).collect();
                if waiting.is_empty() || std::mem::replace(&mut has_hesitated, true) {
                    waiting.iter().for_each(|board| self.follow_advice(*board, serving.first().copied()));
                } else if !serving.is_empty() && waiting.iter().all(|board| self.has_met_rival(*board)) {
                    self.suffer_mishap(&serving);
                } else {
                    self.machines.restart(waiting[0]);
                }
                self.start_all();
                looked_at = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(700));
        }
    }

    fn diagnostics(&self) -> String {
        let mut text = self.machines.ctl_output(0, "status");
        for board in &self.boards {
            text += &format!("\n-- board {board}\n{}", self.machines.log(*board));
        }
        text
    }

    fn is_protected(&self) -> bool {
        let status = self.machines.ctl_output(0, "status");
        if let Some(witness) = self.witness.as_ref().filter(|_| status.contains("bramble-witness")) {
            // It is refused while a member is still joining.
            self.machines.ctl(0, &witness.invite()).ok();
        }
        status.contains("tolerates 1 failure")
    }

    /// Advice counts only until the member has moved on, or waits for another reason.
    pub fn current_advice(&self, board: usize) -> String {
        let log = self.machines.log(board);
        let log = log.rsplit("joining the cluster").next().unwrap_or_default();
        log.rsplit("waiting: ").next().unwrap_or_default().to_owned()
    }

    pub fn follow_advice(&mut self, board: usize, serving: Option<usize>) {
        let log = self.current_advice(board);
        let printed = log.lines().rev().find_map(|line| {
            line.split_once("`bramblectl ")?.1.split('`').next().filter(|words| !words.starts_with("recover"))
        });

        match (printed, serving) {
            (Some("import"), _) => drop(self.run(board, &self.last_restore)),
            (Some("member invite"), Some(serving)) => self.invite(serving, board),
            (Some(words), Some(serving)) if words.starts_with("member add") => {
                drop(self.machines.ctl(serving, words))
            }
            _ if log.contains(RESTORE_ADVICE) => self.restore_everywhere(),
            _ if log.contains(RESTART_ADVICE) => {
                for other in self.boards.clone() {
                    let is_named = log.contains(&format!("{RESTART_ADVICE} {}", self.peer_url(other)));
                    let has_own_advice = self
                        .machines
                        .log(other)
                        .lines()
                        .last()
                        .is_some_and(|line| line.contains("waiting: "));
                    if is_named && !has_own_advice {
                        self.machines.restart(other);
                    }
                }
            }
            (Some(words), _) if words.starts_with("set-aside") => {
                if log.contains("while this member is stopped") {
                    self.machines.kill(board);
                }
                self.machines.ctl(board, words).ok();
            }
            _ => {}
        }
    }
}
