//! One run: rounds of saves and prunes under faults, and the invariant during and after each.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bramble_core::snapshot::image::Image;
use bramble_retention::{History, Retention};
use bramble_tests::rng::Rng;
use bramble_tools::testing::repository::{Backup, BackupList, Choice, Timeline, Tolerance};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::states::{SHARED, STATES, State, states};
use super::storage::{CLIENTS, Client, DAY_S, Files, Kind, garbled};
use super::{opened, restored};
use crate::tools::{EXAMPLE_RECIPIENT, example_key};

const ROUNDS: usize = 16;
/// The clients: two members of the original, the member of the copy, and two pruners.
const SENDERS: [usize; 3] = [1, 2, 3];
const COPY: usize = 3;
const PRUNERS: [usize; 2] = [4, 5];

/// What a sender is told.
pub struct Job {
    pub image: Bytes,
    pub history: History,
    pub recipients: Vec<String>,
    pub keep: Retention,
}

/// A version of `bramblectl`.
pub trait Program {
    /// Saves and then prunes. Calls `saved` with the time of the backup as soon as that is reported.
    async fn save(&self, client: &Client, job: Job, saved: impl FnOnce(u64));
    /// Prunes; `at_once` without the day between marking and deleting.
    async fn prune(&self, client: &Client, keep: Retention, at_once: bool);
}

/// A backup that was reported as saved.
#[derive(Clone, Copy, Debug)]
struct Reported {
    store: usize,
    step: usize,
    made_at_s: u64,
}

pub struct World {
    pub storage: Client,
    rng: RefCell<Rng>,
    keep: Retention,
    is_encrypted: bool,
    pub has_copy: bool,
    /// The state that the original and the copy have reached.
    steps: RefCell<[usize; 2]>,
    reported: RefCell<Vec<Reported>>,
    count: RefCell<usize>,
}

impl Reported {
    fn state(&self) -> &'static State {
        &states(self.store)[self.step]
    }

    /// Returns the revision and the time of its backup.
    fn name(&self) -> (i64, u64) {
        (self.state().revision, self.made_at_s)
    }

    /// A state from before the copy was made is one of both stores.
    fn is_of(&self, store: usize) -> bool {
        store == self.store || self.step < SHARED
    }
}

impl World {
    /// No request is delayed by more than `delay_max`.
    pub fn new(seed: u64, delay_max: Duration) -> World {
        let mut rng = Rng::from_seed(seed);
        let kind = *rng.pick(&[Kind::Files, Kind::Files, Kind::Objects, Kind::ObjectsWithMd5]);
        let storage = Client::new(Rng::from_seed(rng.next_u64()), kind, Files::new());
        storage.state().delay_max = delay_max;
        World {
            storage,
            keep: rng.pick(&["1", "1", "2", "3", "daily=2"]).parse().expect("a rule"),
            is_encrypted: rng.percent(40),
            has_copy: rng.percent(50),
            steps: RefCell::new([0, SHARED]),
            reported: RefCell::default(),
            count: RefCell::default(),
            rng: RefCell::new(rng),
        }
    }

    /// Returns how many saves reported success.
    pub fn reported(&self) -> usize {
        *self.count.borrow()
    }

    /// Returns all requests so far.
    pub fn trace(&self) -> String {
        self.storage.state().trace.join("\n")
    }

    fn percent(&self, percent: u32) -> bool {
        self.rng.borrow_mut().percent(percent)
    }

    /// Returns a time of any magnitude, often none.
    fn span(&self) -> Duration {
        let mut rng = self.rng.borrow_mut();
        let most_ms = *rng.pick(&[0, 0, 100, 500, 2000, 60_000, DAY_S * 1000]);
        Duration::from_millis(rng.between(0, most_ms) as u64).min(self.storage.state().delay_max)
    }

    /// Runs the rounds.
    ///
    /// # Errors
    /// Says which backup is lost.
    pub async fn run(&self, program: &impl Program) -> Result<(), String> {
        for _ in 0..ROUNDS {
            self.change_conditions();
            if self.percent(20) {
                self.rot().await;
            }

            let senders = SENDERS.into_iter().filter(|number| *number != COPY || self.has_copy);
            let chosen: Vec<_> = senders.chain(PRUNERS).filter(|_| self.percent(65)).collect();
            let clients = chosen.into_iter().map(|number| self.act(program, number).boxed_local());
            let clocks = async {
                sleep(self.span()).await;
                self.change_a_clock();
            };

            let midway = async {
                sleep(self.span()).await;
                self.check().await
            };
            tokio::join!(join_all(clients), clocks, midway).2?;
            self.check().await?;
            let pause = self.span() * 2;
            sleep(pause).await;
        }
        Ok(())
    }

