//! The members of an etcd, which a restore with etcdutl must name.
use std::path::Path;

use bramble_core::disk::real::RealDisk;
use bramble_core::disk::{Disk, Open};
use bramble_core::members::RosterMember;
use bramble_core::snapshot::bbolt::{Bbolt, BboltError};
use bramble_core::snapshot::etcd::BackupIdentity;
use bramble_proto::etcdserverpb::MemberListRequest;
use serde::Deserialize;

use crate::client::session::Session;

/// A row of the bucket `members`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EtcdMember {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
    is_learner: bool,
}

/// Returns the voters that a file of etcd lists; `None` if they cannot be read.
pub(super) fn in_file(file: &Path) -> Option<Vec<RosterMember>> {
    read(file).map(voters)
}

/// Returns the URLs that the members in a file of etcd's format have advertised to clients.
pub(crate) fn client_urls_in(file: &Path) -> Vec<String> {
    match identity_in(file) {
        Some(identity) => identity.roster.members.into_iter().flat_map(|member| member.client_urls).collect(),
        None => read(file).into_iter().flatten().flat_map(|member| member.client_urls).collect(),
    }
}

/// Returns the store that has saved a file of etcd's format, if that was Bramble. An import reports any damage.
pub(crate) fn identity_in(file: &Path) -> Option<BackupIdentity> {
    let database = Bbolt::open(RealDisk.open(file, Open::Read).ok()?).ok()?;
    BackupIdentity::of_database(database).ok()?
}

fn read(file: &Path) -> Option<Vec<EtcdMember>> {
    let mut database = Bbolt::open(RealDisk.open(file, Open::Read).ok()?).ok()?;
    let bucket = database.buckets().ok()?.into_iter().find(|bucket| bucket.name == b"members"[..])?;

    let mut members = Vec::new();
    let walked = database.walk(&bucket, |_, json| {
        members.extend(serde_json::from_slice::<EtcdMember>(json));
        Ok::<(), BboltError>(())
    });
    walked.ok().map(|()| members)
}

/// Asks for the voters. Before etcd 3.6, the file is not the authority on them.
pub(crate) async fn of_server(session: &Session) -> Option<Vec<RosterMember>> {
    let request = session.request(MemberListRequest::default());
    let answer = session.with_deadline(session.cluster().member_list(request)).await.ok()?;

    let members = answer.members.into_iter().map(|member| EtcdMember {
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
    });
    Some(voters(members.collect()))
}

fn voters(mut members: Vec<EtcdMember>) -> Vec<RosterMember> {
    // A member that has never started has no name.
    members.retain(|member| !member.is_learner && !member.name.is_empty() && !member.peer_urls.is_empty());
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members.iter().map(|member| RosterMember::new(&member.name, &member.peer_urls, &[])).collect()
}
