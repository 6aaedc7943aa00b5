//! Lets the new cards of a cluster agree on one founder. They all reach the repository, even if they do not know each
//! other's addresses.
//!
//! ```text
//!   claim-NONCE              the reservation of a card that is to found the continuation, and the newest backup at that time
//!   waiting-NONCE            the same for a card that waits at a new address, and founds if the owner runs `keep`
//!   ….withdrawn              stands for the removal of either on append-only storage
//!   successor-STORE-CONTENT  the members of a continuation that has begun to save
//! ```
//! A card writes its reservation, lists the reservations, and founds the continuation only if it sees no other. So of
//! two cards, at least one sees the other. The files are in the directory of the restored backup, and keep the names
//! that released versions read. They are sealed with the incarnation of the backup's store, which is known only to
//! those who can open the backup.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_core::members::{Roster, RosterMember};
use bramble_retention::History;
use bramble_setup::startup::new_card::choice::SavedSinceReservation;
use bramble_setup::startup::shares_url;
use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::backend::Entry;
use super::file_key::short_hash;
use super::storage::is_temporary;
use super::{Backup, ClusterFolder, Storage};
use crate::cli::report::Failure;

const WITHDRAWN: &str = ".withdrawn";
const CONTINUATION: &str = "successor-";
const ATTEMPTS: u64 = 12;
/// The longest pause after the first collision. It grows with each one.
const PAUSE_MS: u64 = 1000;

/// The place where the new cards of one backup meet.
pub(crate) struct Reservations {
    folder: ClusterFolder,
    seal: Seal,
    /// The path of the newest backup of the lineage.
    newest: String,
}

pub(crate) enum ReservationOutcome {
    Won,
    /// This card was first.
    Lost(RosterMember),
}

/// Why a new card has left its address.
#[derive(Clone, Copy)]
enum CardRole {
    Founder,
    Waiting,
}

impl CardRole {
    const ALL: [CardRole; 2] = [CardRole::Founder, CardRole::Waiting];

    fn file_prefix(self) -> &'static str {
        match self {
            CardRole::Founder => "claim-",
            CardRole::Waiting => "waiting-",
        }
    }
}

#[derive(PartialEq, Eq)]
struct Reservation {
    path: String,
    machine: RosterMember,
    /// The path of the backup that was the newest when the card was restored.
    newest: String,
}

struct Seal(LessSafeKey);

impl Seal {
    fn of(incarnation: u64) -> Seal {
        let key = Sha256::digest([b"succession", &incarnation.to_be_bytes()[..]].concat());
        Seal(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has 32 bytes")))
    }

    fn close(&self, text: &str, storage: &Storage) -> Bytes {
        let random = [storage.random(), storage.random()].map(u64::to_be_bytes).concat();
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|at| random[at]);

        let mut sealed = text.as_bytes().to_vec();
        let closed =
            self.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed);
        closed.expect("the text is short");
        [&nonce[..], &sealed].concat().into()
    }

    fn open(&self, stored: &[u8]) -> Option<String> {
        let (nonce, sealed) = stored.split_first_chunk()?;
        let mut sealed = sealed.to_vec();
        let text =
            self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }

    /// Returns `None` for a file that is gone, or is not from a card of this store.
    async fn read(&self, storage: &Storage, path: &str) -> Result<Option<String>, Failure> {
        Ok(storage.read_as(path, |stored| self.open(stored).ok_or(())).await?.and_then(Result::ok))
    }
}

impl Reservations {
    pub(super) fn new(folder: ClusterFolder, incarnation: u64, newest: String) -> Reservations {
        Reservations { folder, seal: Seal::of(incarnation), newest }
    }

    /// Returns the cards that hold a reservation.
    pub(crate) async fn holders(&self) -> Result<Vec<RosterMember>, Failure> {
        Ok(self.reservations().await?.into_iter().map(|reservation| reservation.machine).collect())
    }

    /// Returns the cards that were restored to wait, at addresses that the backup does not list.
    pub(crate) async fn waiting_cards(&self) -> Result<Vec<RosterMember>, Failure> {
        Ok(self.cards(&[CardRole::Waiting]).await?.into_iter().map(|card| card.machine).collect())
    }

    /// Leaves the address of a card that waits. `keep` lets it found the continuation without the repository, so later
    /// restores must ask it.
    pub(crate) async fn note_waiting(&self, own: &RosterMember) -> Result<(), Failure> {
        self.write_reservation(CardRole::Waiting, own).await.map(drop)
    }

    /// Returns whether a backup has arrived since this holder of a reservation was restored.
    pub(crate) async fn has_backup_after(&self, holder: &RosterMember) -> Result<bool, Failure> {
        // The name of a backup begins with its time.
        Ok(self
            .reservations()
            .await?
            .iter()
            .any(|reservation| reservation.machine == *holder && reservation.newest < self.newest))
    }

