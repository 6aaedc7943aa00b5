//! Lets the new cards of a cluster agree on one founder. They all reach the repository, even if they do not know each
//! other's addresses.
//!
//! ```text
//!   claim-NONCE              a new card that is to found the successor, and the newest backup at that time
//!   claim-NONCE.withdrawn    stands for its removal on append-only storage
//!   successor-STORE-CONTENT  the members of a successor that has begun to save
//! ```
//! A card writes its claim, lists the claims, and founds only if it sees no other. So of two cards, at least one sees the
//! other. The files are in the directory of the restored backup, and sealed with that store's incarnation, which only
//! those know who can open the backup.
use std::time::Duration;

use bramble_setup::startup::shares_url;
use bramble_store::members::{Roster, RosterMember};
use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::manifest::short_hash;
use super::storage::PART;
use super::{ClusterFolder, Storage};
use crate::cli::report::Failure;

const CLAIM: &str = "claim-";
const WITHDRAWN: &str = ".withdrawn";
const SUCCESSOR: &str = "successor-";
const ATTEMPTS: u64 = 12;
/// The longest pause after the first collision. It grows with each one.
const PAUSE_MS: u64 = 1000;

/// The place where the new cards of one backup meet.
pub(crate) struct Succession {
    folder: ClusterFolder,
    seal: Seal,
    /// The path of the newest backup of the lineage. A claim that names another one has ended.
    newest: String,
}

pub(crate) enum ClaimOutcome {
    Won,
    /// This card was first.
    Lost(RosterMember),
}

#[derive(PartialEq, Eq)]
struct Claim {
    path: String,
    machine: RosterMember,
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

impl Succession {
    pub(super) fn new(folder: ClusterFolder, incarnation: u64, newest: String) -> Succession {
        Succession { folder, seal: Seal::of(incarnation), newest }
    }

    /// Returns the cards that have claimed the succession.
    pub(crate) async fn claimants(&self) -> Result<Vec<RosterMember>, Failure> {
        Ok(self.claims().await?.into_iter().map(|claim| claim.machine).collect())
    }

    /// Claims the succession for `own`. Earlier claims of the machine with `own_urls` are replaced.
    pub(crate) async fn claim(
        &self,
        own: &RosterMember,
        own_urls: &[String],
    ) -> Result<ClaimOutcome, Failure> {
        let is_own = |claim: &Claim| shares_url(&claim.machine.peer_urls, own_urls);
        let mut seen_before = Vec::new();

        for attempt in 1..=ATTEMPTS {
            let (earlier, others): (Vec<_>, Vec<_>) = self.claims().await?.into_iter().partition(is_own);

            // A claim that is new may be part of a collision, and about to be withdrawn.
            if let Some(standing) = others.iter().find(|claim| seen_before.contains(*claim)) {
                return Ok(ClaimOutcome::Lost(standing.machine.clone()));
            }

            if others.is_empty() {
                let path = self.write_claim(own).await?;
                if self.claims().await?.iter().all(is_own) {
                    self.withdraw(earlier.into_iter().map(|claim| claim.path)).await?;
                    return Ok(ClaimOutcome::Won);
                }
                self.withdraw([path]).await?;
            }

            seen_before = others;
            sleep(Duration::from_millis(PAUSE_MS / 2 + self.folder.storage.random() % (PAUSE_MS * attempt)))
                .await;
        }
        Err(Failure::new("other restores keep claiming the succession"))
    }

    /// Claims the succession beside any other card.
    pub(crate) async fn claim_regardless(
        &self,
        own: &RosterMember,
        own_urls: &[String],
    ) -> Result<(), Failure> {
        let earlier = self.claims_of(own_urls).await?;
        self.write_claim(own).await?;
        self.withdraw(earlier).await
    }

    /// Withdraws the claims of the machine with these URLs.
    pub(crate) async fn give_up(&self, own_urls: &[String]) -> Result<(), Failure> {
        self.withdraw(self.claims_of(own_urls).await?).await
    }

    async fn claims_of(&self, urls: &[String]) -> Result<Vec<String>, Failure> {
        let own = self.claims().await?.into_iter().filter(|claim| shares_url(&claim.machine.peer_urls, urls));
        Ok(own.map(|claim| claim.path).collect())
    }

    async fn claims(&self) -> Result<Vec<Claim>, Failure> {
        let mut claims = Vec::new();
        for path in self.folder.standing_claims().await? {
            let text = self.seal.read(&self.folder.storage, &path).await?.unwrap_or_default();
            if text.lines().next() == Some(&self.newest) {
                claims.extend(Roster::decode(&text).members.pop().map(|machine| Claim { path, machine }));
            }
        }
        Ok(claims)
    }

    async fn write_claim(&self, own: &RosterMember) -> Result<String, Failure> {
        let storage = &self.folder.storage;
        let mut roster = Roster::default();
        roster.add([own.clone()]);
        let sealed = self.seal.close(&format!("{}\n{}", self.newest, roster.encode()), storage);

        let path = format!("{}{CLAIM}{}", self.folder.path, storage.nonce());
        storage.retried(|| storage.create_verified(&path, &sealed)).await?;
        Ok(path)
    }

    async fn withdraw(&self, paths: impl IntoIterator<Item = String>) -> Result<(), Failure> {
        for path in paths {
            self.folder.end_claim(&path).await?;
        }
        Ok(())
    }
}

impl ClusterFolder {
    /// Ends the claims to the succession of this directory's store, which is running.
    pub(crate) async fn end_claims(&self) -> Result<(), Failure> {
        for path in self.standing_claims().await? {
            self.end_claim(&path).await?;
        }
        Ok(())
    }

    async fn end_claim(&self, path: &str) -> Result<(), Failure> {
        if self.storage.remove(path).await.is_err() {
            self.storage.touch(&format!("{path}{WITHDRAWN}")).await?;
        }
        Ok(())
    }

    async fn standing_claims(&self) -> Result<Vec<String>, Failure> {
        let names: Vec<_> =
            self.storage.list(&self.path).await?.into_iter().map(|entry| entry.name).collect();
        let is_withdrawn =
            |claim: &str| names.iter().any(|name| name.starts_with(&format!("{claim}{WITHDRAWN}")));

        let claims =
            names.iter().filter(|name| name.starts_with(CLAIM) && !name.contains('.') && !is_withdrawn(name));
        Ok(claims.map(|name| format!("{}{name}", self.path)).collect())
    }

    /// Leaves the members of this directory's store with the backups of the store `replaced`. Returns the peer URLs of
    /// the members of its other successors.
    pub(crate) async fn meet_successors(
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
        let own_prefix = format!("{SUCCESSOR}{}-", short_hash(self.path.as_bytes()));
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
            if entry.name == own_name || !entry.name.starts_with(SUCCESSOR) || entry.name.ends_with(PART) {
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
