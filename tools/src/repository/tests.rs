use std::collections::BTreeSet;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use age::secrecy::ExposeSecret;
use bramble_core::codec;
use bramble_core::command::{Action, Command, Entry, Origin as CommandOrigin, Payload, RequestId};
use bramble_core::engine::mem::Mem;
use bramble_core::snapshot::Export;
use bramble_core::snapshot::image::{Image, ImageExport, Label, Totals};
use bramble_core::store::{self, Reader, Writer};
use bramble_core::types::{LeaseId, LogId, PutRequest};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::*;
use crate::cli::report::Failure;
use crate::context::Context;

pub(super) const CLUSTER: SavedCluster = SavedCluster { id: 7, incarnation: 70 };
const MADE_AT_S: u64 = 1_790_000_000;

/// A store whose states are saved.
pub(super) struct Store(Writer<Mem>, Reader<Mem>);

impl Store {
    pub(super) fn new() -> Store {
        let (writer, reader) = store::open(Mem::new()).expect("memory");
        Store(writer, reader)
    }

    /// Puts keys whose values do not compress, and that end in these numbers.
    pub(super) fn put(&mut self, keys: std::ops::Range<usize>) {
        for key in keys {
            let index = self.0.applied().map_or(0, |id| id.index + 1);
            let value: Vec<u8> =
                (0..32).flat_map(|part| Sha256::digest([index as u8, (index >> 8) as u8, part])).collect();
            let key = format!("key{key:05}");
            let put = PutRequest {
                key: key.into(),
                value: value.into(),
                lease: LeaseId::NONE,
                ..PutRequest::default()
            };

            let command = Command {
                request: RequestId { member: 7, counter: index },
                origin: CommandOrigin::default(),
                required_version: 1,
                fence_term: None,
                action: Action::Put(put),
            };
            let payload = Payload::Command(codec::encode(&command));
            self.0.apply(&[Entry { id: LogId { term: 1, index }, payload }]).expect("memory");
        }
    }

    pub(super) fn image(&self) -> Vec<u8> {
        self.image_at(MADE_AT_S)
    }

    fn image_at(&self, made_at_s: u64) -> Vec<u8> {
        self.image_with(made_at_s, None)
    }

    pub(super) fn image_with(&self, made_at_s: u64, timelines: Option<String>) -> Vec<u8> {
        let label = Label { made_at_s, cluster: 7, member: 9, version: "1.2.3".into() };
        let mut file = Vec::new();
        ImageExport::of(self.1.view(), label).with_timelines(timelines).write_to(&mut file).expect("memory");
        file
    }
}

pub(super) fn folder() -> (TempDir, Storage) {
    let dir = tempfile::tempdir().expect("a directory");
    let storage =
        Storage::open(&format!("file://{}/backups", dir.path().display()), Context::without_service())
            .expect("a folder");
    (dir, storage)
}

pub(super) async fn fetched(
    storage: &Storage,
    choice: Choice,
    identity: Option<&Path>,
) -> Result<Vec<u8>, Failure> {
    let scratch = tempfile::tempdir().expect("a directory");
    let backups = BackupList::find(storage).await?;
    let timeline = backups.timeline(storage.url(), storage.now_s())?;
    let to = scratch.path().join("image");
    let identities = identity.map(|file| Identities::read(file, Context::without_service())).transpose()?;
    let mut reader = TimelineReader::new(storage, timeline, identities, Context::without_service());
    reader
        .write_file(choice, Tolerance::default(), &to, scratch.path())
        .await
        .map_err(|error| error.failure)?;
    Ok(fs::read(to).expect("written"))
}

fn pieces(dir: &TempDir) -> BTreeSet<String> {
    let folder = dir.path().join("backups").join(CLUSTER.folder()).join("pieces");
    let names = fs::read_dir(folder).expect("made").map(|entry| entry.expect("one").file_name());
    names.map(|name| name.into_string().expect("text")).collect()
}

/// Returns the files below a directory.
fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("one").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

/// Lets two days pass for the files below a directory.
fn make_old(folder: &Path) {
    for path in files(folder) {
        let file = fs::File::options().write(true).open(path).expect("a file");
        file.set_modified(std::time::SystemTime::now() - 2 * GRACE).expect("set");
    }
}

pub(super) async fn save(
    storage: &Storage,
    cluster: SavedCluster,
    image: impl std::io::Read + Send + 'static,
    recipients: Option<Recipients>,
) -> Result<Saved, Failure> {
    let options = SaveOptions { recipients, ..SaveOptions::default() };
    Ok(ClusterFolder::of(storage, cluster).save(cluster, image, options).await?.saved)
}

