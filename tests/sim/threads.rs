//! Threads that run one at a time. A task on the world's runtime gives each thread its turn and waits until
//! the thread yields, which it does where the product's threads sleep: at their bells and at disk calls. So
//! the threads share the runtime's virtual time, and the runtime decides the order of all steps.
use std::cell::RefCell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bramble_server::node::seams::{Bell, Body, Tasks, Thread, Threads};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::invariants::Invariants;

/// The product's threads need little stack.
const STACK_BYTES: usize = 1 << 20;

thread_local! {
    /// How this thread yields; `None` in the runtime's own thread.
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

struct Turn {
    yields: Sender<Yield>,
    again: Receiver<bool>,
}

/// Why a thread yields.
enum Yield {
    Wait(Arc<SimBell>, Duration),
    Sleep(Duration),
}

/// Yields, and returns true if the thread was woken before its time was over. In the runtime's own thread it
/// does nothing: a disk call there takes no time.
fn yield_turn(word: Yield) -> bool {
    TURN.with_borrow(|turn| {
        let Some(turn) = turn else { return false };
        let again = turn.yields.send(word).ok().and_then(|()| turn.again.recv().ok());
        again.unwrap_or_else(|| {
            // The world has ended, and its process is about to.
            loop {
                std::thread::park();
            }
        })
    })
}

/// Lets virtual time pass for this thread while others run.
pub fn pass(time: Duration) {
    yield_turn(Yield::Sleep(time));
}

/// Implements the product's threads, bells and tasks.
pub struct SimThreads {
    pub handle: Handle,
    pub invariants: Arc<Invariants>,
}

impl SimThreads {
    fn start(&self, name: &'static str, body: Body) -> io::Result<Arc<Actor>> {
        let (yields, words) = channel();
        let (go, again) = channel();
        let handle = self.handle.clone();
        let run = move || {
            if again.recv().is_err() {
                return;
            }
            // Gives the thread the runtime's virtual clock.
            let _inside = handle.enter();
            TURN.set(Some(Turn { yields, again }));
            body();
            TURN.set(None);
        };
        std::thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(run)?;
        let ended = Arc::new(SimBell::default());
        let actor =
            Arc::new(Actor { name, cue: Mutex::new((go, words)), over: AtomicBool::new(false), ended });
        self.handle.spawn(drive(actor.clone(), self.invariants.clone()));
        Ok(actor)
    }
}

impl Threads for SimThreads {
    fn spawn(&self, name: &'static str, body: Body) -> io::Result<Box<dyn Thread>> {
        Ok(Box::new(SimThread(self.start(name, body)?)))
    }

    fn work(&self, body: Body) {
        self.start("work", body).expect("a thread for a test");
    }

    fn bell(&self) -> Arc<dyn Bell> {
        Arc::new(SimBellHandle(Arc::default()))
    }

    fn tasks(&self) -> io::Result<Tasks> {
        Ok(Tasks::at(self.handle.clone()))
    }

    fn tasks_may_block(&self) -> bool {
        let may = self.invariants.works_in_place();
        if may {
            // The work is no turn of a thread, so the invariants are checked before any task that it wakes.
            let invariants = self.invariants.clone();
            self.handle.spawn(async move { invariants.turn_ended("raft") });
        }
        may
    }
}

struct Actor {
    name: &'static str,
    cue: Mutex<(Sender<bool>, Receiver<Yield>)>,
    over: AtomicBool,
    ended: Arc<SimBell>,
}

impl Actor {
    /// Lets the thread run until it yields; `None` when it has ended.
    fn turn(&self, woken: bool) -> Option<Yield> {
        let cue = self.cue.lock().unwrap_or_else(PoisonError::into_inner);
        let word = cue.0.send(woken).ok().and_then(|()| cue.1.recv().ok());
        if word.is_none() && !self.over.swap(true, Ordering::SeqCst) {
            self.ended.rung.notify_one();
        }
        word
    }
}

/// Runs a thread, turn by turn.
async fn drive(actor: Arc<Actor>, invariants: Arc<Invariants>) {
    let mut woken = true;
    loop {
        if let Some(pause) = invariants.preemption() {
            sleep(pause).await;
        }
        invariants.turn_begins(actor.name, woken);
        let word = actor.turn(woken);
        invariants.turn_ended(actor.name);
        match word {
            None => return,
            Some(Yield::Wait(bell, pause)) => woken = timeout(pause, bell.rung.notified()).await.is_ok(),
            Some(Yield::Sleep(pause)) => {
                sleep(pause).await;
                woken = false;
            }
        }
    }
}

struct SimThread(Arc<Actor>);

impl Thread for SimThread {
    fn join(self: Box<Self>) {
        let inside = TURN.with_borrow(Option::is_some);
        while !self.0.over.load(Ordering::SeqCst) {
            if inside {
                yield_turn(Yield::Wait(self.0.ended.clone(), Duration::from_secs(3600)));
            } else {
                // No time can pass in the runtime's own thread: a start that failed ends the threads it
                // began.
                while self.0.turn(true).is_some() {}
            }
        }
    }
}

#[derive(Default)]
struct SimBell {
    rung: Notify,
}

struct SimBellHandle(Arc<SimBell>);

impl Bell for SimBellHandle {
    fn ring(&self) {
        self.0.rung.notify_one();
    }

    fn wait(&self, pause: Duration) -> bool {
        yield_turn(Yield::Wait(self.0.clone(), pause))
    }
}
