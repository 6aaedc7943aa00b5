//! The flags with which a machine's member starts.
use std::sync::Arc;
use std::time::Duration;

use bramble_server::config::{Config, InitialMember};

use super::fault_plan::Proportions;
use super::net::Net;

/// etcd's default timing.
const HEARTBEAT: Duration = Duration::from_millis(100);
pub const ELECTION: Duration = Duration::from_secs(1);
/// The timing on an A1 card.
const CARD_HEARTBEAT: Duration = Duration::from_millis(250);
const CARD_ELECTION: Duration = Duration::from_secs(2);
const SMALLEST_MEMORY_BYTES: u64 = 80 << 20;
/// How often members compare their data. The product's interval of an hour is longer than a world.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Setup {
    pub number: usize,
    pub net: Arc<Net>,
    /// The members in `--initial-cluster`, by number.
    pub initial: Vec<usize>,
    /// Whether the member joins an existing cluster.
    pub joining: bool,
    /// Whether it starts with `--force-new-cluster`.
    pub forced: bool,
    pub proportions: Proportions,
}

impl Setup {
    /// Fills in the member's settings.
    pub fn configure(&self, config: &mut Config) {
        let url = |number: &usize| self.net.url(*number);
        config.name = name(self.number);
        config.advertise_peer = vec![url(&self.number)];
        config.heartbeat = Some(HEARTBEAT);
        config.election = Some(ELECTION);
        match self.proportions {
            Proportions::TinyLog => {}
            Proportions::SmallMemory => config.memory_max_bytes = Some(SMALLEST_MEMORY_BYTES),
            Proportions::Board => {
                config.heartbeat = Some(CARD_HEARTBEAT);
                config.election = Some(CARD_ELECTION);
            }
        }

        let member = |number: &usize| InitialMember { name: name(*number), peer_urls: vec![url(number)] };
        config.cluster.initial = self.initial.iter().map(member).collect();
        config.cluster.joining = self.joining;
        config.cluster.forced = self.forced;
        config.cluster.compare_every = COMPARE_EVERY;
    }

    /// Whether the flags give other ids than they did at first.
    pub fn has_moved(&self) -> bool {
        let has_moved = |number: &usize| self.net.url(*number) != format!("http://m{number}:2380");
        has_moved(&self.number) || self.initial.iter().any(has_moved)
    }
}

fn name(number: usize) -> String {
    format!("m{number}")
}