    fn change_conditions(&self) {
        self.change_a_clock();
        let mut rng = self.rng.borrow_mut();
        let mut state = self.storage.state();
        state.faults = *rng.pick(&[0, 2, 5, 10, 25]);
        state.is_full = rng.percent(8);

        // Like two boards with one schedule, whose backups want the same name.
        if rng.percent(30) {
            let mut steps = self.steps.borrow_mut();
            *steps = [steps[0].max(steps[1]); 2];
            state.skews_s = [0; CLIENTS];
        }
    }

    /// Damages a stored piece. No protocol can keep the backups that this ruins, but the others must stay.
    async fn rot(&self) {
        // Lets the requests end that are under way: a prune cannot know of damage after it has verified.
        let quiet = self.storage.state().delay_max.min(Duration::from_secs(3 * DAY_S as u64));
        sleep(quiet + Duration::from_millis(20)).await;
        {
            let mut state = self.storage.state();
            let pieces: Vec<_> =
                state.files.keys().filter(|path| path.contains("/pieces/")).cloned().collect();
            let Some(path) = pieces.get(self.rng.borrow_mut().below(pieces.len() + 1)) else { return };
            let (bytes, modified) = state.files[path].clone();
            let rotten = garbled(&mut self.rng.borrow_mut(), &bytes, 8);
            state.files.insert(path.clone(), (rotten, modified));
            state.trace.push(format!("{path} rots"));

            if self.percent(50) {
                state.listed_as.entry(path.clone()).or_insert(bytes);
                if self.percent(50) {
                    state.unreadable.push(path.clone());
                }
            }
        }

        let restored = self.restore_all().await;
        self.reported
            .borrow_mut()
            .retain(|reported| restored.get(&reported.name()).is_some_and(Result::is_ok));
    }

    fn change_a_clock(&self) {
        let mut rng = self.rng.borrow_mut();
        let whose = rng.below(6);
        let skew_s = *rng.pick(&[0, 0, 0, 0, 1, -1, 2 * DAY_S, -2 * DAY_S, 400 * DAY_S]);
        self.storage.state().skews_s[whose] = skew_s;
    }

    /// Lets a client save or prune, after a while. It may crash.
    async fn act(&self, program: &impl Program, number: usize) {
        sleep(self.span()).await;
        let work = async {
            if SENDERS.contains(&number) {
                self.save(program, number, self.percent(60)).await
            } else {
                program.prune(&self.storage.numbered(number), self.keep.clone(), self.percent(50)).await
            }
        };
        let life = if self.percent(15) { self.span() } else { Duration::MAX };
        let _ = timeout(life, work).await;
    }

    async fn save(&self, program: &impl Program, number: usize, has_changed: bool) {
        let store = usize::from(number == COPY);
        let step = {
            let step = &mut self.steps.borrow_mut()[store];
            *step = (*step + usize::from(has_changed)).min(STATES - 1);
            *step
        };
        let job = Job {
            image: states(store)[step].image.clone(),
            history: history(store),
            recipients: self.is_encrypted.then(|| EXAMPLE_RECIPIENT.to_owned()).into_iter().collect(),
            keep: self.keep.clone(),
        };

        let saved = |made_at_s| {
            let reported = Reported { store, step, made_at_s };
            self.storage.state().trace.push(format!("client {number}: {reported:?}"));
            self.reported.borrow_mut().push(reported);
            *self.count.borrow_mut() += 1;
        };
        program.save(&self.storage.numbered(number), job, saved).await;
    }

    /// Returns a copy of the storage without faults.
    fn view(&self) -> Client {
        Client::new(Rng::from_seed(0), Kind::Files, self.storage.state().files.clone())
    }

    /// Restores a backup, and returns the checksum of its contents.
    async fn restore(&self, view: &Client, backup: &Backup) -> Result<u32, String> {
        let timeline = Timeline::of_backup(backup);
        let image = restored(view, timeline, &example_key(), Choice::default(), Tolerance::default()).await?;
        Ok(Image::open(&image[..]).expect("an image").ended().content)
    }

