//! Draws a life: a cluster, and two incidents.
use bramble_tests::rng::Rng;

const CLUSTERS: [(&str, usize); 9] = [
    ("init1", 1),
    ("init2", 2),
    ("init2+witness", 2),
    ("init3", 3),
    ("init3", 3),
    ("init3+follower", 3),
    ("flags1", 1),
    ("flags2+auth", 2),
    ("flags3", 3),
];
const INCIDENTS: usize = 2;

struct Life<'a> {
    rng: &'a mut Rng,
    cluster: &'static str,
    count: usize,
    /// A restore does not bring the witness back.
    has_witness: bool,
    words: Vec<String>,
}

pub fn life(rng: &mut Rng) -> String {
    let (cluster, count) = *rng.pick(&CLUSTERS);
    let has_witness = cluster.contains("witness");
    let mut life = Life { rng, cluster, count, has_witness, words: vec![cluster.to_owned()] };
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

    /// Something that happens while the cluster is healthy.
    fn prelude(&mut self) {
        let board = self.rng.below(self.count);
        match self.rng.below(8) {
            0 => self.add("passphrase", &[]),
            1 => self.add("rehearse", &[]),
            2 => self.add("isolated", &[]),
            // Only a member from `init` follows its address.
            3 if self.cluster.starts_with("init") => {
                self.add("address", &[board]);
                self.add("settle", &[]);
            }
            _ => {}
        }
    }

    fn incident(&mut self) {
        let mut boards = Vec::from_iter(0..self.count);
        for at in 1..boards.len() {
            boards.swap(at, self.rng.below(at + 1));
        }
        let (dead, spared) = boards.split_at(1 + self.rng.below(self.count));

        let is_away = !spared.is_empty() && self.rng.one_in(4);
        if is_away {
            self.add("away", spared);
            self.add("die", dead);
        } else {
            self.lose(dead, spared);
        }

        for board in dead {
            if self.rng.one_in(2) {
                self.add("address", &[*board]);
            }
            if self.rng.one_in(3) {
                self.add("name", &[*board]);
            }
        }
        let verb = *self.rng.pick(&["restore", "script"]);
        self.add(verb, dead);

        if is_away {
            self.add("back", spared);
        }
        self.add("settle", &[]);
    }

    /// The spared boards can be started, but may be off, or behind.
    fn lose(&mut self, dead: &[usize], spared: &[usize]) {
        let keeps_quorum = spared.len() == 2 || spared.len() == 1 && self.has_witness;
        match self.rng.below(4) {
            0 if !spared.is_empty() => {
                self.add("off", spared);
                self.add("die", dead);
            }
            1 if self.count == 3 && !spared.is_empty() => {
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
    }
}