async fn prune(
    storage: &Storage,
    backups: &BackupList,
    retention: &bramble_retention::Retention,
    dry_run: bool,
) -> Result<Pruned, Failure> {
    let options = PruneOptions { dry_run, ..PruneOptions::new(retention.clone()) };
    let mut report = PruneReport::default();
    for path in backups.0.iter().map(|backup| &backup.folder).collect::<std::collections::BTreeSet<_>>() {
        ClusterFolder::at(storage, path).prune(&options, &mut report).await?;
    }
    Ok(report.removed)
}

#[tokio::test]
async fn backups_round_trip_and_upload_only_new_pieces() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..3000);
    let first = store.image();
    let saved = save(&storage, CLUSTER, Cursor::new(first.clone()), None).await.expect("saved");
    let (new, all) = saved.pieces;
    assert!(new == all && all > 10 && !saved.unchanged, "{saved:?}");

    let again = save(&storage, CLUSTER, Cursor::new(first.clone()), None).await.expect("saved");
    assert!(again.unchanged && again.pieces.0 == 0 && again.backup == saved.backup, "{again:?}");

    store.put(0..20);
    let second = store.image();
    // An upload that a power cut ended left half a file.
    fs::write(dir.path().join("backups").join(CLUSTER.folder()).join("pieces/0123.unverified"), "half")
        .expect("written");
    let later = save(&storage, CLUSTER, Cursor::new(second.clone()), None).await.expect("saved");
    assert!(later.pieces.0 <= 2 && later.sent * 10 < saved.sent, "{later:?}");

    let newest = Choice::default();
    assert!(fetched(&storage, newest, None).await.expect("there") == second);
    assert!(fetched(&storage, Choice::of_revision(3001), None).await.expect("there") == first);
    for revision in [5, 3010] {
        let image = fetched(&storage, Choice::of_revision(revision), None).await.expect("in the history");
        assert_eq!(Image::open(&image[..]).expect("an image").head().revision, revision);
    }
    let failure = fetched(&storage, Choice::of_revision(9000), None).await.expect_err("too late");
    assert!(failure.text.contains("no state with revision 9000"), "{}", failure.text);
}

#[tokio::test]
async fn saves_within_one_second_stay_one_history() {
    let (_dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..1);
    // With another key, the same revision gets a backup of its own.
    for _ in 0..3 {
        let recipients = Recipients::read(&[classic_key().to_public().to_string()], None).expect("a key");
        save(&storage, CLUSTER, Cursor::new(store.image()), recipients).await.expect("saved");
    }

    store.put(1..2);
    save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved");

    let backups = BackupList::find(&storage).await.expect("listed");
    let offsets_s: Vec<u64> = backups.0.iter().map(|backup| backup.made_at_s - MADE_AT_S).collect();
    assert_eq!(lineage::lineages(&backups.0, None).len(), 1, "{offsets_s:?}");
    assert_eq!(offsets_s, [0, 1, 2, 2]);
}

#[tokio::test]
async fn without_a_history_only_a_store_that_went_back_starts_a_second_one() {
    const YEARS_S: u64 = 100_000_000;
    // Each save has a number of writes and a time. `is_of_file` applies to all.
    for (case, saves, is_of_file, histories) in [
        ("in order", &[(1, 0), (2, 60), (3, 120)][..], false, 1),
        ("a gap in a run of seconds", &[(1, 0), (2, 2), (3, 0), (4, 1)], false, 1),
        ("a clock that is set back", &[(1, 3600), (2, 0), (3, 60), (4, 3600), (5, 7200)], false, 1),
        ("set back twice", &[(1, 7200), (2, 3600), (3, 0), (4, 60)], false, 1),
        ("a clock that was years ahead", &[(1, 0), (2, YEARS_S), (3, 60), (4, 120)], false, 1),
        ("a store that went back", &[(1, 0), (4, 60), (2, 120)], false, 2),
        ("and after a clock that was set back", &[(1, 3600), (2, 0), (5, 60), (3, 120)], false, 2),
        ("and after one that was years ahead", &[(1, YEARS_S), (3, 0), (5, 60), (2, 120)], false, 2),
        ("an old file of a store that went back", &[(2, 120), (4, 60)], true, 2),
    ] {
        let (_dir, storage) = folder();
        let folder = ClusterFolder::of(&storage, CLUSTER);
        let mut is_shared = false;
        for (writes, offset_s) in saves {
            let mut store = Store::new();
            store.put(0..*writes);
            let image = Cursor::new(store.image_at(MADE_AT_S + offset_s));
            let options = SaveOptions { is_of_file, ..SaveOptions::default() };
            let saved = folder.save(CLUSTER, image, options).await.expect("saved").saved;
            is_shared |= folder.is_shared_with(&saved.backup).await.expect("listed");
        }

        let backups = BackupList::find(&storage).await.expect("listed");
        assert_eq!(
            (lineage::lineages(&backups.0, None).len(), is_shared),
            (histories, histories > 1),
            "{case}"
        );
    }
}

