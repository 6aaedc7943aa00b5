//! The membership of a cluster: its members and voters, and how they are encoded.
//!
//! The encoding is the payload of membership entries and the value of the store's membership row, so it is part of the
//! replicated state. It begins with a format byte from 1 to 5. Counts are varints, IDs are 8 bytes big-endian, and
//! strings have a varint length prefix. The voter sets come first (two during a joint change), then one record per
//! member. In format 2 and later, a byte after each record indicates whether the member is joining. Format 1 is written
//! while no member is joining.
//!
//! Format 3 adds the state version that all members have agreed on, right after the format byte. Members at state
//! version 1 use the earlier formats and cannot read format 3, so format 3 is written only once all members support it.
//! Format 4 is used from state version 3 on. It adds the cluster's incarnation (two 8-byte numbers) after the version,
//! and the member's startup ID (8 bytes) after each record. Format 5 is format 4 followed by the witness, and is written
//! only while the cluster has one.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::codec::STATE_VERSION;
use crate::codec::varint::{put_u64, read_u64};

mod incarnation;
pub(crate) mod roster;
mod row;
mod witness;

pub use incarnation::Incarnation;
pub use roster::{Roster, RosterMember, absent};
pub(crate) use row::{Membership, load, stage};
pub use witness::{WITNESS_VERSION, Witness};

/// The replicated record of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Chosen at random when the member's data directory was created. A member whose disk was wiped returns with a new
    /// instance ID and cannot vote under its old identity.
    pub instance: u64,
    /// The name; empty until the member has started.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The member's client URLs.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner that will be promoted as soon as it has caught up. Members join as learners so
    /// that adding a member never reduces the cluster's availability.
    pub joining: bool,
    /// The state version that the members have agreed on; 0 = none. A member that is added later must support that
    /// version: see [`Members::version`].
    pub version: u32,
    /// The incarnation of the cluster, which is the same for all members: see [`Members::incarnation`].
    pub incarnation: Incarnation,
    /// The ID of the last startup that the member reported to its peers, or 0 for none: see [`crate::data_dir::start`].
    pub start: u64,
}

/// The membership of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voter sets: normally one, or two during a membership change. A decision requires a majority in each set.
    /// A voter that is not among the `peers` is the [`Witness`].
    pub voters: Vec<BTreeSet<u64>>,
    /// All members by id, learners included.
    pub peers: BTreeMap<u64, Peer>,
}

impl Members {
    /// Returns a membership with a single voter.
    pub fn sole(id: u64, peer: Peer) -> Members {
        Members { voters: vec![BTreeSet::from([id])], peers: BTreeMap::from([(id, peer)]) }
    }

    /// Returns the state version that the members have agreed on. All members support it, and a member that does not
    /// support it cannot join.
    pub fn version(&self) -> u32 {
        self.peers.values().map(|peer| peer.version).max().unwrap_or(1).max(1)
    }

    /// Returns the incarnation of the cluster. It is unset if the state version is too old to support incarnations.
    pub fn incarnation(&self) -> Incarnation {
        if self.version() >= INCARNATION_SINCE {
            self.peers.values().map(|peer| peer.incarnation).max().unwrap_or_default()
        } else {
            Incarnation::default()
        }
    }

    /// Returns the incarnation for a recovery in which one of these members forms a new single-member cluster. If that
    /// member has been the only member since an earlier recovery, the value of `replaces` is carried over, so that the
    /// members of the original cluster remain superseded.
    pub fn recovered(&self, random: u64) -> Incarnation {
        let earlier = self.incarnation();
        let new = Incarnation::new(random, Some(earlier));
        if self.peers.len() == 1 && ![0, Incarnation::UNKNOWN].contains(&earlier.replaces) {
            Incarnation { replaces: earlier.replaces, ..new }
        } else {
            new
        }
    }

    /// Returns whether the member is a voter or will become one.
    pub fn votes(&self, id: u64) -> bool {
        self.is_voter(id) || self.peers.get(&id).is_some_and(|peer| peer.joining)
    }

    /// Returns whether the member is a voter.
    pub fn is_voter(&self, id: u64) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }
}

/// Returns the incarnation in an encoded membership, if the members have agreed on one.
pub(crate) fn incarnation_in(membership: &Bytes) -> Option<Incarnation> {
    let incarnation = decode(membership).ok()?.incarnation();
    incarnation.agreed().map(|_| incarnation)
}

const FORMAT: u8 = 1;
const FORMAT_JOINING: u8 = 2;
const FORMAT_VERSION: u8 = 3;
const FORMAT_INCARNATION: u8 = 4;
const FORMAT_WITNESS: u8 = 5;

/// The first state version whose memberships have an incarnation.
const INCARNATION_SINCE: u32 = 3;

/// The length of the longest varint in a membership.
const COUNT_BYTES_MAX: usize = 5;

const NEWER: &str = "the cluster's members run a newer version of Bramble: upgrade this member too";