    /// Restores every backup. Returns the results by revision and time.
    async fn restore_all(&self) -> BTreeMap<(i64, u64), Result<u32, String>> {
        let view = self.view();
        let mut restored = BTreeMap::new();
        for backup in BackupList::find(&opened(&view)).await.expect("no faults").0 {
            restored.insert((backup.revision, backup.made_at_s), self.restore(&view, &backup).await);
        }
        restored
    }

    /// Checks the invariant.
    async fn check(&self) -> Result<(), String> {
        let reported = self.reported.borrow().clone();
        let kept: Vec<_> = reported.iter().filter(|reported| self.is_kept(reported)).collect();
        let restored = self.restore_all().await;
        for reported in kept {
            match restored.get(&reported.name()) {
                Some(content) if *content == Ok(reported.state().content) => {}
                Some(content) => return Err(format!("{reported:?} was saved, but restores as {content:?}")),
                None => return Err(format!("{reported:?} was saved and is to be kept, but is gone")),
            }
        }

        for reported in &reported {
            let later = [0, 1].into_iter().filter(|store| reported.is_of(*store)).flat_map(states);
            let mut later = later.filter(|state| state.revision >= reported.state().revision);
            if !later.any(|state| restored.values().any(|content| *content == Ok(state.content))) {
                return Err(format!("neither {reported:?} nor a later backup restores: {restored:#?}"));
            }
        }
        Ok(())
    }

    /// Returns whether retention keeps a backup among all that its store has ever written.
    fn is_kept(&self, reported: &Reported) -> bool {
        let own = reported.name();
        let is_of_store = |by: usize| reported.is_of(usize::from(by == COPY));
        let state = self.storage.state();
        let all = state.manifests.iter().filter(|(_, by)| is_of_store(*by)).filter_map(|(path, _)| {
            let (made_at_s, revision) = path.rsplit('/').next()?.strip_suffix(".json")?.split_once('-')?;
            Some((revision.parse().ok()?, made_at_s.parse().ok()?))
        });

        // Within a revision the order is the repository's, so all others may be newer.
        let newer: BTreeSet<(i64, u64)> = all.filter(|other| other.0 >= own.0 && *other != own).collect();
        let times: Vec<_> = newer.iter().rev().chain([&own]).map(|(_, made_at_s)| *made_at_s).collect();
        self.keep.kept(&times).contains(&newer.len())
    }

    /// Ends all faults. One save then gives each store a newest backup, and two prunes leave nothing that is not needed.
    ///
    /// # Errors
    /// Says what is missing or left over.
    pub async fn recover(&self, program: &impl Program) -> Result<(), String> {
        {
            let mut state = self.storage.state();
            state.faults = 0;
            state.is_full = false;
            state.skews_s = [0; CLIENTS];
        }
        sleep(Duration::from_secs(10 * DAY_S as u64)).await;

        for (store, number) in [(0, SENDERS[0]), (1, COPY)].into_iter().take(1 + usize::from(self.has_copy)) {
            let before = self.reported();
            self.save(program, number, false).await;
            let view = self.view();
            let url = format!("faulty://?history={}", history(store).timeline());
            let backups = BackupList::find(&opened(&view)).await.expect("no faults");
            let newest = backups.newest(&url).map_err(|failure| failure.text)?;
            let content = self.restore(&view, newest).await?;
            let step = self.steps.borrow()[store];
            if self.reported() == before || content != states(store)[step].content {
                return Err(format!(
                    "without faults, state {step} of store {store} does not become the newest backup"
                ));
            }
        }

        for _ in 0..2 {
            sleep(Duration::from_secs(DAY_S as u64 + 60)).await;
            program.prune(&self.storage, self.keep.clone(), false).await;
        }

        self.check().await?;
        let files = self.storage.state().files.clone();
        let manifests = files.iter().filter(|(path, _)| path.ends_with(".json"));
        let manifests: String = manifests.map(|(_, (bytes, _))| String::from_utf8_lossy(bytes)).collect();
        let is_unused = |path: &str| {
            path.split_once("/pieces/").is_some_and(|(_, name)| !manifests.contains(&name[..32]))
        };
        files
            .keys()
            .find(|path| path.ends_with(".unverified") || path.ends_with(".part") || is_unused(path))
            .map_or(Ok(()), |path| Err(format!("{path} is left")))
    }
}

/// Returns the history of the original (0) or the copy (1).
fn history(store: usize) -> History {
    match store {
        0 => History::of_start(0, 0),
        _ => History::of_start(0, 1).continuing(&history(0), states(0)[SHARED - 1].revision, 1),
    }
}
