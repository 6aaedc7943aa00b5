//! A cluster's life, second by second. It keeps a record of what its clients saw, and of what it has stored.
use std::collections::BTreeSet;
use std::io::Cursor;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use age::secrecy::ExposeSecret;
use bramble_core::codec;
use bramble_core::command::{Action, AuthChange, Command, Entry, Origin, Payload, RequestId};
use bramble_core::engine::Engine;
use bramble_core::engine::mem::Mem;
use bramble_core::snapshot::Export;
use bramble_core::snapshot::image::{ApplyNotes, ChangeBatch, ImageExport, Label};
use bramble_core::store::{self, ReadView, Reader, Writer};
use bramble_core::types::{DeleteRequest, KeyRange, LeaseId, LogId, PutRequest};
use bramble_retention::History;
use bramble_server::testing::shipper::{
    ChainBase, Leadership, Observation, Shipper, ShipperAction, ShipperEvent,
};
use bramble_setup::backups::backup_call::ShipRequest;
use bramble_tests::rng::Rng;
use bramble_tools::testing::repository::{
    BackupList, Choice, ClockAndRandom, ClusterFolder, PruneOptions, PruneReport, Recipients, SaveOptions,
    Tolerance, ship,
};
use bytes::Bytes;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::faulty_storage::contents::Contents;
use crate::faulty_storage::storage::{Client, Files, Kind, garbled};
use crate::faulty_storage::{CLUSTER, opened, restored};

const SECONDS: usize = 120;
const EVERY: Duration = Duration::from_secs(6);
/// The client whose clock the members share. The others have the true time.
const MEMBER: usize = 1;
const KEEP: usize = 3;

type View = <Mem as Engine>::View;

/// The store after an entry.
pub struct SeenState {
    pub contents: Contents,
    /// What the member's clock has shown.
    pub at_s: u64,
}

pub struct SavedFile {
    pub path: String,
    pub batch: ChangeBatch,
}

pub struct SavedBackup {
    pub name: String,
    /// The index of its state, and the oldest revision of its history.
    pub state: usize,
    pub oldest_revision: i64,
    /// The index of its key.
    pub key: usize,
}

struct Member {
    shipper: Shipper<View>,
    notes: ApplyNotes,
    leadership: Leadership,
    is_backup_requested: bool,
    backup: Option<PendingBackup>,
    upload: Option<(ShipRequest, Bytes)>,
    is_finished: bool,
}

struct PendingBackup {
    view: ReadView<View>,
    state: usize,
    made_at_s: u64,
}

pub struct Run {
    rng: Rng,
    pub storage: Client,
    writer: Writer<Mem>,
    reader: Reader<Mem>,
    /// The last one leads. The others are deposed, and ship their rest.
    members: Vec<Member>,
    is_single: bool,
    history: History,
    last_saved_revision: i64,
    /// The second until which the destination is down.
    down_until: usize,
    second: usize,
    keys: Vec<age::x25519::Identity>,
    key_dir: TempDir,
    /// Which faults this run may have.
    may_jump: bool,
    may_damage: bool,
    may_change_key: bool,

    pub states: Vec<SeenState>,
    pub files: Vec<SavedFile>,
    pub backups: Vec<SavedBackup>,
    pub damaged: BTreeSet<String>,
    pub has_jumped: bool,
    pub trace: Vec<String>,
}

impl Run {
    pub fn new(seed: u64) -> Run {
        let mut rng = Rng::from_seed(seed);
        let kind = *rng.pick(&[Kind::Files, Kind::Objects, Kind::ObjectsWithMd5]);
        let (writer, reader) = store::open(Mem::new()).expect("memory");
        let is_single = rng.percent(50);

        let mut run = Run {
            storage: Client::new(Rng::from_seed(rng.next_u64()), kind, Files::new()),
            writer,
            reader,
            members: Vec::new(),
            is_single,
            history: History::of_cluster(CLUSTER.incarnation),
            last_saved_revision: 0,
            down_until: 0,
            second: 0,
            keys: vec![new_key()],
            key_dir: tempfile::tempdir().expect("a directory"),
            may_jump: seed.is_multiple_of(3),
            may_damage: seed.is_multiple_of(2),
            may_change_key: rng.percent(35),
            rng,
            states: Vec::new(),
            files: Vec::new(),
            backups: Vec::new(),
            damaged: BTreeSet::new(),
            has_jumped: false,
            trace: Vec::new(),
        };
        run.record_state();
        run.start_member();
        run
    }

    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns a file with the private keys from this index on.
    pub fn key_file(&self, first: usize) -> PathBuf {
        let path = self.key_dir.path().join(format!("{first}-{}", self.keys.len()));
        let lines: Vec<_> =
            self.keys[first..].iter().map(|key| key.to_string().expose_secret().to_owned()).collect();
        std::fs::write(&path, lines.join("\n")).expect("written");
        path
    }

