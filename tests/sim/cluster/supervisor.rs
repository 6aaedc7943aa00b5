//! Supervises one machine: injects the faults it is ordered to, and restarts the member whenever it has
//! ended.
use std::time::Duration;

use bramble_server::node::StartError;
use bramble_store::disk::sim::{Fault as DiskFault, Rng, SimDisk};
use bramble_store::engine::mem::Mem;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::{Instant, sleep};

use super::setup;
use crate::clients::Shared;
use crate::faults::Fault;
use crate::machine::{Life, Machine, last_start};
use crate::world::count_recovery;

/// The time after which a disk call that stalled when the faults ended has returned.
const CALM: Duration = Duration::from_secs(11);

/// Part of the message of a member that finds out that its data are an old copy.
const OUTDATED: &str = "newer data than those in";

/// What a supervisor is ordered to do.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    Do(Fault),
    /// Replace the disk by an empty one.
    Wipe,
    /// Stop the member and copy its disk.
    Copy,
    /// Put the copy back.
    Back,
    /// Expect that the member ends, since it is about to be removed from the cluster.
    Retire,
    /// End all faults.
    Calm,
    /// Stop the member for good.
    End,
}

/// Why a run of the member ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    Cut,
    Killed,
    Stopped,
    Wiped,
    Copied,
    PutBack,
    ForGood,
    Removed,
}

/// The content of a disk, and what the engine had made durable.
pub type Copy = (SimDisk, Mem);

pub struct Supervisor {
    pub machine: Machine,
    pub shared: Shared,
    pub orders: UnboundedReceiver<Order>,
    pub rng: Rng,
    /// Whether the power may fail while the member starts.
    pub cuts: bool,
    /// Until then a planned fault may end the member.
    pub doomed: Option<Instant>,
    /// Whether the member may end because it was removed.
    pub retires: bool,
    pub copy: Option<Copy>,
    /// Whether the member may find that its data are outdated.
    pub put_back: bool,
}

impl Supervisor {
    /// Runs the member until it is ordered to stop for good.
    pub async fn run(mut self) {
        let number = self.machine.number();
        loop {
            let Some(life) = self.begin().await else { return };
            self.shared.registry.add(number, &life, self.machine.log_options());
            let ended = self.live(&life).await;
            self.shared.invariants.note(format_args!("member {number} ends: {ended:?}"));
            self.shared.registry.remove(number);
            self.end(life, ended).await;
            self.shared.registry.set_medium(number, self.machine.medium(), self.machine.log_options());
            if matches!(ended, Ended::ForGood | Ended::Removed) {
                self.machine.set_free_bytes(u64::MAX);
                return;
            }
            sleep(Duration::from_millis(self.rng.below(2500))).await;
        }
    }

    /// Starts the member, and again if the power fails meanwhile. Returns `None` if it is to stop for good.
    async fn begin(&mut self) -> Option<Life> {
        loop {
            count_recovery(&self.shared.invariants, &self.machine);
            self.machine.disk.fail_at_call(0, DiskFault::Io);
            self.machine.disk.cut_at_call(None);
            self.machine.set_outdated_aside();
            self.doomed = None;
            if self.cuts && self.rng.chance(10) {
                self.doom();
                self.machine.disk.cut_at_call(Some(self.machine.disk.calls() + 1 + self.rng.below(40)));
            }
            match self.machine.start().await {
                Ok(life) => return Some(life),
                Err(error) => self.not_started(&error).await,
            }
            match self.orders.try_recv() {
                Ok(Order::End) | Err(TryRecvError::Disconnected) => return None,
                Ok(Order::Calm) => drop(self.calm()),
                Ok(Order::Retire) => self.retires = true,
                Ok(Order::Wipe) => self.machine.wipe(),
                Ok(Order::Copy | Order::Back) => {}
                // Faults do not matter to a member that does not run.
                Ok(Order::Do(_)) | Err(TryRecvError::Empty) => {}
            }
        }
    }

    async fn not_started(&mut self, error: &StartError) {
        let (machine, invariants) = (&mut self.machine, &self.shared.invariants);
        invariants.note(format_args!("member {} does not start: {error}", machine.number()));
        machine.unplug();
        invariants.stopped(machine.number());
        if !machine.disk.powered() {
            invariants.hit("power cut during a start");
            machine.disk.power_on();
            machine.engine = machine.engine.survivor();
        } else if self.put_back && error.to_string().contains(OUTDATED) {
            invariants.note(format_args!("its next start sets the data aside"));
        } else if !matches!(error, StartError::Join(_)) {
            invariants.violated(format_args!("member {} does not start: {error}", machine.number()));
        }
        sleep(Duration::from_millis(500)).await;
    }

    fn doom(&mut self) {
        self.doomed = Some(Instant::now() + Duration::from_secs(3600));
    }

