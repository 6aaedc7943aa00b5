//! One table of histories, through everything that compares two of them. No revision is bumped, so a gap decides nothing.
use std::cmp::Ordering;
use std::fs;
use std::io::Cursor;
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::ancestry::{ForkKind, ForkPoint, Relation};
use bramble_core::members::Incarnation;
use bramble_retention::{BackupFolder, FileBackup, History, NewestState, StoreState, store_name};
use tempfile::TempDir;

use super::single_files::replaced_by_restore_of;
use super::tests::{Store, folder};
use super::{BackupList, ClusterFolder, SaveOptions, SavedCluster, Storage};
use crate::context::Context;

/// All boards have the same flags.
const CLUSTER_ID: u64 = 7;
const NOON_S: u64 = 1_790_000_000;
const YEAR_S: u64 = 365 * 86_400;

/// A single member, as far as its backups show it.
#[derive(Clone)]
struct Board {
    store: Incarnation,
    revision: i64,
    clock_s: u64,
    /// Its history file.
    noted: String,
    /// Its backups, oldest first.
    saved: Vec<FileBackup>,
}

impl Board {
    fn new(store: u64) -> Board {
        let noted = History::before_records(store).noted(1, "").1;
        let store = Incarnation::new(store, None);
        Board { store, revision: 1, clock_s: NOON_S, noted, saved: Vec::new() }.start(0).write(4).save()
    }

    /// `run` names the timeline.
    fn start(mut self, run: u64) -> Board {
        let id = self.store.id;
        self.noted = History::of_start(id, run).noted_by_member(id, self.revision, &self.noted).1;
        self
    }

    fn write(mut self, revisions: i64) -> Board {
        self.revision += revisions;
        self
    }

    fn save(mut self) -> Board {
        self.clock_s += 3600;
        let mut file = FileBackup::new(CLUSTER_ID, self.store.id, self.revision, self.clock_s);
        file.history = Some(self.history());
        self.saved.push(file);
        self
    }

    fn set_clock_back(mut self) -> Board {
        self.clock_s -= YEAR_S;
        self
    }

    fn copy(&self) -> Board {
        Board { saved: Vec::new(), ..self.clone() }
    }

    fn restored(&self, id: u64) -> Board {
        let noted = format!("{} {}", store_name(CLUSTER_ID, self.store.id), self.revision);
        Board { store: Incarnation::restored(id, Some(self.store.id)), noted, ..self.copy() }.start(0)
    }

    fn recovered(&self, id: u64) -> Board {
        let noted = History::of_cluster(self.store.id).noted(self.revision, "").1;
        Board { store: Incarnation::new(id, Some(self.store)), noted, ..self.copy() }.start(0)
    }

    fn history(&self) -> History {
        History::from_note(&self.noted).expect("it has started").0
    }

    fn newest(&self) -> &FileBackup {
        self.saved.last().expect("it has saved")
    }
}

/// A folder and a URL with the same backups.
struct Destinations {
    files: Vec<FileBackup>,
    stick: TempDir,
    storage: Storage,
    _nas: TempDir,
}

impl Destinations {
    async fn of(boards: &[&Board]) -> Destinations {
        let files: Vec<_> = boards.iter().flat_map(|board| board.saved.clone()).collect();
        let stick = tempfile::tempdir().expect("a directory");
        let (nas, storage) = folder();

        for file in &files {
            let mut store = Store::new();
            store.put(1..file.revision as usize);
            let image = store.image_with(file.made_at_s, file.history.as_ref().map(History::to_string));
            fs::write(stick.path().join(name_of(file)), &image).expect("written");

            let cluster = SavedCluster { id: file.cluster, incarnation: file.incarnation };
            let options = SaveOptions { history: file.history.clone(), ..SaveOptions::default() };
            ClusterFolder::of(&storage, cluster)
                .save(cluster, Cursor::new(image), options)
                .await
                .expect("saved");
        }
        Destinations { files, stick, storage, _nas: nas }
    }

    /// Returns the revisions that a blank member and a restore take from the folder, and from the URL. `None` is a question.
    async fn choices(&self) -> [Option<i64>; 3] {
        let by_member = match BackupFolder::new(self.stick.path(), &self.files).candidates()[..] {
            [only] => Some(only.revision),
            _ => None,
        };
        let newest = |list: BackupList| list.newest("place").ok().map(|backup| backup.revision);
        let in_folder = BackupList::in_folder(self.stick.path()).expect("listed");
        let at_url = BackupList::find(&self.storage).await.expect("listed");
        [by_member, newest(in_folder), newest(at_url)]
    }

    /// Returns whether the folder and the URL would stop the board's next start.
    async fn stop(&self, board: &Board) -> [bool; 2] {
        let history = board.history();
        let own = StoreState { history: Some(&history), revision: board.revision };
        let mut of_store = self.files.iter().filter(|file| file.incarnation == board.store.id);

        let cluster = SavedCluster { id: CLUSTER_ID, incarnation: board.store.id };
        let folder = ClusterFolder::of(&self.storage, cluster);
        let reply =
            folder.timelines_above(own, cluster, None, Context::without_service()).await.expect("listed");
        [of_store.any(|file| own.is_behind(file.state())), !reply.backups.is_empty()]
    }
}

