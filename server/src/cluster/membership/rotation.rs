//! Replaces both CAs of a running cluster.
//!
//! ```text
//!   Finished ── rotate-ca ──► Members ── all members have the keys ──► Clients ── --finish ──► Finished
//! ```
//! A stage is one file, which a member writes atomically and then [spreads](super::trust_exchange) by itself. Members
//! at neighbouring stages accept each other. A kill at any point therefore only delays the rotation.
use std::collections::BTreeSet;

use bramble_setup::credentials::{AuthoritySet, RotationStage};

use super::certificates::pki;
use super::changes::linearizable_members;
use super::trust_exchange::{self, ExchangeRound, Unconfirmed, install};
use crate::cluster::state::Cluster;
use crate::tls::authority::next_generation;
use crate::tls::pki::{CertificateError, Pki};

/// The state of a rotation.
pub(crate) struct RotationReport {
    pub(crate) generation: u16,
    pub(crate) was_in_progress: bool,
    /// Describes each client that depends on the old CA.
    pub(crate) old_clients: BTreeSet<String>,
    pub(crate) unconfirmed: Vec<Unconfirmed>,
}

/// Begins a rotation, unless one is in progress.
pub(crate) async fn begin(cluster: &Cluster) -> Result<RotationReport, CertificateError> {
    let pki = pki(cluster)?;
    let set = pki.authorities();
    if set.stage == RotationStage::Finished {
        agree(cluster).await?;
        if pki.authorities() == set {
            install(cluster, pki, next_generation(&set, cluster.environment.calendar.now_s())?).await?;
        }
    }

    trust_exchange::withdraw_old_peer_authority(cluster, pki).await?;
    Ok(report(pki, set.stage, trust_exchange::with_all(cluster).await))
}

/// Withdraws the old CAs, and reports who still used them.
pub(crate) async fn finish(cluster: &Cluster) -> Result<RotationReport, CertificateError> {
    let pki = pki(cluster)?;
    let set = pki.authorities();
    if set.generation == 0 {
        return Err(CertificateError::NotRotated(
            "run `bramblectl cert rotate-ca` without --finish first".to_owned(),
        ));
    }

    let before = report(pki, set.stage, agree(cluster).await?);
    let mut finished = AuthoritySet::clone(&set).advanced_to(RotationStage::Finished);
    finished.holders = cluster.departed_holders(&set);
    install(cluster, pki, finished).await?;
    Ok(RotationReport { unconfirmed: trust_exchange::with_all(cluster).await.unconfirmed, ..before })
}

/// Checks that a majority has this member's CAs, so that the next stage cannot cost the quorum.
async fn agree(cluster: &Cluster) -> Result<ExchangeRound, CertificateError> {
    let has_leader = linearizable_members(cluster).await.is_some();
    let round = trust_exchange::with_all(cluster).await;

    let obstacle = if !round.unsupported.is_empty() {
        format!("remove --cert-file and --auto-tls at {} first", round.unsupported.join(", "))
    } else if !round.has_majority(cluster) {
        format!("a majority of the voters, not counting a witness, must respond ({})", round.reasons())
    } else if !has_leader {
        "the cluster has no leader; run the command again".to_owned()
    } else {
        return Ok(round);
    };
    Err(CertificateError::NotRotated(obstacle))
}

fn report(pki: &Pki, stage_before: RotationStage, round: ExchangeRound) -> RotationReport {
    let old_clients =
        [round.old_clients, pki.old_connections(), pki.not_renewed()].into_iter().flatten().collect();
    RotationReport {
        generation: pki.authorities().generation,
        was_in_progress: stage_before != RotationStage::Finished,
        old_clients,
        unconfirmed: round.unconfirmed,
    }
}
