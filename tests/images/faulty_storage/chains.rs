//! Every moment of the last day that was reported as saved restores exactly, whatever the storage does.
//!
//! Leaders collect and ship as a member does. They crash, are deposed while a file is under way, and are overtaken by
//! compactions. A pruner and saves by hand run beside them, and clocks jump. `moments/` has real members.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Cursor;
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::codec;
use bramble_core::command::{Action, AuthChange, Command, Entry, Origin, Payload, RequestId};
use bramble_core::engine::Engine;
use bramble_core::engine::mem::Mem;
use bramble_core::snapshot::Export;
use bramble_core::snapshot::image::{ApplyNotes, ChangeCollector, ImageExport, Label};
use bramble_core::store::{self, Reader, Writer};
use bramble_core::types::{DeleteRequest, KeyRange, LeaseId, LogId, PutRequest};
use bramble_retention::History;
use bramble_setup::backups::backup_call::{ShipReply, ShipRequest};
use bramble_tests::rng::Rng;
use bramble_tools::testing::repository::{
    BackupList, Choice, ClockAndRandom, ClusterFolder, PruneOptions, PruneReport, Recipients, SaveOptions,
    Tolerance, ship,
};
use tokio::time::{Instant, sleep};

use super::contents::Contents;
use super::storage::{Client, DAY_S, Files, Kind};
use super::{CLUSTER, opened, restored};
use crate::tools::{EXAMPLE_RECIPIENT, example_key};

const SEEDS: u64 = 6;
const ROUNDS: usize = 40;
const DAY: Duration = Duration::from_secs(DAY_S as u64);
const PRUNER: usize = 4;

/// A file of changes, and what it must restore.
#[derive(Clone)]
struct Sealed {
    request: ShipRequest,
    file: Vec<u8>,
    since: i64,
    revision: i64,
    at: Instant,
    at_s: u64,
}

struct Leader {
    client: Client,
    /// The ticket, and the number of files so far.
    chain: Option<(String, u64, ChangeCollector<<Mem as Engine>::View>)>,
    unsent: Option<Sealed>,
    sealed_at: Instant,
}

struct Run {
    rng: Rng,
    storage: Client,
    writer: Writer<Mem>,
    reader: Reader<Mem>,
    is_encrypted: bool,
    has_clock_jumps: bool,
    /// The states that the store has had at each revision.
    states: BTreeMap<i64, Vec<Contents>>,
    reported: RefCell<Vec<Sealed>>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut rng = Rng::from_seed(seed);
        let kind = *rng.pick(&[Kind::Files, Kind::Objects, Kind::ObjectsWithMd5]);
        let storage = Client::new(Rng::from_seed(rng.next_u64()), kind, Files::new());
        storage.state().delay_max = Duration::from_secs(600);