/// Encodes a membership that has no witness.
pub fn encode(members: &Members) -> Bytes {
    encode_with_witness(members, None)
}

/// Encodes a membership.
pub fn encode_with_witness(members: &Members, witness: Option<&Witness>) -> Bytes {
    let version = members.version();
    let joining = version > 1 || witness.is_some() || members.peers.values().any(|peer| peer.joining);
    let mut out = vec![if joining { FORMAT_JOINING } else { FORMAT }];
    let incarnation = (version >= INCARNATION_SINCE || witness.is_some()).then(|| members.incarnation());

    if version > 1 || witness.is_some() {
        out = vec![match (witness, incarnation) {
            (Some(_), _) => FORMAT_WITNESS,
            (None, Some(_)) => FORMAT_INCARNATION,
            (None, None) => FORMAT_VERSION,
        }];
        put_len(&mut out, version as usize);
    }

    if let Some(Incarnation { id, replaces }) = incarnation {
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&replaces.to_be_bytes());
    }

    put_len(&mut out, members.voters.len());
    for set in &members.voters {
        put_len(&mut out, set.len());
        for id in set {
            out.extend_from_slice(&id.to_be_bytes());
        }
    }

    put_len(&mut out, members.peers.len());
    for (id, peer) in &members.peers {
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&peer.instance.to_be_bytes());
        put_text(&mut out, &peer.name);
        put_texts(&mut out, &peer.peer_urls);
        put_texts(&mut out, &peer.client_urls);
        if joining {
            out.push(peer.joining.into());
        }
        if incarnation.is_some() {
            out.extend_from_slice(&peer.start.to_be_bytes());
        }
    }

    if let Some(witness) = witness {
        witness.put(&mut out);
    }
    out.into()
}

/// Decodes the members of a membership.
///
/// # Errors
/// A message that describes why the bytes are invalid.
pub fn decode(bytes: &[u8]) -> Result<Members, &'static str> {
    decode_with_witness(bytes).map(|(members, _)| members)
}

/// Decodes a membership produced by [`encode_with_witness`].
///
/// # Errors
/// A message that describes why the bytes are invalid.
pub fn decode_with_witness(bytes: &[u8]) -> Result<(Members, Option<Witness>), &'static str> {
    let mut rest = Input(bytes);
    let format = rest.take(1)?[0];
    let (joining, version) = match format {
        FORMAT => (false, 0),
        FORMAT_JOINING => (true, 0),
        FORMAT_VERSION | FORMAT_INCARNATION | FORMAT_WITNESS => (true, rest.varint()?),
        _ => return Err(NEWER),
    };

    let version = u32::try_from(version).ok().filter(|version| *version <= STATE_VERSION).ok_or(NEWER)?;
    let has_incarnation = format >= FORMAT_INCARNATION;
    let incarnation = if has_incarnation {
        Incarnation { id: rest.number()?, replaces: rest.number()? }
    } else {
        Incarnation::default()
    };

    let mut members = Members::default();
    for _ in 0..rest.len()? {
        let count = rest.len()?;
        members.voters.push((0..count).map(|_| rest.number()).collect::<Result<_, _>>()?);
    }

    for _ in 0..rest.len()? {
        let id = rest.number()?;
        let peer = Peer {
            instance: rest.number()?,
            name: rest.text()?,
            peer_urls: rest.texts()?,
            client_urls: rest.texts()?,
            joining: joining && rest.take(1)? != [0],
            version,
            incarnation,
            start: if has_incarnation { rest.number()? } else { 0 },
        };
        members.peers.insert(id, peer);
    }
    let witness = (format == FORMAT_WITNESS).then(|| Witness::read(&mut rest)).transpose()?;
    if rest.0.is_empty() { Ok((members, witness)) } else { Err("trailing bytes after the membership record") }
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    put_u64(out, len as u64);
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    put_len(out, text.len());
    out.extend_from_slice(text.as_bytes());
}

