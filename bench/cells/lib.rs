//! A grid of cards and loads. The benchmark `grid` measures each cell beside etcd, and the simulation holds Bramble to
//! floors in the same cells.
//!
//! This is a crate of its own so that the simulation builds without the benchmarks and their dependencies.
use std::fmt;
use std::time::Duration;

/// A card on which a batch takes one flush plus its bytes divided by the rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CardSpeed {
    /// The time of a flush.
    pub flush: Duration,
    /// The rate of writes.
    pub bytes_per_s: u64,
}

/// The members, and those that the clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Members {
    /// A single member.
    One,
    /// Three on equal cards. The clients use all.
    ThreeEqual,
    /// Three, of which one follower has a worn card. The clients use the leader.
    WornThroughLeader,
    /// The same, but the clients use the healthy follower.
    WornThroughFollower,
}

/// When the clients write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// Each sends its next write when the last one is answered.
    Steady,
    /// Each sends one write, all at once, to an idle store.
    Burst,
}

/// A row of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// Who serves it.
    pub members: Members,
    /// When the clients write.
    pub arrival: Arrival,
    /// The number of clients.
    pub clients: usize,
    /// The size of each value, which does not compress.
    pub value_bytes: usize,
}

/// One load on one kind of card.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// The row.
    pub load: Load,
    /// The card of each healthy member.
    pub card: CardSpeed,
}

/// The columns.
pub const CARDS: [CardSpeed; 5] = [
    CardSpeed { flush: Duration::from_millis(5), bytes_per_s: 20_000_000 },
    CardSpeed { flush: Duration::from_millis(20), bytes_per_s: 1_000_000 },
    CardSpeed { flush: Duration::from_millis(150), bytes_per_s: 5_000_000 },
    CardSpeed { flush: Duration::from_millis(500), bytes_per_s: 10_000_000 },
    CardSpeed { flush: Duration::from_millis(1000), bytes_per_s: 3_000_000 },
];

/// The rows.
pub const LOADS: [Load; 8] = [
    Load::steady(Members::One, 1, 500),
    Load::steady(Members::One, 200, 4_000),
    Load::steady(Members::One, 20, 200_000),
    Load { members: Members::One, arrival: Arrival::Burst, clients: 150, value_bytes: 16_000 },
    Load::steady(Members::ThreeEqual, 16, 500),
    Load::steady(Members::ThreeEqual, 20, 200_000),
    Load::steady(Members::WornThroughLeader, 20, 100_000),
    Load::steady(Members::WornThroughFollower, 50, 20_000),
];

/// The number of cells.
pub const CELLS: usize = CARDS.len() * LOADS.len();

/// Returns the cells, row by row.
pub fn cells() -> impl Iterator<Item = Cell> {
    LOADS.into_iter().flat_map(|load| CARDS.map(|card| Cell { load, card }))
}

impl CardSpeed {
    /// Returns the speed of such a card when it is worn.
    pub fn worn(self) -> CardSpeed {
        CardSpeed { flush: self.flush + Duration::from_millis(500), ..self }
    }
}

impl Members {
    /// Returns the number of members.
    pub fn count(self) -> usize {
        if self == Members::One { 1 } else { 3 }
    }

    /// Returns whether one of them has a worn card.
    pub fn has_worn_card(self) -> bool {
        matches!(self, Members::WornThroughLeader | Members::WornThroughFollower)
    }

    /// Returns the index of the member with the worn card.
    pub fn worn(self, leader: usize) -> Option<usize> {
        self.has_worn_card().then_some((leader + 2) % 3)
    }

    /// Returns the indexes of the members that the clients use.
    pub fn endpoints(self, leader: usize) -> Vec<usize> {
        match self {
            Members::One | Members::WornThroughLeader => vec![leader],
            Members::ThreeEqual => vec![0, 1, 2],
            Members::WornThroughFollower => vec![(leader + 1) % 3],
        }
    }
}

impl Load {
    const fn steady(members: Members, clients: usize, value_bytes: usize) -> Load {
        Load { members, arrival: Arrival::Steady, clients, value_bytes }
    }

    /// Returns whether small writes, which stand for lease renewals, are sent beside this load.
    pub fn has_small_writes(self) -> bool {
        self.arrival == Arrival::Steady && self.value_bytes > 1000
    }
}

impl Cell {
    /// Returns the time that the card needs for one write of each client, if they all share a flush.
    pub fn round_time(self) -> Duration {
        let bytes = self.load.clients * self.load.value_bytes;
        self.card.flush + Duration::from_secs_f64(bytes as f64 / self.card.bytes_per_s as f64)
    }

    /// Returns whether all clients could share each flush, and have time to return within a tenth of one.
    pub fn has_many_small_writers(self) -> bool {
        self.load.clients > 1
            && self.load.value_bytes <= 4_000
            && self.card.flush >= Duration::from_millis(20)
    }

    /// Returns the writes per second that the card allows, if each byte is written once.
    pub fn limit_per_s(self) -> f64 {
        self.load.clients as f64 / self.round_time().as_secs_f64()
    }

    /// Returns the goal for the p99 latency of small writes: five flushes plus the time for one write of each client.
    pub fn small_latency_max(self) -> Duration {
        Duration::from_secs(2).max(4 * self.card.flush + self.round_time())
    }
}

impl fmt::Display for CardSpeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms, {} MB/s", self.flush.as_millis(), self.bytes_per_s / 1_000_000)
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = match self.members {
            Members::One => "one member",
            Members::ThreeEqual => "three members",
            Members::WornThroughLeader => "one worn, through the leader",
            Members::WornThroughFollower => "one worn, through a follower",
        };
        let burst = if self.arrival == Arrival::Burst { "burst of " } else { "" };
        write!(f, "{members}: {burst}{} × {} kB", self.clients, self.value_bytes as f64 / 1e3)
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.load, self.card)
    }
}