    /// Writes a reservation for `own`, unless another card holds one. Earlier reservations of the machine with
    /// `own_urls` are replaced.
    pub(crate) async fn reserve(
        &self,
        own: &RosterMember,
        own_urls: &[String],
    ) -> Result<ReservationOutcome, Failure> {
        let is_own = |reservation: &Reservation| shares_url(&reservation.machine.peer_urls, own_urls);
        let mut seen_before = Vec::new();

        for attempt in 1..=ATTEMPTS {
            let (earlier, others): (Vec<_>, Vec<_>) =
                self.reservations().await?.into_iter().partition(is_own);

            // A reservation that is new may be part of a collision, and about to be withdrawn.
            if let Some(standing) = others.iter().find(|reservation| seen_before.contains(*reservation)) {
                return Ok(ReservationOutcome::Lost(standing.machine.clone()));
            }

            if others.is_empty() {
                let path = self.write_reservation(CardRole::Founder, own).await?;
                if self.reservations().await?.iter().all(is_own) {
                    self.withdraw(earlier.into_iter().map(|reservation| reservation.path)).await?;
                    return Ok(ReservationOutcome::Won);
                }
                self.withdraw([path]).await?;
            }

            seen_before = others;
            sleep(Duration::from_millis(PAUSE_MS / 2 + self.folder.storage.random() % (PAUSE_MS * attempt)))
                .await;
        }
        Err(Failure::new("other restores keep writing competing reservations at the backups' URL"))
    }

    /// Writes a reservation, even if another card holds one.
    pub(crate) async fn reserve_regardless(
        &self,
        own: &RosterMember,
        own_urls: &[String],
    ) -> Result<(), Failure> {
        let earlier = self.reservations_of(own_urls).await?;
        self.write_reservation(CardRole::Founder, own).await?;
        self.withdraw(earlier).await
    }

    /// Withdraws what the machine with these URLs has left, in either role.
    pub(crate) async fn give_up(&self, own_urls: &[String]) -> Result<(), Failure> {
        self.withdraw(self.reservations_of(own_urls).await?).await
    }

    async fn reservations_of(&self, urls: &[String]) -> Result<Vec<String>, Failure> {
        let cards = self.cards(&CardRole::ALL).await?;
        let own = cards.into_iter().filter(|reservation| shares_url(&reservation.machine.peer_urls, urls));
        Ok(own.map(|reservation| reservation.path).collect())
    }

    async fn reservations(&self) -> Result<Vec<Reservation>, Failure> {
        self.cards(&[CardRole::Founder]).await
    }

    async fn cards(&self, roles: &[CardRole]) -> Result<Vec<Reservation>, Failure> {
        let mut reservations = Vec::new();
        for file in self.folder.reservation_files(roles).await? {
            let path = format!("{}{}", self.folder.path, file.name);
            let Some(text) = self.seal.read(&self.folder.storage, &path).await? else { continue };
            let Some(machine) = Roster::decode(&text).members.pop() else { continue };

            let newest = text.lines().next().unwrap_or_default().to_owned();
            if self.saved_since(&file, &newest).await?.leaves_reservation_standing() {
                reservations.push(Reservation { path, machine, newest });
            }
        }
        Ok(reservations)
    }

    /// `newest_then` is the backup that the reservation names. Both times are the storage's, because a new card may
    /// have no date.
    async fn saved_since(
        &self,
        reservation: &Entry,
        newest_then: &str,
    ) -> Result<SavedSinceReservation, Failure> {
        if newest_then == self.newest {
            return Ok(SavedSinceReservation::Nothing);
        }
        let folder = folder_of(&self.newest);
        if folder_of(newest_then) != folder {
            return Ok(SavedSinceReservation::ByContinuation);
        }

        let files = self.folder.storage.list(folder).await?;
        let manifest = files.iter().find(|file| file.name == self.newest[folder.len()..]);
        Ok(saved_by_old_cluster(reservation, manifest.and_then(|manifest| manifest.modified)))
    }

    async fn write_reservation(&self, role: CardRole, own: &RosterMember) -> Result<String, Failure> {
        let storage = &self.folder.storage;
        let mut roster = Roster::default();
        roster.add([own.clone()]);
        let sealed = self.seal.close(&format!("{}\n{}", self.newest, roster.encode()), storage);

        let path = format!("{}{}{}", self.folder.path, role.file_prefix(), storage.nonce());
        storage.retried(|| storage.create_verified(&path, &sealed)).await?;
        Ok(path)
    }

    async fn withdraw(&self, paths: impl IntoIterator<Item = String>) -> Result<(), Failure> {
        for path in paths {
            self.folder.end_reservation(&path).await?;
        }
        Ok(())
    }
}

/// Returns the directory of a backup, with its trailing slash.
fn folder_of(backup: &str) -> &str {
    backup.trim_end_matches(|letter| letter != '/')
}

/// Returns the reservations that were not withdrawn.
fn reservations_among(files: &[Entry], roles: &[CardRole]) -> Vec<Entry> {
    let is_withdrawn = |reservation: &str| {
        files.iter().any(|file| file.name.starts_with(&format!("{reservation}{WITHDRAWN}")))
    };

    let has_role = |name: &str| roles.iter().any(|role| name.starts_with(role.file_prefix()));
    let is_reservation = |name: &str| has_role(name) && !name.contains('.') && !is_withdrawn(name);
    files.iter().filter(|file| is_reservation(&file.name)).cloned().collect()
}

