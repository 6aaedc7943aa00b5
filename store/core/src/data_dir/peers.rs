//! Records which store a directory holds, what its clients must show, and which machines formed a cluster with this one.
//! A member knows all that before it opens its store.
//!
//! | `PEERS` says | the store |
//! |---|---|
//! | `founding` | has its IDs, and has never answered a client. The file is written before `IDENTITY` |
//! | an incarnation | may have served. The file is written before the first answer, and the incarnation stays |
//! | neither, or the file is missing | was last used by an earlier version, and may have served |
use std::path::Path;

use super::marker::Marker;
use super::{ClientAccess, DataDirError, SMALL_MAX, member_ids, note};
use crate::disk::Disk;
use crate::members::{Incarnation, Members, Roster, Witness};

/// The metadata file that describes the cluster of the current store. The running member keeps it up to date.
pub const PEERS: &str = Marker::Peers.name();
/// The metadata file that describes the cluster of the store that was replaced last.
pub const FORMER: &str = Marker::Former.name();

/// Leaves room for the checksum.
const BODY_BYTES_MAX: usize = SMALL_MAX as usize - 32;

/// A cluster, as one of its members knew it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNote {
    /// Has no ID if the members had not agreed on one.
    pub incarnation: Incarnation,
    /// Whether the store has never answered a client. `others` are then the machines that found it with this one.
    pub is_founding: bool,
    /// What its clients must show.
    pub clients: ClientAccess,
    /// This member's peer URLs.
    pub own_urls: Vec<String>,
    /// The peer URLs of each other machine.
    pub others: Vec<Vec<String>>,
    /// The peer URLs of those members that do not vote.
    pub learner_urls: Vec<String>,
    /// The number of voting members; 0 if this member is not one of them.
    pub voters: usize,
    /// In [`FORMER`], set only as long as the witness has not been fenced.
    pub witness: Option<Witness>,
    /// In [`FORMER`], an upper bound on the revisions of the replaced stores; 0 if unknown.
    pub revision: i64,
    /// In [`FORMER`], the members of the backup that was restored into a directory without peers.
    pub roster: Roster,
    /// Whether their cluster was serving at that time, without the member on this machine. Only version 0.1.3 sets it.
    pub was_serving: bool,
}

impl PeerNote {
    /// Describes a membership from the point of view of the member `own`.
    pub fn of(members: &Members, witness: Option<Witness>, own: u64) -> PeerNote {
        let others = members.peers.iter().filter(|(id, _)| **id != own);
        let voters = members.peers.keys().filter(|id| members.is_voter(**id));
        let learners = members.peers.iter().filter(|(id, _)| !members.is_voter(**id));
        PeerNote {
            learner_urls: learners.flat_map(|(_, peer)| peer.peer_urls.clone()).collect(),
            incarnation: members.incarnation(),
            own_urls: members.peers.get(&own).map(|own| own.peer_urls.clone()).unwrap_or_default(),
            others: others.map(|(_, peer)| peer.peer_urls.clone()).collect(),
            voters: if members.is_voter(own) { voters.count() } else { 0 },
            witness,
            ..PeerNote::default()
        }
    }

    /// Returns what [`FORMER`] must say once the store in `dir` is replaced. `known` describes that store's cluster, if
    /// the caller has read it from the store. Machines of earlier clusters at this address stay on record.
    ///
    /// # Errors
    /// A file that it needs is unusable.
    pub fn after_replacement(
        disk: &dyn Disk,
        dir: &Path,
        mut known: Option<PeerNote>,
    ) -> Result<PeerNote, DataDirError> {
        let earlier = PeerNote::read(disk, dir, Marker::Former)?.unwrap_or_default();
        if known.is_none() {
            known = PeerNote::read(disk, dir, Marker::Peers)?;
        }
        let Some(mut former) = known else { return Ok(earlier) };
        former.is_founding = false;
        former.clients = PeerNote::recorded_access(disk, dir);

        // A drill at another address has never taken the place of the cluster that it was copied from.
        let shares_url = earlier.own_urls.iter().any(|url| former.own_urls.contains(url));
        if shares_url || earlier.own_urls.is_empty() || former.own_urls.is_empty() {
            former.add_machines(earlier.others);
            former.witness = former.witness.or(earlier.witness);
        }
        former.revision = former.revision.max(earlier.revision);
        Ok(former)
    }

