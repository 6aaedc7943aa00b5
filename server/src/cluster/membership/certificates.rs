//! Issues, lists and revokes client certificates.
use std::sync::Arc;

use bramble_setup::credentials::CertificateRecord;
use tracing::info;

use super::trust_exchange::{self, Unconfirmed, store};
use crate::cluster::state::Cluster;
use crate::tls::pki::CertificateOrder;
use crate::tls::pki::{CertificateError, Pki};

/// The maximum number of records. It is limited because all records are sent in one message.
const RECORDS_MAX: usize = 10_000;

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
    /// The members that ignore its role.
    pub(crate) unrestricted_at: Vec<String>,
}

pub(super) fn pki(cluster: &Cluster) -> Result<&Arc<Pki>, CertificateError> {
    cluster.pki.as_ref().ok_or(CertificateError::NoAuthority)
}

/// Signs a client's key. The certificate is returned only if its record would survive the loss of a minority of the
/// members.
pub(crate) async fn issue(
    cluster: &Cluster,
    order: &CertificateOrder<'_>,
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

    let (record, certificate) = pki.sign(order, cluster.environment.entropy.next_u64())?;
    // A certificate that was never handed out must not be listed as valid.
    let withdrawn = vec![record.clone().into_revoked()];
    store(cluster, pki, vec![record.clone()]).await.inspect_err(|_| pki.registry.merge(withdrawn.clone()))?;

    let round = trust_exchange::with_all(cluster).await;
    if !round.has_majority(cluster) {
        store(cluster, pki, withdrawn).await?;
        return Err(CertificateError::NoMajority(round.reasons()));
    }

    info!(
        name = order.name,
        role = order.role.name(),
        serial = format!("{:x}", record.serial),
        "issued a client certificate"
    );
    Ok(Issued {
        record,
        certificate,
        authority: pki.authorities().client_bundle(),
        endpoints,
        unrestricted_at: round.unsupported,
    })
}

/// Which certificates a list shows as revoked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revocations {
    Recorded,
    /// Also those whose CA was withdrawn.
    Effective,
}

/// Returns the certificate records collected from all members that respond.
pub(crate) async fn list(
    cluster: &Cluster,
    revocations: Revocations,
) -> Result<SharedRecords, CertificateError> {
    let pki = pki(cluster)?;
    let unconfirmed = trust_exchange::with_all(cluster).await.unconfirmed;
    let records = match revocations {
        Revocations::Recorded => pki.registry.records(),
        Revocations::Effective => pki.effective_records(),
    };
    Ok(SharedRecords { records, unconfirmed })
}

/// Revokes the certificate with this serial number, or all certificates with this name.
pub(crate) async fn revoke(
    cluster: &Cluster,
    serial_or_name: &str,
) -> Result<SharedRecords, CertificateError> {
    // Another member may have just issued a certificate with this name.
    let mut records = list(cluster, Revocations::Recorded).await?.records;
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
    Ok(SharedRecords { records, unconfirmed: trust_exchange::with_all(cluster).await.unconfirmed })
}