    pub fn true_now_s(&self) -> u64 {
        unix_s(&self.storage)
    }

    fn clock_s(&self) -> u64 {
        unix_s(&self.storage.numbered(MEMBER))
    }

    fn log(&mut self, what: impl std::fmt::Display) {
        let line = format!("{} revision {}: {what}", self.clock_s(), self.reader.view().revision());
        self.trace.push(line);
    }

    fn image(view: ReadView<View>, made_at_s: u64) -> Vec<u8> {
        let label = Label { made_at_s, cluster: CLUSTER.id, member: 9, version: "1.2.3".into() };
        let mut image = Vec::new();
        ImageExport::of(view, label).write_to(&mut image).expect("memory");
        image
    }

    fn record_state(&mut self) {
        let contents = Contents::of(&Run::image(self.reader.view(), 0));
        self.states.push(SeenState { contents, at_s: self.clock_s() });
    }

    fn apply(&mut self, action: Action) {
        let index = self.writer.applied().map_or(0, |id| id.index + 1);
        let what = format!("{action:?}");
        // A member's own commands need no login.
        let request = RequestId { member: 7, counter: index };
        let command =
            Command { request, origin: Origin::default(), required_version: 1, fence_term: Some(1), action };
        let payload = Payload::Command(codec::encode(&command));
        let applied = self.writer.apply(&[Entry { id: LogId { term: 1, index }, payload }]).expect("memory");

        let now_s = self.clock_s();
        self.members.iter_mut().for_each(|member| member.notes.add(&applied, now_s));
        self.record_state();
        self.log(format_args!("{what:.60} {:?}", self.reader.view().auth()));
    }

    fn write(&mut self) {
        let key = format!("k{}", self.rng.below(6));
        let id = LeaseId(1 + self.rng.below(2) as i64);
        let value = self.rng.next_u64().to_string().into();

        let action = match self.rng.below(30) {
            0 | 1 => Action::LeaseGrant { id, ttl_s: 600 },
            2 => Action::LeaseRevoke { id },
            3 => {
                Action::Compact { revision: (self.reader.view().revision() - self.rng.between(0, 6)).max(1) }
            }
            4 => Action::Delete(DeleteRequest { range: KeyRange::of_prefix("k"), prev_kv: false }),
            5 | 6 => Action::Delete(DeleteRequest { range: KeyRange::of_key(key), prev_kv: false }),
            7..=9 => Action::Put(PutRequest { key: key.into(), value, lease: id, ..PutRequest::default() }),
            10 | 11 => return self.change_users(),
            _ => Action::Put(PutRequest { key: key.into(), value, ..PutRequest::default() }),
        };
        self.apply(action);
    }

    fn change_users(&mut self) {
        let add =
            |name: &str| AuthChange::UserAdd { name: name.into(), password: Bytes::new(), no_password: true };
        let changes = match self.rng.below(4) {
            0 => vec![add("app")],
            1 => vec![AuthChange::UserDelete { name: "app".into() }],
            _ if self.reader.view().auth().enabled => vec![AuthChange::Disable],
            _ => vec![
                add("root"),
                AuthChange::UserGrantRole { user: "root".into(), role: "root".into() },
                AuthChange::Enable,
            ],
        };
        changes.into_iter().for_each(|change| self.apply(Action::Auth(change)));
    }

    fn start_member(&mut self) {
        if self.is_single {
            let timeline = History::of_start(CLUSTER.incarnation, self.rng.next_u64());
            let is_first = self.last_saved_revision == 0;
            self.history = if is_first {
                timeline
            } else {
                timeline.continuing(&self.history, self.last_saved_revision, 100)
            };
        }
        self.members.push(Member {
            shipper: Shipper::new(EVERY, Instant::now()),
            notes: ApplyNotes::default(),
            leadership: Leadership::Confirmed,
            is_backup_requested: false,
            backup: None,
            upload: None,
            is_finished: false,
        });
    }

