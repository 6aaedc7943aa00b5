//! What happens between the operator's steps, and while the operator has not followed a member's advice yet.
use std::time::{Duration, Instant};

use super::site::Site;

/// Long enough for the other boards to decide again, and to elect a leader.
const ABSENCE: Duration = Duration::from_secs(5);

impl Site {
    /// Reboots one of these boards, cuts its cable, or cuts the power of all. It is the last to return.
    pub fn suffer_mishap(&mut self, boards: &[usize]) {
        let board = boards[self.rng.below(boards.len())];
        match self.rng.below(3) {
            0 => self.machines.kill(board),
            1 => self.pull_cable(board),
            _ => {
                self.stop_all();
                self.others(board).into_iter().for_each(|other| self.machines.restart(other));
            }
        }

        let begun = Instant::now();
        while begun.elapsed() < ABSENCE {
            self.check();
            std::thread::sleep(Duration::from_millis(700));
        }
        self.machines.networks().heal();
        self.start_all();
    }

    fn pull_cable(&self, board: usize) {
        let networks = self.machines.networks();
        for other in (0..self.machines.members.len()).filter(|other| *other != board) {
            networks.drop_packets(board, other);
            networks.drop_packets(other, board);
        }
    }

    /// Returns whether a board has found another store in service. Stores that have not met may serve in turn.
    pub fn has_met_rival(&self, board: usize) -> bool {
        let advice = self.current_advice(board);
        advice.contains("set-aside") && !advice.contains(" has a cluster that")
    }
}