    /// Adds the machines that are not listed yet.
    pub fn add_machines(&mut self, machines: impl IntoIterator<Item = Vec<String>>) {
        for urls in machines {
            let mut listed = self.others.iter().flatten().chain(&self.own_urls);
            if !listed.any(|url| urls.contains(url)) {
                self.others.push(urls);
            }
        }
    }

    /// Reads [`PEERS`] or [`FORMER`].
    ///
    /// # Errors
    /// The file is unusable and matters.
    pub fn read(disk: &dyn Disk, dir: &Path, marker: Marker) -> Result<Option<PeerNote>, DataDirError> {
        let note = marker.read_as(disk, dir, PeerNote::parse)?;
        // A first start that was cut off before it wrote IDENTITY has founded nothing.
        Ok(note.filter(|note| !note.is_founding || member_ids(disk, dir).is_some()))
    }

    /// Returns what [`PEERS`] says about the store's clients, for a caller that goes on even if the file is unusable.
    pub fn recorded_access(disk: &dyn Disk, dir: &Path) -> ClientAccess {
        PeerNote::read(disk, dir, Marker::Peers).ok().flatten().unwrap_or_default().clients
    }

    fn parse(body: &str) -> Option<PeerNote> {
        let number = |hex| u64::from_str_radix(hex, 16).ok();
        let list = |urls: &str| urls.split(',').map(str::to_owned).collect();

        let mut found = PeerNote { roster: Roster::decode(body), ..PeerNote::default() };
        for line in body.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["incarnation", id, replaces] => {
                    found.incarnation = Incarnation { id: number(id)?, replaces: number(replaces)? }
                }
                ["revision", revision] => found.revision = revision.parse().ok()?,
                ["voters", voters] => found.voters = voters.parse().ok()?,
                ["founding"] => found.is_founding = true,
                ["clients", "operator-ca"] => found.clients = ClientAccess::OperatorCertificate,
                ["clients", "cluster-ca"] => found.clients = ClientAccess::ClusterCertificate,
                ["serving"] => found.was_serving = true,
                ["own", urls] => found.own_urls = list(urls),
                ["learner", url] => found.learner_urls.push(url.to_owned()),
                ["other", urls] => found.others.push(list(urls)),
                ["witness", id, address, pin, secret] => {
                    found.witness = Some(Witness {
                        id: number(id)?,
                        address: address.to_owned(),
                        pin: hex::FromHex::from_hex(pin).ok()?,
                        secret: hex::FromHex::from_hex(secret).ok()?,
                    });
                }
                _ => {}
            }
        }
        Some(found)
    }

    /// Writes [`PEERS`] or [`FORMER`].
    ///
    /// # Errors
    /// An I/O error occurred.
    pub fn write(&self, disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), DataDirError> {
        note::write(disk, dir, name, &self.text())
    }

    /// Returns the text of the file. The machines that were added last are omitted if it is full.
    pub fn text(&self) -> String {
        let PeerNote { incarnation: Incarnation { id, replaces }, revision, voters, .. } = self;
        let own = self.own_urls.join(",");
        let mut body =
            format!("incarnation {id:x} {replaces:x}\nrevision {revision}\nvoters {voters}\nown {own}\n");

        body += self.clients.line();
        if self.is_founding {
            body += "founding\n";
        }

        if let Some(Witness { id, address, pin, secret }) = &self.witness {
            body += &format!("witness {id:x} {address} {} {}\n", hex::encode(pin), hex::encode(secret));
        }

        if self.was_serving {
            body += "serving\n";
        }

        let roster = self.roster.without_access().encode();
        let others = self.others.iter().map(|urls| format!("other {}\n", urls.join(",")));
        let learners = self.learner_urls.iter().map(|url| format!("learner {url}\n"));
        for line in others.chain(learners).chain(roster.split_inclusive('\n').map(str::to_owned)) {
            if body.len() + line.len() <= BODY_BYTES_MAX {
                body += &line;
            }
        }
        body
    }
}