    fn step(&mut self, at: usize, event: ShipperEvent<View>) {
        let date_s = self.clock_s();
        let member = &mut self.members[at];
        let seen = Observation {
            now: Instant::now(),
            date_s,
            view: self.reader.view(),
            notes: member.notes.clone(),
            leadership: member.leadership,
            is_backup_requested: member.is_backup_requested,
        };

        for action in member.shipper.step(event, &seen).expect("memory") {
            match action {
                ShipperAction::Upload(request, file) => {
                    assert!(member.upload.replace((request, file)).is_none(), "two uploads at once");
                }
                ShipperAction::RequestBackup => member.is_backup_requested = true,
                ShipperAction::WithdrawRequest => member.is_backup_requested = false,
                ShipperAction::Finish => member.is_finished = true,
            }
        }
    }

    fn is_down(&self) -> bool {
        self.second < self.down_until
    }

    fn pending_backup(&self) -> PendingBackup {
        PendingBackup { view: self.reader.view(), state: self.states.len() - 1, made_at_s: self.clock_s() }
    }

    /// Saves and prunes. Returns the ticket.
    async fn save(&mut self, backup: PendingBackup, begins_chain: bool) -> Option<String> {
        if self.is_down() {
            return None;
        }

        let folder = ClusterFolder::of(&opened(&self.storage.numbered(MEMBER)), CLUSTER);
        let key = self.keys.len() - 1;
        let mut options = SaveOptions::default();
        options.recipients =
            Recipients::read(&[self.keys[key].to_public().to_string()], None).expect("a key");
        options.history = Some(self.history.clone());
        options.begins_chain = begins_chain;

        let oldest_revision = backup.view.compacted().max(1);
        let image = Run::image(backup.view, backup.made_at_s);
        let report = folder.save(CLUSTER, Cursor::new(image), options).await.expect("the storage works");
        let saved = report.saved.backup;
        self.last_saved_revision = self.last_saved_revision.max(saved.revision);
        self.log(format_args!("saved {}, begins a chain: {begins_chain}", saved.name()));
        if !report.saved.unchanged {
            self.backups.push(SavedBackup { name: saved.name(), state: backup.state, oldest_revision, key });
        }

        let mut options = PruneOptions::new(KEEP.to_string().parse().expect("a rule"));
        options.before = Some(saved);
        let _ = folder.prune(&options, &mut PruneReport::default()).await;
        report.chain
    }

    /// Begins a backup, or ends one.
    async fn advance_backup(&mut self, at: usize) {
        if let Some(backup) = self.members[at].backup.take() {
            let base = self.save(backup, true).await.map(|ticket| ChainBase { ticket, bytes: 0 });
            self.step(at, ShipperEvent::BackupEnded(base));
        } else if self.members[at].is_backup_requested {
            let backup = self.pending_backup();
            let view = backup.view.clone();
            self.members[at].backup = Some(backup);
            self.members[at].is_backup_requested = false;
            self.step(at, ShipperEvent::BackupBegan(view));
        }
    }

    async fn finish_upload(&mut self, at: usize) {
        let Some((request, file)) = self.members[at].upload.take() else { return };
        if self.is_down() {
            return self.step(at, ShipperEvent::Uploaded(Err("it is down".into())));
        }

        let before = self.paths();
        let reply =
            ship(&opened(&self.storage.numbered(MEMBER)), &request, &file).await.expect("the storage works");
        if let Some(path) = self.paths().difference(&before).next() {
            self.log(format_args!("shipped {path}"));
            self.files
                .push(SavedFile { path: path.clone(), batch: ChangeBatch::decode(&file).expect("a file") });
        }
        self.step(at, ShipperEvent::Uploaded(Ok(reply)));
    }

    fn paths(&self) -> BTreeSet<String> {
        self.storage.state().files.keys().cloned().collect()
    }

    async fn stop_leader(&mut self) {
        let leader = self.members.len() - 1;
        self.step(leader, ShipperEvent::Stop);
        while !self.members[leader].is_finished {
            self.finish_upload(leader).await;
        }
    }

    fn damage(&mut self) {
        let ending = *self.rng.pick(&["/changes/", "/changes/", "/changes/", "/pieces/", ".json"]);
        let is_victim = |(path, (bytes, _)): (&String, &(Bytes, _))| {
            (path.contains(ending) && !bytes.is_empty()).then(|| path.clone())
        };
        let victims: Vec<_> = self.storage.state().files.iter().filter_map(is_victim).collect();
        if victims.is_empty() {
            return;
        }

        let path = self.rng.pick(&victims).clone();
        self.log(format_args!("damage to {path}"));
        let mut state = self.storage.state();
        if self.rng.percent(40) {
            state.files.remove(&path);
        } else if let Some((bytes, _)) = state.files.get_mut(&path) {
            // Not every bit of a manifest matters.
            *bytes = if ending == ".json" {
                bytes.slice(..bytes.len() / 2)
            } else {
                garbled(&mut self.rng, bytes, 1)
            };
        }
        self.damaged.insert(path);
    }