/// A save whose time is unknown, or is before the reservation, does not end the reservation.
fn saved_by_old_cluster(reservation: &Entry, saved_at: Option<SystemTime>) -> SavedSinceReservation {
    let after =
        saved_at.zip(reservation.modified).and_then(|(saved, reserved)| saved.duration_since(reserved).ok());
    SavedSinceReservation::ByOldCluster { after: after.unwrap_or_default() }
}

impl ClusterFolder {
    /// Ends the reservations that this directory's store has outlived. That store has just saved, or found its backup
    /// up to date.
    pub(crate) async fn end_reservations(&self) -> Result<(), Failure> {
        let now = UNIX_EPOCH + Duration::from_secs(self.storage.now_s());
        for file in reservations_among(&self.storage.list_unless_known(&self.path).await?, &CardRole::ALL) {
            if !saved_by_old_cluster(&file, Some(now)).leaves_reservation_standing() {
                self.end_reservation(&format!("{}{}", self.path, file.name)).await?;
            }
        }
        Ok(())
    }

    /// Extends the history of a store's first backup by the uploads that were still on their way when it was restored.
    /// Otherwise they would look like the work of a cluster that has run on, and every later restore would have to ask.
    pub(super) async fn with_late_uploads(&self, mut history: History) -> History {
        // The login may be limited to the cluster's own directory.
        for earlier in ClusterFolder::all(&self.storage).await.unwrap_or_default() {
            if history.includes(earlier.name(), 0)
                && let Ok(Some(revision)) = earlier.last_revision_before_reservation().await
                && let Ok(timeline) = earlier.name().parse()
            {
                history = history.continuing(&timeline, revision, usize::MAX);
            }
        }
        history
    }

    /// Returns the highest revision among the backups that were made before a new card wrote its reservation.
    async fn last_revision_before_reservation(&self) -> Result<Option<i64>, Failure> {
        let files = self.storage.list(&self.path).await?;
        let reservations = reservations_among(&files, &[CardRole::Founder]);
        let Some(reservation) = reservations.iter().min_by_key(|reservation| reservation.modified) else {
            return Ok(None);
        };

        let is_earlier = |(backup, file): &(Backup, Entry)| {
            // The old cluster's clock may be slow, so the time of arrival counts too.
            let made_at = UNIX_EPOCH + Duration::from_secs(backup.made_at_s);
            Some(made_at) <= reservation.modified
                && saved_by_old_cluster(reservation, file.modified).leaves_reservation_standing()
        };
        Ok(self.backups_among(&files).into_iter().filter(is_earlier).map(|(backup, _)| backup.revision).max())
    }

    async fn end_reservation(&self, path: &str) -> Result<(), Failure> {
        if self.storage.remove(path).await.is_err() {
            self.storage.touch(&format!("{path}{WITHDRAWN}")).await?;
        }
        Ok(())
    }

    async fn reservation_files(&self, roles: &[CardRole]) -> Result<Vec<Entry>, Failure> {
        Ok(reservations_among(&self.storage.list(&self.path).await?, roles))
    }

    /// Leaves the members of this directory's store with the backups of the store `replaced`. Returns the peer URLs of
    /// the members of the other continuations of `replaced`.
    pub(crate) async fn meet_continuations(
        &self,
        replaced: u64,
        own: &Roster,
    ) -> Result<Vec<Vec<String>>, Failure> {
        let storage = &self.storage;
        let Some(place) = ClusterFolder::of_incarnation(storage, replaced).await? else {
            return Ok(Vec::new());
        };

        let mut present = Roster::default();
        present.add(own.members.iter().filter(|member| !member.is_absent).cloned());
        let seal = Seal::of(replaced);
        let own_prefix = format!("{CONTINUATION}{}-", short_hash(self.path.as_bytes()));
        let own_name =
            format!("{own_prefix}{}", short_hash(format!("{replaced}{}", present.encode()).as_bytes()));

        if !storage.list(&place.path).await?.iter().any(|entry| entry.name == own_name) {
            let path = format!("{}{own_name}", place.path);
            let sealed = seal.close(&present.encode(), storage);
            storage.retried(|| storage.create_verified(&path, &sealed)).await?;
        }

        let mut others = Vec::new();
        for entry in storage.list(&place.path).await? {
            let path = format!("{}{}", place.path, entry.name);
            if entry.name == own_name || !entry.name.starts_with(CONTINUATION) || is_temporary(&entry.name) {
                continue;
            }

            if entry.name.starts_with(&own_prefix) {
                // The storage may be append-only.
                let _ = storage.remove(&path).await;
            } else if let Some(text) = seal.read(storage, &path).await? {
                others.extend(Roster::decode(&text).members.into_iter().map(|member| member.peer_urls));
            }
        }
        Ok(others)
    }
}