    async fn live(&mut self, life: &Life) -> Ended {
        loop {
            let order = tokio::select! {
                biased;
                why = life.node.failed() => return self.died(&why),
                order = self.orders.recv() => order,
            };
            let ended = match order {
                None | Some(Order::End) => Some(Ended::ForGood),
                Some(Order::Wipe) => Some(Ended::Wiped),
                Some(Order::Copy) => Some(Ended::Copied),
                Some(Order::Back) => self.copy_is_known_as_old().then_some(Ended::PutBack),
                Some(Order::Calm) => self.calm(),
                Some(Order::Retire) => {
                    self.retires = true;
                    None
                }
                Some(Order::Do(fault)) => self.inject(fault),
            };
            if let Some(ended) = ended {
                return ended;
            }
        }
    }

    /// Whether all members know a later start than the copy has had. One that does not cannot tell the copy from
    /// a member that has been off since, and the two would be a majority: see the guarantees in the manual.
    fn copy_is_known_as_old(&self) -> bool {
        let Some((disk, _)) = &self.copy else { return false };
        let (number, copied) = (Some(self.machine.number()), last_start(disk));
        self.shared.invariants.memberships().iter().all(|members| {
            members.peers.values().any(|peer| setup::number(&peer.peer_urls) == number && peer.start > copied)
        })
    }

    fn died(&self, why: &str) -> Ended {
        let (number, invariants) = (self.machine.number(), &self.shared.invariants);
        if self.retires && why.contains("was removed from the cluster") {
            invariants.hit("removed member ended");
            return Ended::Removed;
        }
        if self.put_back && why.contains(OUTDATED) {
            return Ended::Killed;
        }
        let doomed = self.doomed.is_some_and(|until| Instant::now() < until);
        if !doomed || why.contains("differs from what a majority") {
            invariants.violated(format_args!("member {number} ended without a fault: {why}"));
        }
        let powered = self.machine.disk.powered();
        invariants.hit(if powered {
            "failed write or sync ended the member"
        } else {
            "power cut at a disk call"
        });
        Ended::Cut
    }

    fn calm(&mut self) -> Option<Ended> {
        self.cuts = false;
        self.doomed = self.doomed.map(|_| Instant::now() + CALM);
        self.machine.disk.cut_at_call(None);
        self.machine.disk.fail_at_call(0, DiskFault::Io);
        self.machine.set_free_bytes(u64::MAX);
        let mut latency = self.machine.latency.lock().expect("one thread runs at a time");
        latency.sync_ms = latency.sync_ms.min(20);
        latency.stall = None;
        (!self.machine.disk.powered()).then_some(Ended::Cut)
    }

    fn inject(&mut self, fault: Fault) -> Option<Ended> {
        if fault.kills() {
            self.doom();
        }
        let (machine, invariants) = (&self.machine, &self.shared.invariants);
        match fault {
            Fault::Cut => invariants.hit("power cut while idle"),
            Fault::Kill => invariants.hit("process killed"),
            Fault::Stop => invariants.hit("stopped and started"),
            Fault::FlushBehind(_) | Fault::FlushThenCut(..) => invariants.hit("engine flushed by itself"),
            _ => {}
        }
        match fault {
            Fault::Cut => return Some(Ended::Cut),
            Fault::Kill => return Some(Ended::Killed),
            Fault::Stop => return Some(Ended::Stopped),
            Fault::CutAtCall(calls) => machine.disk.cut_at_call(Some(machine.disk.calls() + calls)),
            Fault::Io(calls) => machine.disk.fail_at_call(machine.disk.calls() + calls, DiskFault::Io),
            Fault::Stall(time) => {
                machine.latency.lock().expect("one thread runs at a time").stall = Some(time);
            }
            Fault::FlushBehind(batches) => machine.engine.flush_behind(batches),
            Fault::FlushThenCut(batches, calls) => {
                machine.engine.flush_behind(batches);
                machine.disk.cut_at_call(Some(machine.disk.calls() + calls));
            }
            Fault::Full(left) => machine.set_free_bytes(left),
            // The invariants keep counting the volume as full: while links are cut, the other members learn
            // late that there is space.
            Fault::Room => machine.disk.set_free_bytes(u64::MAX),
            Fault::Pause(_) | Fault::Quiet => {}
        }
        None
    }

    async fn end(&mut self, life: Life, ended: Ended) {
        match ended {
            Ended::Cut => self.machine.end(life, true).await,
            Ended::Killed => self.machine.end(life, false).await,
            Ended::Stopped | Ended::ForGood | Ended::Removed => self.machine.stop(life).await,
            Ended::Copied => {
                self.machine.stop(life).await;
                self.copy = Some((self.machine.disk.survivor(), self.machine.engine.survivor()));
            }
            Ended::PutBack => {
                self.machine.end(life, true).await;
                if let Some((disk, engine)) = &self.copy {
                    (self.machine.disk, self.machine.engine) = (disk.survivor(), engine.survivor());
                    self.machine.set_free_bytes(u64::MAX);
                    self.put_back = true;
                    self.shared.invariants.hit("old copy of a disk put back");
                }
            }
            Ended::Wiped => {
                self.machine.end(life, true).await;
                self.machine.wipe();
                self.shared.invariants.hit("disk replaced by an empty one");
            }
        }
    }
}
