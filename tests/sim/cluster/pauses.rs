//! Paused machines. Their messages are neither lost nor delivered, and their streams stay open. Afterwards the messages
//! arrive in any order, except within one stream.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::supervisor::Order;
use super::world::World;
use super::{liveness, probe};
use crate::faults::Fault;

/// When the pause of each machine ends.
#[derive(Clone, Default)]
pub struct Pauses(Arc<Mutex<BTreeMap<usize, Instant>>>);

impl Pauses {
    fn ends(&self) -> MutexGuard<'_, BTreeMap<usize, Instant>> {
        self.0.lock().expect("one thread runs at a time")
    }

    pub fn pause(&self, machine: usize, time: Duration) {
        self.ends().insert(machine, Instant::now() + time);
    }

    /// Returns `None` if the machine is not paused.
    pub fn end_of(&self, machine: usize) -> Option<Instant> {
        self.ends().get(&machine).copied().filter(|end| *end > Instant::now())
    }

    pub fn is_paused(&self, machine: usize) -> bool {
        self.end_of(machine).is_some()
    }
}

/// Pauses the leader while acknowledgements are on their way to it.
pub async fn pause_leader(world: &mut World) {
    let Some(leader) = liveness::leader(world) else { return };
    let Some(client) = world.shared.registry.clients().remove(&leader) else { return };
    for _ in 0..3 {
        probe::start(&world.shared, client.clone(), probe::write(&world.shared));
        sleep(Duration::from_millis(1 + world.rng.below(3))).await;
    }

    let time = Duration::from_millis(1500 + world.rng.below(2500));
    world.order(leader, Order::Do(Fault::Pause(time)));
    sleep(time).await;
    if liveness::leader(world) != Some(leader) {
        world.shared.invariants.hit("paused leader was replaced");
    }
}