/// Makes a key like age-keygen does by default.
#[allow(deprecated)]
fn classic_key() -> age::x25519::Identity {
    age::x25519::Identity::generate()
}

#[tokio::test]
async fn encrypted_backups_need_the_private_key() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..300);
    let identity = classic_key();
    let key = dir.path().join("key.txt");
    let other = dir.path().join("other.txt");
    fs::write(&key, format!("# a comment\r\n{}\r\n", identity.to_string().expose_secret())).expect("written");
    fs::write(&other, age::pq::Identity::generate().to_string().expose_secret()).expect("written");

    let public = vec![identity.to_public().to_string()];
    let recipients = || Recipients::read(&public, None).expect("a public key");
    let image = store.image();
    save(&storage, CLUSTER, Cursor::new(image.clone()), recipients()).await.expect("saved");

    let again = save(&storage, CLUSTER, Cursor::new(image.clone()), recipients()).await.expect("saved");
    assert!(again.unchanged, "the pieces keep their names: {again:?}");
    for name in pieces(&dir) {
        let piece = fs::read(dir.path().join("backups").join(CLUSTER.folder()).join("pieces").join(name));
        assert!(piece.expect("there").starts_with(b"age-encryption.org/v1"));
    }

    assert!(fetched(&storage, Choice::default(), Some(&key)).await.expect("the key") == image);
    let failure = fetched(&storage, Choice::default(), None).await.expect_err("no key").text;
    assert!(failure.contains("--identity FILE"), "{failure}");
    let failure = fetched(&storage, Choice::default(), Some(&other)).await.expect_err("another key").text;
    assert!(failure.contains("cannot be decrypted"), "{failure}");
    let private = Recipients::read(&[identity.to_string().expose_secret().to_owned()], None);
    let failure = private.err().expect("a private key is refused").text;
    assert!(!failure.contains(identity.to_string().expose_secret()), "{failure}");
    fs::write(&other, "# no key\n").expect("written");
    let empty = Recipients::read(&[other.display().to_string()], None);
    let failure = empty.err().expect("never unencrypted by mistake").text;
    assert!(failure.contains("no public key"), "{failure}");
}

#[tokio::test]
async fn errors_name_the_missing_or_damaged_piece() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..2000);
    save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved");

    let folder = dir.path().join("backups").join(CLUSTER.folder()).join("pieces");
    let name = pieces(&dir).pop_last().expect("some");
    let whole = fs::read(folder.join(&name)).expect("there");
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    for wrong in [damaged, whole[..whole.len() - 3].to_vec(), Vec::new()] {
        fs::write(folder.join(&name), wrong).expect("written");
        let failure = fetched(&storage, Choice::default(), None).await.expect_err("damaged").text;
        assert!(failure.contains(&name), "{failure}");
    }

    fs::write(folder.join(&name), &whole).expect("written");
    let reader = ClusterFolder::of(&storage, CLUSTER);
    let listing = reader.list().await.expect("listed");
    fs::remove_file(folder.join(&name)).expect("there");

    // A file that disappears after the listing is missing, not damaged.
    let all: Vec<_> = listing.pieces.keys().copied().collect();
    let missing_pieces =
        reader.missing_pieces(&listing, &all, folder::Requirement::Checksum).await.expect("read");
    let failure = reader.missing_piece_error(&listing, missing_pieces[0], folder::Requirement::Checksum).text;
    assert!(failure.contains("is missing"), "{failure}");

    let failure = fetched(&storage, Choice::default(), None).await.expect_err("removed").text;
    assert!(failure.contains(&name[..32]) && failure.contains("lifecycle rule"), "{failure}");

    // The next backup puts it back, for the older ones too.
    let saved = save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved");
    assert!(saved.unchanged && saved.pieces.0 == 1, "{saved:?}");
    assert!(fetched(&storage, Choice::default(), None).await.expect("whole again") == store.image());

    let cut_off = store.image();
    let image = Cursor::new(cut_off[..cut_off.len() - 1].to_vec());
    let failure = save(&storage, CLUSTER, image, None).await.expect_err("half an image is no backup").text;
    assert!(failure.starts_with("the image cannot be read: cannot read 24 bytes"), "{failure}");
}