        let (writer, reader) = store::open(Mem::new()).expect("memory");
        Run {
            is_encrypted: seed.is_multiple_of(3),
            has_clock_jumps: seed.is_multiple_of(2),
            rng,
            storage,
            writer,
            reader,
            states: BTreeMap::new(),
            reported: RefCell::default(),
        }
    }

    fn elect(&mut self) -> Leader {
        let client = self.storage.numbered(1 + self.rng.below(3));
        Leader { client, chain: None, unsent: None, sealed_at: Instant::now() }
    }

    fn image(&self, made_at_s: u64) -> Vec<u8> {
        let label = Label { made_at_s, cluster: CLUSTER.id, member: 9, version: "1.2.3".into() };
        let mut image = Vec::new();
        ImageExport::of(self.reader.view(), label).write_to(&mut image).expect("memory");
        image
    }

    fn write(&mut self) {
        let key = format!("k{}", self.rng.below(6));
        let id = LeaseId(1 + self.rng.below(2) as i64);
        let name = format!("user{}", self.rng.below(2));
        let value = self.rng.next_u64().to_string().into();

        let action = match self.rng.below(20) {
            0 | 1 => Action::LeaseGrant { id, ttl_s: 600 },
            2 => Action::LeaseRevoke { id },
            3 => Action::Auth(AuthChange::RoleAdd { name }),
            4 => Action::Auth(AuthChange::UserAdd { name, password: Default::default(), no_password: true }),
            5 => Action::Auth(AuthChange::UserDelete { name }),
            6 => Action::Compact { revision: self.reader.view().revision() },
            7 => Action::Delete(DeleteRequest { range: KeyRange::of_prefix("k"), prev_kv: false }),
            8 | 9 => Action::Delete(DeleteRequest { range: KeyRange::of_key(key), prev_kv: false }),
            10..=12 => Action::Put(PutRequest { key: key.into(), value, lease: id, ..PutRequest::default() }),
            _ => Action::Put(PutRequest { key: key.into(), value, ..PutRequest::default() }),
        };

        let index = self.writer.applied().map_or(0, |id| id.index + 1);
        let request = RequestId { member: 7, counter: index };
        let command =
            Command { request, origin: Origin::default(), required_version: 1, fence_term: None, action };
        let payload = Payload::Command(codec::encode(&command));
        self.writer.apply(&[Entry { id: LogId { term: 1, index }, payload }]).expect("memory");

        let contents = Contents::of(&self.image(0));
        self.states.entry(self.reader.view().revision()).or_default().push(contents);
    }

    /// Saves and prunes. Returns the ticket.
    async fn save(&self, client: &Client, begins_chain: bool) -> Option<String> {
        let folder = ClusterFolder::of(&opened(client), CLUSTER);
        let recipients: Vec<_> =
            self.is_encrypted.then(|| EXAMPLE_RECIPIENT.to_owned()).into_iter().collect();
        let mut options = SaveOptions::default();
        options.recipients = Recipients::read(&recipients, None).expect("a key");
        options.history = Some(History::of_cluster(CLUSTER.incarnation));
        options.begins_chain = begins_chain;

        let report = folder.save(CLUSTER, Cursor::new(self.image(now_s(client))), options).await.ok()?;
        self.prune(client).await;
        report.chain
    }

    async fn prune(&self, client: &Client) {
        let mut options = PruneOptions::new("1".parse().expect("a rule"));
        options.grace = Duration::ZERO;
        let _ =
            ClusterFolder::of(&opened(client), CLUSTER).prune(&options, &mut PruneReport::default()).await;
    }

    /// Seals a file unless one is waiting, and tries to ship it.
    async fn ship(&self, leader: &mut Leader) {
        if let (None, Some((ticket, files, collector))) = (&leader.unsent, &mut leader.chain) {
            let since = collector.since();
            let at_s = now_s(&leader.client);
            if let Some(file) = collector.seal(at_s).expect("memory") {
                *files += 1;
                let span_s = std::mem::replace(&mut leader.sealed_at, Instant::now()).elapsed().as_secs();
                let request = ShipRequest { ticket: ticket.clone(), number: *files, span_s };
                let revision = collector.revision();
                leader.unsent = Some(Sealed { request, file, since, revision, at: Instant::now(), at_s });
            }
        }

        let Some(sealed) = leader.unsent.take() else { return };
        match ship(&opened(&leader.client), &sealed.request, &sealed.file).await {
            Ok(ShipReply::Stored) => self.reported.borrow_mut().push(sealed),
            Ok(ShipReply::BackupIsGone) => leader.chain = None,
            Err(_) => leader.unsent = Some(sealed),
        }
    }

    async fn round(&mut self, leader: &mut Leader) {
        {
            let mut state = self.storage.state();
            state.faults = *self.rng.pick(&[0, 0, 2, 10, 25]);
            state.is_full = self.rng.percent(5);
            if self.has_clock_jumps {
                state.skews_s[self.rng.below(5)] = *self.rng.pick(&[0, 0, -2 * DAY_S, 400 * DAY_S]);
            }
        }

        if leader.chain.is_none() || self.rng.percent(15) {
            let collector = ChangeCollector::after(self.reader.view());
            if let Some(ticket) = self.save(&leader.client, true).await {
                self.ship(leader).await;
                leader.chain = Some((ticket, 0, collector));
                leader.unsent = None;
            }
        }

        // The leader does not see each write by itself, so a compaction may overtake it.
        for _ in 0..self.rng.between(1, 4) {
            sleep(Duration::from_secs(2)).await;
            (0..self.rng.between(1, 3)).for_each(|_| self.write());
            let now_s = now_s(&leader.client);
            leader.chain.take_if(|(.., collector)| {
                collector.collect(&self.reader.view(), &ApplyNotes::default(), now_s).is_err()
            });
        }

        let pruner = self.storage.numbered(PRUNER);
        match self.rng.below(10) {
            0 => *leader = self.elect(),
            1 => {
                let mut deposed = std::mem::replace(leader, self.elect());
                let collector = ChangeCollector::after(self.reader.view());
                let ((), ticket) = tokio::join!(self.ship(&mut deposed), self.save(&leader.client, true));
                leader.chain = ticket.map(|ticket| (ticket, 0, collector));
            }
            2 => drop(tokio::join!(self.ship(leader), self.save(&pruner, false))),
            _ => drop(tokio::join!(self.ship(leader), self.prune(&pruner))),
        }
        sleep(Duration::from_secs(*self.rng.pick(&[2, 60, 3600, 4 * 3600]))).await;
    }

    /// Restores from a copy of the storage without faults.
    async fn restore(&self, choice: Choice) -> Result<Contents, String> {
        let view = Client::new(Rng::from_seed(0), Kind::Files, self.storage.state().files.clone());
        let backups = BackupList::find(&opened(&view)).await.expect("no faults");
        let timeline = backups.timeline("faulty://", now_s(&self.storage)).map_err(|failure| failure.text)?;

        // These leaders take no notes of where the users have changed.
        let tolerance = Tolerance { accepts_later_users: true, ..Tolerance::default() };
        Ok(Contents::of(&restored(&view, timeline, &example_key(), choice, tolerance).await?))
    }

    /// Returns the number of files that it has checked.
    async fn check(&self) -> Result<usize, String> {
        let mut recent = self.reported.borrow().clone();
        recent.retain(|sealed| sealed.at.elapsed() < DAY);

        for &Sealed { since, revision, at_s, .. } in &recent {
            let end = self.restore(Choice { at: None, revision: Some(revision) }).await?;
            if !self.states[&revision].contains(&end) {
                return Err(format!(
                    "revision {revision} restores as {end:?}, not as {:?}",
                    self.states[&revision]
                ));
            }

            for within in since + 1..revision {
                let state = self.restore(Choice { at: None, revision: Some(within) }).await?;
                if state.keys != self.states[&within][0].keys || !state.has_all_leases() {
                    return Err(format!("revision {within} restores as {state:?}"));
                }
            }

            let at = UNIX_EPOCH + Duration::from_secs(at_s + 1);
            if !self.has_clock_jumps
                && self.restore(Choice { at: Some(at), revision: None }).await?.keys != end.keys
            {
                return Err(format!("the second after {at_s} is not revision {revision}"));
            }
        }
        Ok(recent.len())
    }

    /// Without faults, two more days of changes replace all earlier ones.
    async fn check_that_old_changes_go(&mut self) -> Result<(), String> {
        let old: Vec<_> =
            self.storage.state().files.keys().filter(|path| path.contains("/changes/")).cloned().collect();
        self.storage.state().faults = 0;
        self.storage.state().is_full = false;

        let mut leader = self.elect();
        for _ in 0..4 {
            let revision = self.reader.view().revision();
            while self.reader.view().revision() == revision {
                self.write();
                let now_s = now_s(&leader.client);
                leader.chain.take_if(|(.., collector)| {
                    collector.collect(&self.reader.view(), &ApplyNotes::default(), now_s).is_err()
                });
            }
            sleep(DAY).await;
            self.ship(&mut leader).await;

            let collector = ChangeCollector::after(self.reader.view());
            leader.chain = self.save(&leader.client, true).await.map(|ticket| (ticket, 0, collector));
        }

        let state = self.storage.state();
        old.iter()
            .find(|path| state.files.contains_key(*path))
            .map_or(Ok(()), |path| Err(format!("{path} is left")))
    }
}

