//! Issues and revokes client certificates, and replicates the certificate records between members.
//!
//! At startup and after each change, a member sends all its records to every peer until that peer acknowledges them.
//! The response carries the peer's records. Nothing is sent while the records are in sync.
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tracing::{info, warn};

use crate::cluster::call::{self, PeerCallError};
use crate::cluster::state::Cluster;
use crate::peer::greeting::decline;
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use crate::peer::{Address, Answer, PeerNet, PeerRequest, PeerResponse};
use crate::threads::run_blocking;
use crate::tls::TlsError;
use crate::tls::pki::{CertificateError, CertificateRecord, Pki};

/// Timeout for one exchange of records. Two exchanges can complete within the default timeout of `bramblectl`.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching the client CA from the inviting member.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Poll interval in a single-member cluster. Adding a member wakes the task early.
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of records. It is limited because all records are sent in one message.
const RECORDS_MAX: usize = 10_000;

/// A peer that has not confirmed storing this member's records.
#[derive(Clone, Debug)]
pub(crate) struct Unconfirmed {
    id: u64,
    pub(crate) name: String,
    pub(crate) reason: String,
}

/// Certificate records, and the members that may not have them yet.
pub(crate) struct SharedRecords {
    pub(crate) records: Vec<CertificateRecord>,
    pub(crate) unconfirmed: Vec<Unconfirmed>,
}

/// A new certificate, with the CA and the endpoints that its client needs.
pub(crate) struct Issued {
    pub(crate) record: CertificateRecord,
    pub(crate) certificate: String,
    pub(crate) authority: String,
    pub(crate) endpoints: Vec<String>,
}

fn pki(cluster: &Cluster) -> Result<&Pki, CertificateError> {
    cluster.pki.as_deref().ok_or(CertificateError::NoAuthority)
}

/// Signs a client's key. The certificate is returned only if its record would survive the loss of a minority of the
/// members.
pub(crate) async fn issue(
    cluster: &Cluster,
    name: &str,
    public_key: &[u8],
    ttl: Option<Duration>,
) -> Result<Issued, CertificateError> {
    let pki = pki(cluster)?;
    if pki.registry.records().len() >= RECORDS_MAX {
        return Err(CertificateError::TooMany(RECORDS_MAX));
    }
    let members = cluster.replica.raft.members();
    let others = members.peers.iter().filter(|(id, _)| **id != cluster.replica.ids.member);
    let others = others.flat_map(|(_, peer)| peer.client_urls.clone());
    let mut endpoints: Vec<_> = cluster.advertised_client_urls().into_iter().chain(others).collect();
    endpoints.retain(|url| url.starts_with("https://"));
    endpoints.sort();
    endpoints.dedup();
    if endpoints.is_empty() {
        return Err(CertificateError::NoEndpoint);
    }
    let (record, certificate) = pki.sign(name, public_key, ttl, cluster.environment.entropy.next_u64())?;
    // A certificate that was never handed out must not be listed as valid.
    let withdrawn = vec![CertificateRecord { revoked: true, ..record.clone() }];
    store(cluster, pki, vec![record.clone()]).await.inspect_err(|_| pki.registry.merge(withdrawn.clone()))?;
    let unconfirmed = exchange_with_all(cluster).await;
    let members = cluster.replica.raft.members();
    let has_record = |id: &&u64| unconfirmed.iter().all(|member| member.id != **id);
    // The witness stores no records, so it does not count.
    let lacks_majority = |voters: &BTreeSet<u64>| {
        let members = || voters.iter().filter(|id| members.peers.contains_key(id));
        2 * members().filter(has_record).count() <= members().count()
    };
    if members.voters.iter().any(lacks_majority) {
        store(cluster, pki, withdrawn).await?;
        let reasons: Vec<_> =
            unconfirmed.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
        return Err(CertificateError::NoMajority(reasons.join("; ")));
    }
    info!(name, serial = format!("{:x}", record.serial), "issued a client certificate");
    Ok(Issued { record, certificate, authority: pki.ca().to_owned(), endpoints })
}

/// Returns the certificate records collected from all members that respond.
pub(crate) async fn list(cluster: &Cluster) -> Result<SharedRecords, CertificateError> {
    let pki = pki(cluster)?;
    let unconfirmed = exchange_with_all(cluster).await;
    Ok(SharedRecords { records: pki.registry.records(), unconfirmed })
}

/// Revokes the certificate with this serial number, or all certificates with this name.
pub(crate) async fn revoke(
    cluster: &Cluster,
    serial_or_name: &str,
) -> Result<SharedRecords, CertificateError> {
    // Another member may have just issued a certificate with this name.
    let mut records = list(cluster).await?.records;
    let serial = u64::from_str_radix(serial_or_name, 16).ok();
    records.retain(|record| Some(record.serial) == serial || record.name == serial_or_name);
    if records.is_empty() {
        return Err(CertificateError::NotFound(serial_or_name.to_owned()));
    }
    for record in &mut records {
        record.revoked = true;
        info!(name = record.name, serial = format!("{:x}", record.serial), "revoking a client certificate");
    }
    store(cluster, pki(cluster)?, records.clone()).await?;
    Ok(SharedRecords { records, unconfirmed: exchange_with_all(cluster).await })
}