fn name_of(file: &FileBackup) -> String {
    let FileBackup { cluster, incarnation, revision, made_at_s, .. } = file;
    let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(*made_at_s));
    format!(
        "bramble-{cluster:016x}-{incarnation:016x}-{revision}-{}.image",
        date.to_string().replace(['-', ':'], "")
    )
}

/// What the second board of a row is to the first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Second {
    /// Its backups supersede the first's.
    Continuation,
    /// The same, and the first is an old copy of its card.
    LaterSelf,
    /// The owner must choose between their backups, and both serve.
    Rival,
}

#[tokio::test]
async fn all_callers_agree_on_each_history() {
    use Second::{Continuation, LaterSelf, Rival};
    let forked_by = |by| Relation::Ancestor(ForkPoint { revision: None, by });
    let by_restore = forked_by(ForkKind::Restore);
    let shop = Board::new(1);
    let rebooted = shop.clone().start(1).write(1).save();

    for (case, first, second, expected, at_start) in [
        ("a restore", shop.clone(), shop.restored(2), Continuation, by_restore),
        (
            "a restore, and a clock set back",
            shop.clone(),
            shop.restored(2).set_clock_back(),
            Continuation,
            by_restore,
        ),
        ("a drill", rebooted.clone(), shop.restored(2), Rival, by_restore),
        (
            "a drill, and a clock set back",
            shop.clone().set_clock_back().write(1).save(),
            shop.restored(2),
            Rival,
            by_restore,
        ),
        ("a recovery", shop.clone(), shop.recovered(2), Continuation, forked_by(ForkKind::Recovery)),
        (
            "a recovery that lacks writes",
            rebooted.clone(),
            shop.recovered(2),
            Rival,
            forked_by(ForkKind::Recovery),
        ),
        ("an old card", shop.clone(), shop.copy().start(2), LaterSelf, Relation::Same),
        (
            "an old card with unsaved writes",
            shop.clone().write(2),
            shop.copy().write(2).start(2),
            LaterSelf,
            Relation::Same,
        ),
        ("an old copy of a running card", shop.clone(), shop.copy(), LaterSelf, Relation::Same),
        ("a clock set back", shop.clone(), shop.copy().set_clock_back().start(2), LaterSelf, Relation::Same),
        ("a clone in another shop", rebooted.clone(), shop.copy().start(2), Rival, Relation::Same),
        (
            "a clone of a running card",
            shop.clone().write(1).save(),
            shop.copy().start(2),
            Rival,
            Relation::Same,
        ),
        ("another store with the same flags", shop.clone(), Board::new(2), Rival, Relation::Unrelated),
    ] {
        let second = second.write(9).save();
        let winner = (expected != Rival).then_some(second.revision);

        let destinations = Destinations::of(&[&first, &second]).await;
        assert_eq!(destinations.choices().await, [winner; 3], "{case}");
        assert_eq!(destinations.stop(&first).await, [expected == LaterSelf; 2], "{case}");
        assert_eq!(destinations.stop(&second).await, [false; 2], "{case}");

        // A blank member finds each of them at another destination.
        let [one, other] = [&first, &second].map(|board| NewestState::from(board.newest()));
        assert_eq!(one.order(&other), winner.map(|_| Ordering::Less), "{case}");
        assert_eq!(other.order(&one), winner.map(|_| Ordering::Greater), "{case}");

        assert_eq!(first.store.relation_to(second.store), at_start, "{case}");
    }
}

#[tokio::test]
async fn a_restore_of_one_shop_does_not_supersede_its_clone() {
    let shop = Board::new(1);
    let first = shop.clone().start(1).write(1).save();
    let second = shop.copy().start(2).write(9).save();
    let before = Destinations::of(&[&first, &second]).await;

    let mut restored = second.restored(2);
    let replaced = replaced_by_restore_of(&before.stick.path().join(name_of(second.newest())));
    assert!(replaced.contains(&(second.history().timeline().to_owned(), second.revision)), "{replaced:?}");
    let history = restored.history().continuing(&second.history(), second.revision, usize::MAX);
    restored.noted = history.noted(restored.revision, "").1;
    let restored = restored.write(1).save();

    assert_eq!(Destinations::of(&[&first, &second, &restored]).await.choices().await, [None; 3]);
    assert_eq!(
        Destinations::of(&[&shop, &second, &restored]).await.choices().await,
        [Some(restored.revision); 3]
    );
}

#[tokio::test]
async fn a_clone_is_known_after_the_data_directory_has_forgotten_the_fork() {
    let shop = Board::new(1);
    let run_for_months = |board: Board, first_run: u64| {
        let runs = first_run..first_run + 150;
        runs.fold(
            board,
            |board, run| if run % 50 == 0 { board.start(run).write(1).save() } else { board.start(run) },
        )
    };
    let first = run_for_months(shop.clone(), 1001);
    let second = run_for_months(shop.copy(), 2001).write(9).save();
    assert_eq!(first.history().fork_from(shop.history().timeline()), None);

    let destinations = Destinations::of(&[&first, &second]).await;
    let [_, is_stopped_by_url] = destinations.stop(&first).await;
    assert!(!is_stopped_by_url);
    assert_eq!(destinations.stop(&shop).await, [true; 2]);
}