#[tokio::test]
async fn prune_removes_old_backups_and_keeps_shared_pieces() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    let other = SavedCluster { incarnation: 71, ..CLUSTER };
    for round in 0..4 {
        store.put(round * 400..(round + 1) * 400);
        save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved");
        save(&storage, other, Cursor::new(store.image()), None).await.expect("saved");
    }
    let backups = BackupList::find(&storage).await.expect("listed");
    assert_eq!((backups.0.len(), backups.clusters().len()), (8, 2));
    let failure = backups.newest(storage.url()).expect_err("two clusters").text;
    assert!(
        failure.contains(&format!("{}/{}", storage.url(), CLUSTER.folder().trim_end_matches('/'))),
        "{failure}"
    );

    let own = BackupList::beside(&storage, &backups.0[0]).await.expect("listed");
    let cluster = dir.path().join("backups").join(own.0[0].cluster());
    let keep = "2".parse().expect("a rule");
    let before = files(&cluster);
    let all = prune(&storage, &own, &keep, true).await.expect("looked at");
    assert_eq!((all, files(&cluster) == before), (Pruned { backups: 2, pieces: 0 }, true), "a dry run");

    // However old a piece is, it is only marked at first.
    make_old(&cluster);
    assert_eq!(prune(&storage, &own, &keep, false).await.expect("removed"), Pruned { backups: 2, pieces: 0 });
    assert_eq!(prune(&storage, &own, &keep, false).await.expect("too early"), Pruned::default());

    for leftover in ["pieces/0123.part", "pieces/0123.unverified", "key.age.1.part", "key.age.1.unverified"] {
        fs::write(cluster.join(leftover), "half").expect("written");
    }
    make_old(&cluster);
    let pruned = prune(&storage, &own, &keep, false).await.expect("removed");
    let left = files(&cluster);
    assert!(pruned.backups == 0 && pruned.pieces > 0, "{pruned:?}");
    assert!(left.is_subset(&before) && left.len() == before.len() - 2 - pruned.pieces, "{left:?}");
    assert_eq!(BackupList::find(&storage).await.expect("listed").0.len(), 6, "the other cluster's stay");
    let place = Storage::open(&format!("file://{}", cluster.display()), Context::without_service())
        .expect("the cluster's folder");
    assert!(fetched(&place, Choice::default(), None).await.expect("whole") == store.image());
}

/// What each version has written stays readable.
#[tokio::test]
async fn each_format_is_read() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    for name in ["repository", "repository-1-encrypted", "repository-2-encrypted"] {
        let storage =
            Storage::open(&format!("file://{}", golden.join(name).display()), Context::without_service())
                .expect("a folder");
        let image = fetched(&storage, Choice::default(), Some(&golden.join("repository.key"))).await;
        let image = image.expect("its pieces are whole");
        let image = Image::open(&image[..]).expect("an image");
        let Totals { keys, versions, leases, roles, .. } = image.ended().totals;
        assert_eq!((image.head().revision, keys, versions, leases, roles), (5, 1, 4, 1, 1), "{name}");
    }
}

/// Version 0.1.4 has saved this store of k3s, and a new card has then written its reservation.
#[tokio::test]
async fn the_released_reservations_and_records_of_k3s_are_read() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let key = golden.join("repository.key");
    let url = format!("file://{}", golden.join("repository-2-k3s").display());
    let storage = Storage::open(&url, Context::without_service()).expect("a folder");
    let backups = BackupList::find(&storage).await.expect("listed");
    let backup = backups.newest(&url).expect("a backup");
    let folder = || ClusterFolder::beside(&storage, backup);

    let identities = Identities::read(&key, Context::without_service()).expect("a key");
    let saved = SavedSettings::newest(&[folder()], &identities).await.expect("read").expect("settings");
    assert_eq!(saved.k3s_tokens.current(), Some("K10ab::server:first\n"));
    let installation = saved.k3s_installation.expect("k3s's settings");
    assert_eq!(installation.version.as_deref(), Some("v1.35.3+k3s1"));
    assert_eq!(installation.flags["disable"], ["traefik"]);

    let image = fetched(&storage, Choice::default(), Some(&key)).await.expect("its pieces are whole");
    let incarnation = Image::open(&image[..]).expect("an image").incarnation().expect("an incarnation");
    let holders = Reservations::new(folder(), incarnation, backup.path()).holders().await.expect("read");
    assert_eq!(Vec::from_iter(holders.iter().map(|card| card.name.as_str())), ["kitchen"]);
}