    async fn disturb(&mut self) {
        match self.rng.below(100) {
            0..=2 => {
                self.log("kill");
                self.members.pop();
                self.start_member();
            }
            3 => {
                self.log("restart");
                self.stop_leader().await;
                self.members.pop();
                if self.may_change_key {
                    self.keys.push(new_key());
                }
                self.start_member();
            }
            4 | 5 if !self.is_single => {
                self.log("election");
                let deposed = self.members.last_mut().expect("a leader");
                deposed.leadership = Leadership::Follows;
                deposed.backup = None;
                self.start_member();
            }
            6..=8 => drop(self.save(self.pending_backup(), false).await),
            9..=11 => self.members.last_mut().expect("a leader").is_backup_requested = true,
            12 | 13 => {
                self.log("outage");
                self.down_until = self.second + self.rng.between(2, 20) as usize;
            }
            14..=16 if self.may_jump => {
                self.storage.state().skews_s[MEMBER] = *self.rng.pick(&[0, 0, -20, -1200, 30, 400 * 86_400]);
                self.has_jumped = true;
                self.log("the clock has jumped");
            }
            17..=20 if self.may_damage => self.damage(),
            _ => {}
        }
    }

    pub async fn play(&mut self) -> Result<(), String> {
        for second in 0..SECONDS {
            self.second = second;
            self.disturb().await;
            for at in 0..self.members.len() {
                if self.members[at].backup.is_none() || self.rng.percent(50) {
                    self.advance_backup(at).await;
                }
            }

            for _ in 0..*self.rng.pick(&[0, 0, 0, 1, 1, 3]) {
                self.write();
            }
            for at in 0..self.members.len() {
                self.step(at, ShipperEvent::Tick);
                if self.rng.percent(80) {
                    self.finish_upload(at).await;
                }
            }

            self.check_status().await?;
            sleep(Duration::from_secs(1)).await;
        }
        self.check_retention().await
    }

    /// Unless a file was damaged since, a member that calls everything saved is right.
    async fn check_status(&mut self) -> Result<(), String> {
        let leader = self.members.last().expect("a leader");
        if !leader.shipper.status().is_up_to_date() || !self.damaged.is_empty() {
            return Ok(());
        }

        let backups = BackupList::find(&opened(&self.storage)).await.expect("listed");
        let timeline = backups.timeline("faulty://", self.true_now_s()).map_err(|failure| failure.text)?;
        let key_file = self.key_file(self.keys.len() - 1);
        let newest = Contents::of(
            &restored(&self.storage, timeline, &key_file, Choice::default(), Tolerance::default()).await?,
        );

        let present = &self.states[self.states.len() - 1].contents;
        if (&newest.keys, &newest.access) == (&present.keys, &present.access) {
            Ok(())
        } else {
            Err(format!("all is called saved, but {present:?} restores as {newest:?}"))
        }
    }

    /// The backups of a crash loop, which have no changes, count towards the rules.
    async fn check_retention(&mut self) -> Result<(), String> {
        if self.may_damage || self.has_jumped || self.rng.percent(50) {
            return Ok(());
        }

        self.down_until = 0;
        let first = self.backups.len();
        for _ in 0..KEEP + 4 {
            self.members.clear();
            self.start_member();
            self.apply(Action::Put(PutRequest { key: "start".into(), ..PutRequest::default() }));
            self.save(self.pending_backup(), true).await;
            sleep(Duration::from_secs(1)).await;
        }

        let paths = self.paths();
        let left = self.backups[first..]
            .iter()
            .filter(|backup| paths.iter().any(|path| path.ends_with(&backup.name)))
            .count();
        if left == KEEP { Ok(()) } else { Err(format!("{left} backups of a crash loop are left")) }
    }
}

#[allow(deprecated, reason = "every version of age reads the classic keys")]
fn new_key() -> age::x25519::Identity {
    age::x25519::Identity::generate()
}

fn unix_s(client: &Client) -> u64 {
    client.now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_secs()
}