fn now_s(client: &Client) -> u64 {
    client.now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_secs()
}

async fn run_with(run: &mut Run) -> Result<usize, String> {
    let mut leader = run.elect();
    let mut checked = 0;
    for round in 1..=ROUNDS {
        run.round(&mut leader).await;
        if round % (ROUNDS / 2) == 0 {
            checked += run.check().await?;
        }
    }
    run.check_that_old_changes_go().await?;
    Ok(checked)
}

#[test]
fn what_was_saved_can_be_restored_at_any_moment_of_the_last_day() {
    let first = Rng::first_seed();
    let seeds = Rng::number("BRAMBLE_STORAGE_SEEDS").unwrap_or(SEEDS);
    let mut checked = 0;

    for seed in first..first + seeds {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        checked += runtime.expect("a runtime").block_on(async {
            let mut run = Run::new(seed);
            run_with(&mut run).await.unwrap_or_else(|violation| {
                println!("{}", run.storage.state().trace.join("\n"));
                panic!("BRAMBLE_SEED={seed} BRAMBLE_STORAGE_SEEDS=1: {violation}");
            })
        });
    }
    println!("{seeds} seeds, {checked} files of changes restored");
    assert!(checked as u64 > 5 * seeds, "changes are hardly ever shipped: {checked}");
}