#[tokio::test]
async fn a_continuation_supersedes_a_late_upload_but_no_later_backup() {
    let made_at = UNIX_EPOCH + Duration::from_secs(MADE_AT_S);
    let hour = Duration::from_secs(3600);
    for (reserved_at, arrived_at, is_superseded) in [
        (made_at + hour, made_at + 2 * hour, true),
        (made_at - hour, made_at, false),
        (made_at + hour, made_at + 48 * hour, false),
    ] {
        let (dir, storage) = folder();
        let mut store = Store::new();
        store.put(0..2);
        let restored = save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved").backup;
        store.put(2..4);
        let late = save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved").backup;

        for (path, time) in [(CLUSTER.folder() + "claim-1", reserved_at), (late.path(), arrived_at)] {
            let file =
                fs::File::options().append(true).create(true).open(dir.path().join("backups").join(path));
            file.and_then(|file| file.set_modified(time)).expect("dated");
        }

        let continuation = SavedCluster { incarnation: 71, ..CLUSTER };
        let history = format!("start-1,{}:{}", CLUSTER.folder().trim_end_matches('/'), restored.revision);
        let options = SaveOptions { history: history.parse().ok(), ..SaveOptions::default() };
        let image = Cursor::new(store.image());
        ClusterFolder::of(&storage, continuation).save(continuation, image, options).await.expect("saved");

        let backups = BackupList::find(&storage).await.expect("listed");
        let chosen = backups.newest(storage.url()).ok().map(|backup| backup.folder.clone());
        assert_eq!(chosen, is_superseded.then(|| continuation.folder()));
    }
}

/// Without a secret in the ids and without the checksum, nobody can confirm what an encrypted backup contains.
#[tokio::test]
async fn an_encrypted_image_of_unknown_origin_leaks_nothing() {
    let mut store = Store::new();
    store.put(0..10);
    let image = store.image();
    let public = [classic_key().to_public().to_string()];
    let checksum = Image::open(&image[..]).expect("an image").ended().content;
    let mut ids = Vec::new();

    for (dir, storage) in [folder(), folder()] {
        let unknown = SavedCluster { incarnation: 0, ..CLUSTER };
        let recipients = Recipients::read(&public, None);
        let saved = save(&storage, unknown, Cursor::new(image.clone()), recipients.expect("a key")).await;
        let path = dir.path().join("backups").join(saved.expect("saved").backup.path());
        let manifest = fs::read_to_string(path).expect("written");
        assert!(
            ![format!("{checksum}"), format!("{checksum:08x}")].iter().any(|text| manifest.contains(text))
        );
        ids.push(manifest::Manifest::decode(manifest.as_bytes()).expect("a manifest").pieces);
    }
    assert!(ids[0].iter().all(|id| !ids[1].contains(id)), "{ids:?}");
}

#[tokio::test]
async fn a_keyless_check_marks_damage_for_the_next_save_to_repair() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..300);
    let size_only = storage.clone().with_verification(Verification::Size);
    let public = [classic_key().to_public().to_string()];
    let again = || {
        save(&size_only, CLUSTER, Cursor::new(store.image()), Recipients::read(&public, None).expect("a key"))
    };
    let backup = again().await.expect("saved").backup;
    let name = pieces(&dir).pop_last().expect("some");
    let path = dir.path().join("backups").join(CLUSTER.folder()).join("pieces").join(&name);
    let mut bytes = fs::read(&path).expect("there");
    bytes[100] ^= 1;
    fs::write(&path, bytes).expect("written");
    assert_eq!(again().await.expect("saved").pieces.0, 0, "the size is right");

    let failure = backup.inventory(&storage).await.expect_err("damaged").text;
    assert!(failure.contains(&format!("{name} is damaged")), "{failure}");
    assert_eq!(again().await.expect("saved").pieces.0, 1);
    backup.inventory(&storage).await.expect("repaired");
}