fn put_texts(out: &mut Vec<u8>, texts: &[String]) {
    put_len(out, texts.len());
    for text in texts {
        put_text(out, text);
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], &'static str> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or("truncated membership record")?;
        self.0 = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, &'static str> {
        let (front, what) = match self.0.get(..COUNT_BYTES_MAX) {
            Some(front) => (front, "a count is too large"),
            None => (self.0, "truncated membership record"),
        };
        let (value, length) = read_u64(front).ok_or(what)?;
        self.0 = &self.0[length..];
        Ok(value)
    }

    /// Reads a count or length. Every counted item occupies at least one byte, so the value cannot exceed the number of
    /// remaining bytes.
    fn len(&mut self) -> Result<usize, &'static str> {
        let len = usize::try_from(self.varint()?).map_err(|_| "a count is too large")?;
        if len <= self.0.len() { Ok(len) } else { Err("truncated membership record") }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take(N)?);
        Ok(bytes)
    }

    fn number(&mut self) -> Result<u64, &'static str> {
        self.array().map(u64::from_be_bytes)
    }

    fn text(&mut self) -> Result<String, &'static str> {
        let len = self.len()?;
        String::from_utf8(self.take(len)?.to_vec()).map_err(|_| "a string is not valid UTF-8")
    }

    fn texts(&mut self) -> Result<Vec<String>, &'static str> {
        (0..self.len()?).map(|_| self.text()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Members {
        let peer = |n: u64| Peer {
            instance: u64::MAX - n,
            name: format!("n{n}"),
            peer_urls: vec![format!("http://10.0.0.{n}:2380")],
            client_urls: vec![format!("http://10.0.0.{n}:2379"), "unix:///run/b.sock".into()],
            ..Peer::default()
        };

        Members {
            voters: vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])],
            peers: (1..=4).map(|n| (n, peer(n))).collect(),
        }
    }

    #[test]
    fn a_membership_survives_its_bytes() {
        assert_eq!(decode(&encode(&sample())), Ok(sample()));
        assert_eq!(decode(&encode(&Members::default())), Ok(Members::default()));
        let mut joining = sample();
        joining.peers.get_mut(&4).expect("it is there").joining = true;
        assert_eq!(decode(&encode(&joining)), Ok(joining));
    }

    #[test]
    fn members_agree_on_one_version() {
        assert_eq!((Members::default().version(), sample().version()), (1, 1));
        let mut agreed = sample();
        agreed.peers.values_mut().for_each(|peer| peer.version = 2);
        let bytes = encode(&agreed);
        assert_eq!(bytes[..2], [3, 2]);
        assert_eq!(decode(&bytes), Ok(agreed.clone()));

        // A member that is added later does not state a version, but must understand it.
        agreed.peers.get_mut(&4).expect("it is there").version = 0;
        assert_eq!((encode(&agreed), agreed.version()), (bytes.clone(), 2));
        let newer = [&[3, STATE_VERSION as u8 + 1], &bytes[2..]].concat();
        assert_eq!(decode(&newer), Err(NEWER));
    }

    #[test]
    fn members_know_which_cluster_it_is() {
        let first = Incarnation::new(7, None);
        let mut agreed = sample();
        for peer in agreed.peers.values_mut() {
            peer.version = 3;
            peer.incarnation = first;
            peer.start = 9;
        }

        let bytes = encode(&agreed);
        assert_eq!(bytes[..18], [&[4, 3, 0, 0, 0, 0, 0, 0, 0, 7][..], &[0; 8]].concat());
        assert_eq!(decode(&bytes), Ok(agreed.clone()));

        // A member that is added later does not know the incarnation yet.
        let added = agreed.peers.get_mut(&4).expect("it is there");
        added.version = 0;
        added.incarnation = Incarnation::default();
        assert_eq!((encode(&agreed), agreed.incarnation()), (bytes, first));

        let second = Incarnation::new(0, Some(first));
        assert_eq!(second, Incarnation { id: 1, replaces: 7 });
        assert_eq!(Incarnation::new(8, Some(Incarnation::default())).replaces, Incarnation::UNKNOWN);

        // Version 1 has no incarnation.
        agreed.peers.values_mut().for_each(|peer| peer.version = 1);
        assert_eq!((encode(&agreed)[0], agreed.incarnation()), (1, Incarnation::default()));
    }

    #[test]
    fn the_bytes_are_pinned() {
        let peer = Peer { instance: 7, name: "a".into(), peer_urls: vec!["p".into()], ..Peer::default() };
        let bytes = encode(&Members::sole(5, peer));
        let expected =
            b"\x01\x01\x01\0\0\0\0\0\0\0\x05\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x07\x01a\x01\x01p\0";
        assert_eq!(bytes.as_ref(), expected);
    }

    #[test]
    fn a_witness_follows_the_members_in_a_format_of_its_own() {
        let mut members = sample();
        members.peers.values_mut().for_each(|peer| peer.version = 3);
        let witness = Witness { id: 9, address: "w:1".into(), pin: [1; 32], secret: [2; 16] };
        let without = encode(&members);
        let with = encode_with_witness(&members, Some(&witness));
        assert_eq!(
            with,
            [&[5][..], &without[1..], b"\0\0\0\0\0\0\0\x09\x03w:1", &[1; 32], &[2; 16]].concat()
        );
        assert_eq!(decode_with_witness(&with), Ok((members, Some(witness))));
        assert!((0..with.len()).all(|end| decode(&with[..end]).is_err()));
    }

    #[test]
    fn cut_or_changed_bytes_are_refused_or_harmless() {
        let bytes = encode(&sample()).to_vec();
        for end in 0..bytes.len() {
            assert!(decode(&bytes[..end]).is_err(), "cut at {end}");
        }
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0xff;
            let _ = decode(&changed);
        }
    }
}
