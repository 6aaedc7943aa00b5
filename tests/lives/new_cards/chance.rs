//! Draws a life: a cluster, its backups, and two incidents.
use bramble_tests::rng::Rng;

use super::site::SPARE;

const CLUSTERS: [(&str, usize); 10] = [
    ("init1", 1),
    ("init2", 2),
    ("init2+witness", 2),
    ("init3", 3),
    ("init3", 3),
    ("init3+follower", 3),
    ("alone1", 1),
    ("flags1", 1),
    ("flags2+auth", 2),
    ("flags3", 3),
];
const BACKUPS: [&str; 7] = ["", "", "+login", "+login+plain", "+plain", "+stick", "+stick"];
const INCIDENTS: usize = 2;

struct Life<'a> {
    rng: &'a mut Rng,
    cluster: String,
    count: usize,
    /// A restore does not bring the witness back.
    has_witness: bool,
    words: Vec<String>,
}

pub fn life(rng: &mut Rng) -> String {
    let (boards, count) = *rng.pick(&CLUSTERS);
    let backups = *rng.pick(&BACKUPS);
    let release = if rng.one_in(5) { "+old" } else { "" };
    let cluster = format!("{boards}{backups}{release}");

    let has_witness = cluster.contains("witness");
    let mut life = Life { rng, words: vec![cluster.clone()], cluster, count, has_witness };
    for _ in 0..INCIDENTS {
        life.prelude();
        life.incident();
        life.has_witness = false;
    }
    life.words.join(" ")
}

impl Life<'_> {
    fn add(&mut self, verb: &str, boards: &[usize]) {
        self.words.push(boards.iter().fold(verb.to_owned(), |word, board| format!("{word}{board}")));
    }

    fn add_one_in(&mut self, times: usize, verb: &str, boards: &[usize]) {
        if self.rng.one_in(times) {
            self.add(verb, boards);
        }
    }

    fn shuffled(&mut self, mut boards: Vec<usize>) -> Vec<usize> {
        for at in 1..boards.len() {
            boards.swap(at, self.rng.below(at + 1));
        }
        boards
    }

    fn has_stick(&self) -> bool {
        self.cluster.contains("+stick")
    }

    /// Something that happens while the cluster is healthy.
    fn prelude(&mut self) {
        let board = self.rng.below(self.count);
        match self.rng.below(8) {
            0 if !self.has_stick() && !self.cluster.contains("+plain") => self.add("passphrase", &[]),
            1 | 2 => {
                self.add_one_in(2, "early", &[SPARE]);
                let drill = *self.rng.pick(&["rehearse", "isolated"]);
                self.add(drill, &[]);
            }
            // Only a member from `init` follows its address.
            3 if self.cluster.starts_with("init") => {
                self.add("address", &[board]);
                self.add("settle", &[]);
            }
            _ => {}
        }
    }

    fn incident(&mut self) {
        let boards = self.shuffled(Vec::from_iter(0..self.count));
        let (dead, spared) = boards.split_at(1 + self.rng.below(self.count));

        if spared.is_empty() {
            self.lose_all(dead);
        } else if self.rng.one_in(4) {
            self.add("away", spared);
            self.add("die", dead);
            self.prepare_cards(dead);
            self.replace(dead);
            self.add("back", spared);
        } else {
            let is_any_on = self.lose(dead, spared);
            self.prepare_cards(dead);
            self.replace(dead);
            if is_any_on {
                self.add_one_in(3, "keep", &dead[..1]);
            }
        }
        self.add("settle", &[]);
    }

    fn lose_all(&mut self, dead: &[usize]) {
        let (first, others) = dead.split_at(1);
        let has_reservations = !others.is_empty() && !self.has_stick();

        match self.rng.below(3) {
            // The old cluster's last upload arrives between two restores.
            0 if has_reservations => {
                self.add("delay", &[]);
                self.add("die", dead);
                self.prepare_cards(dead);
                self.restore(first);
                self.add("arrive", &[]);
                self.restore(others);
                self.start(dead);
            }
            // The first card never starts.
            1 if has_reservations => {
                self.add("die", dead);
                self.prepare_cards(dead);
                self.restore(first);
                self.restore(others);
                self.add("die", first);
                self.start(others);
                self.add("serve", &[]);
                self.replace(first);
            }
            _ => {
                self.add("die", dead);
                self.prepare_cards(dead);
                self.replace(dead);
            }
        }
    }

    /// The spared boards can be started, but may be off, or behind. Returns whether any of them is on.
    fn lose(&mut self, dead: &[usize], spared: &[usize]) -> bool {
        let keeps_quorum = spared.len() == 2 || spared.len() == 1 && self.has_witness;
        match self.rng.below(4) {
            0 => {
                self.add("off", spared);
                self.add("die", dead);
                return false;
            }
            1 if self.count == 3 => {
                self.add("off", &spared[..1]);
                self.add("write", &[]);
                self.add("off", &spared[1..]);
                self.add("die", dead);
                self.add("on", &spared[..1]);
            }
            2 if keeps_quorum => {
                self.add("die", dead);
                self.add("remove", dead);
            }
            _ => self.add("die", dead),
        }
        true
    }

    fn prepare_cards(&mut self, boards: &[usize]) {
        for board in boards.chunks(1) {
            self.add_one_in(2, "address", board);
            self.add_one_in(3, "name", board);
            self.add_one_in(5, "early", board);
        }
    }

    /// Restores all cards before any starts, or finishes one board after the other.
    fn replace(&mut self, boards: &[usize]) {
        let at_once = if self.rng.one_in(3) { 1 } else { boards.len() };
        for boards in boards.chunks(at_once) {
            self.restore(boards);
            self.start(boards);
        }
    }

    fn restore(&mut self, boards: &[usize]) {
        let verb = *self.rng.pick(&["restore", "restore", "script"]);
        if verb == "restore" {
            let slip = *self.rng.pick(&["typo", "ctrlc"]);
            self.add_one_in(3, slip, &[]);
        }
        self.add(verb, boards);
    }

    fn start(&mut self, boards: &[usize]) {
        for board in self.shuffled(boards.to_vec()).chunks(1) {
            self.add_one_in(5, "doctor", board);
            self.add("start", board);
            self.add_one_in(5, "doctor", board);
        }
    }
}
