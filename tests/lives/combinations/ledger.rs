//! A client that writes to every board, and remembers what was acknowledged.
use std::collections::BTreeSet;

use bramble_tests::cluster::Cluster;
use serde_json::Value;

#[derive(Default)]
pub struct Ledger {
    /// The keys that every serving board must have. Only the operator's choice of an older state removes any.
    pub keys: BTreeSet<String>,
    /// The keys of the last backup.
    pub saved: BTreeSet<String>,
    /// The highest revision that must not be used again.
    pub revision: i64,
    written: usize,
}

impl Ledger {
    /// Writes a key at each of these boards, then reads from those that accepted it. Of two writable stores, each would
    /// lack the other's key. Returns the boards that serve.
    pub fn check(&mut self, machines: &Cluster, mut boards: Vec<usize>) -> Vec<usize> {
        boards.retain(|board| self.write(machines, *board));
        boards.retain(|board| {
            let Ok(listed) = machines.ctl(*board, "get w/ --prefix --keys-only --command-timeout=1s") else {
                return false;
            };
            let lost: Vec<_> =
                self.keys.iter().filter(|key| !listed.lines().any(|line| line == *key)).collect();
            assert!(lost.is_empty(), "board {board} serves without the acknowledged writes {lost:?}");
            true
        });
        boards
    }

    fn write(&mut self, machines: &Cluster, board: usize) -> bool {
        self.written += 1;
        let key = format!("w/{}-at-{board}", self.written);
        let put = format!("put {key} v -w json --dial-timeout=500ms --command-timeout=1s");
        let Ok(answer) = machines.ctl(board, &put) else { return false };

        let answer: Value = serde_json::from_str(&answer).expect("JSON");
        let revision = answer["header"]["revision"].as_i64().expect("a revision");
        let logs = || {
            Vec::from_iter((0..machines.members.len()).map(|at| machines.log(at)))
                .join("\n-- the next board\n")
        };
        assert!(
            revision > self.revision,
            "board {board} wrote revision {revision} after {}:\n{}",
            self.revision,
            logs()
        );

        self.revision = revision;
        self.keys.insert(key);
        true
    }
}