/// Exchanges the records with all other members once.
pub(crate) async fn exchange_with_all(cluster: &Cluster) -> Vec<Unconfirmed> {
    let Some(pki) = &cluster.pki else { return Vec::new() };
    let members = cluster.replica.raft.members();
    let others = members.peers.iter().filter(|(id, _)| **id != cluster.replica.ids.member);
    let exchanges = others.map(async |(id, peer)| {
        let reason = exchange(cluster, pki, *id).await.err()?.to_string();
        let name = if peer.name.is_empty() { format!("{id:x}") } else { peer.name.clone() };
        Some(Unconfirmed { id: *id, name, reason })
    });
    join_all(exchanges).await.into_iter().flatten().collect()
}

/// Sends changed records to the members that lack them, until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>, pki: Arc<Pki>) {
    // For each member: the start id of its process, and the version of the records that the process has acknowledged.
    let mut confirmed = BTreeMap::new();
    while cluster.replica.alive().is_ok() {
        let (members, version) = (cluster.replica.raft.members(), pki.registry.version());
        let others = members.peers.iter().filter(|(id, _)| **id != cluster.replica.ids.member);
        let wanted = others.map(|(id, peer)| (*id, (peer.start, version)));
        let behind: Vec<_> = wanted.filter(|(id, wanted)| confirmed.get(id) != Some(wanted)).collect();
        let answers = join_all(behind.iter().map(|(id, _)| exchange(&cluster, &pki, *id))).await;
        confirmed.extend(
            behind.into_iter().zip(answers).filter(|(_, answer)| answer.is_ok()).map(|(done, _)| done),
        );
        cluster.replica.raft.sleep_between_rounds(RETRY_INTERVAL, SINGLE_MEMBER_INTERVAL).await;
    }
}

/// Sends the records to one member, and merges the records in its response.
async fn exchange(cluster: &Cluster, pki: &Pki, member: u64) -> Result<(), PeerCallError> {
    let ask = PeerRequest::ClientCertificates(message(pki));
    match cluster.replica.raft.ask(member, ask, EXCHANGE_TIMEOUT).await? {
        PeerResponse::ClientCertificates(theirs) => {
            // The records are already in effect in memory, and the next exchange retries the write.
            if let Err(error) = store(cluster, pki, records(theirs.records)).await {
                warn!(%error, "cannot store the list of client certificates");
            }
            Ok(())
        }
        PeerResponse::Declined(declined) if declined.reason() != Reason::Unknown => {
            Err(PeerCallError::Declined(declined.text))
        }
        _ => Err(PeerCallError::RevocationUnsupported),
    }
}

/// Merges a peer's records, and responds with this member's records.
pub(crate) async fn answer(cluster: &Cluster, theirs: pb::ClientCertificates) -> Answer {
    let mut own = pb::ClientCertificates::default();
    if let Some(pki) = &cluster.pki {
        if let Err(error) = store(cluster, pki, records(theirs.records)).await {
            return decline(Reason::NotNow, error.to_string());
        }
        own = message(pki);
        if theirs.wants_authority {
            pki.authority().clone_into(&mut own.authority);
        }
    }
    Answer { say: Some(PeerResponse::ClientCertificates(own)) }
}

/// Fetches the client CA and the records from a member. Used by a machine that has just received its peer certificate.
pub(crate) async fn fetch(
    urls: Vec<String>,
    net: &dyn PeerNet,
) -> Result<(String, Vec<CertificateRecord>), PeerCallError> {
    let ask = pb::ClientCertificates { wants_authority: true, ..pb::ClientCertificates::default() };
    match call::request(
        &Address { urls, ..Address::default() },
        PeerRequest::ClientCertificates(ask),
        FETCH_TIMEOUT,
        net,
    )
    .await?
    {
        PeerResponse::ClientCertificates(theirs) if !theirs.authority.is_empty() => {
            Ok((theirs.authority, records(theirs.records)))
        }
        PeerResponse::Declined(declined) => Err(PeerCallError::Declined(declined.text)),
        _ => Err(PeerCallError::NoClientAuthority),
    }
}

/// Merges records into the registry, and saves the registry if it has unsaved changes.
async fn store(cluster: &Cluster, pki: &Pki, records: Vec<CertificateRecord>) -> Result<(), TlsError> {
    pki.registry.merge(records);
    if pki.registry.is_saved() {
        return Ok(());
    }
    let registry = pki.registry.clone();
    let saved = run_blocking(&*cluster.environment.threads, move || registry.save()).await;
    saved.unwrap_or_else(|| {
        Err(TlsError::Made("the thread that saves the certificate records failed".to_owned()))
    })
}

fn message(pki: &Pki) -> pb::ClientCertificates {
    let row = |CertificateRecord { serial, name, expires_s, revoked }| pb::ClientCertificate {
        serial,
        name,
        expires_s,
        revoked,
    };
    let records = pki.registry.records().into_iter().map(row).collect();
    pb::ClientCertificates { records, ..pb::ClientCertificates::default() }
}

fn records(rows: Vec<pb::ClientCertificate>) -> Vec<CertificateRecord> {
    let record = |pb::ClientCertificate { serial, name, expires_s, revoked }| CertificateRecord {
        serial,
        name,
        expires_s,
        revoked,
    };
    rows.into_iter().map(record).collect()
}