#[tokio::test]
async fn damage_to_any_byte_of_a_signed_manifest_shows_without_the_key() {
    let (dir, storage) = folder();
    let recipients = Recipients::read(&[classic_key().to_public().to_string()], None).expect("a public key");
    let saved = save(&storage, CLUSTER, Cursor::new(Store::new().image()), recipients).await.expect("saved");
    let bytes = fs::read(dir.path().join("backups").join(saved.backup.path())).expect("written");
    let signed_fields = |bytes: &[u8]| {
        let mut fields = serde_json::to_value(manifest::Manifest::decode(bytes).ok()?).expect("JSON");
        fields["crc32c"].take();
        Some(fields)
    };
    let original = signed_fields(&bytes).expect("it is intact");

    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(signed_fields(&damaged).is_none_or(|fields| fields == original), "byte {at}");
    }
}

#[tokio::test]
async fn the_warning_on_an_unreadable_manifest_names_the_cause() {
    let (dir, storage) = folder();
    let backup =
        save(&storage, CLUSTER, Cursor::new(Store::new().image()), None).await.expect("saved").backup;
    let warnings = async || BackupList::find(&storage).await.expect("listed").warnings(&storage);
    assert_eq!(warnings().await, Vec::<String>::new());

    for (contents, cause) in [
        ("", "is empty"),
        (r#"{"format": 2, "#, "is damaged: EOF while parsing"),
        (r#"{"format": 99}"#, "has format 99, which requires a newer version of Bramble"),
    ] {
        fs::write(dir.path().join("backups").join(backup.path()), contents).expect("written");
        let printed = warnings().await.concat();
        assert!(printed.contains(&format!("{} {cause}", backup.name())), "{printed}");
    }
}

#[tokio::test]
async fn the_pieces_of_a_damaged_manifest_stay_with_it() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..300);
    let backup = save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved").backup;
    let path = dir.path().join("backups").join(backup.path());
    let before = pieces(&dir);
    fs::write(&path, fs::read_to_string(&path).expect("written") + "x").expect("written");

    let mut options = PruneOptions::new("1".parse().expect("a rule"));
    options.grace = std::time::Duration::ZERO;
    ClusterFolder::of(&storage, CLUSTER).free(&options).await.expect("listed");
    assert_eq!(pieces(&dir), before);

    fs::remove_file(path).expect("there");
    ClusterFolder::of(&storage, CLUSTER).free(&options).await.expect("listed");
    assert_eq!(pieces(&dir), BTreeSet::new());
}

#[tokio::test]
async fn a_follower_sees_whether_the_leader_has_sent_or_is_sending() {
    let (dir, storage) = folder();
    let mut store = Store::new();
    store.put(0..300);
    let backup = save(&storage, CLUSTER, Cursor::new(store.image()), None).await.expect("saved").backup;
    let is_sent = async |since_s| Saved::before(&storage, CLUSTER, since_s).await.expect("listed").is_some();
    let is_busy = async || ClusterFolder::of(&storage, CLUSTER).is_being_saved().await.expect("listed");
    assert!(is_sent(backup.made_at_s).await && !is_sent(backup.made_at_s + 1).await && !is_busy().await);

    make_old(dir.path());
    let cluster = dir.path().join("backups").join(CLUSTER.folder());
    fs::write(cluster.join("pieces").join(pieces(&dir).pop_last().expect("some")), "").expect("written");
    assert!(!is_sent(0).await, "a backup with an empty piece does not count");
    assert!(is_busy().await, "a piece is newer than the last manifest");
    make_old(dir.path());
    assert!(!is_busy().await, "that sender has ended");
}

#[test]
fn urls_are_parsed_or_rejected() {
    for good in [
        "file:///tmp/x",
        " sftp://pi@nas.lan:2222/backups ",
        "webdavs://cloud.example.org/dav/bramble",
        "http://h/x",
    ] {
        assert!(Storage::open(good, Context::without_service()).is_ok(), "{good}");
    }

    for (wrong, part) in [
        ("https://pi:plum@nas/x", "BRAMBLE_BACKUP_PASSWORD"),
        ("s3:///path", "no bucket"),
        ("ftp://nas/x", "sftp://HOST/PATH"),
        ("s3://bucket?key=x", "option key"),
        ("gs://bucket/x", "GOOGLE_APPLICATION_CREDENTIALS"),
        ("azblob://container/x", "AZURE_STORAGE_ACCOUNT"),
    ] {
        let failure = Storage::open(wrong, Context::without_service()).expect_err(wrong).text;
        assert!(failure.contains(part) && !failure.contains("plum"), "{wrong}: {failure}");
    }
}
