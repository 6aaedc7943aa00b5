//! Client certificate operations for the gRPC service. The gRPC layer has already checked that the caller is root.

use super::base::Client;
use crate::cluster::membership::certificates;
pub(crate) use crate::cluster::membership::certificates::{Issued, Revocations, SharedRecords};
use crate::cluster::membership::changes;
use crate::cluster::membership::rotation::{self, RotationReport};
pub(crate) use crate::cluster::membership::trust_exchange::Unconfirmed;
use crate::replica::answers::{Caller, Identity};
use crate::tls::pki::CertificateError;
use crate::tls::pki::CertificateOrder;

impl Client {
    /// Returns whether a network client may issue certificates, revoke certificates and invite members. Each of these
    /// operations would let a client keep its access after its own certificate is revoked. In a cluster with a client
    /// CA, they therefore require a certificate named `root`. A role is not sufficient, because any client can grant
    /// itself a role while auth is disabled.
    pub(crate) fn may_grant_credentials(&self, caller: &Caller) -> bool {
        let has_certificates = self.services.cluster.pki.is_some()
            && self.services.config.listen_client.iter().any(|url| url.tls);
        !has_certificates || matches!(&caller.identity, Identity::User(name) if name == "root")
    }

    pub(crate) fn has_own_authority(&self) -> bool {
        self.services.cluster.pki.is_some()
    }

    pub(crate) fn refuses_as_plaintext(&self, peer_urls: &[String]) -> bool {
        changes::lacks_tls(&self.services.cluster, peer_urls)
    }

    pub(crate) async fn rotate_authorities(&self, finish: bool) -> Result<RotationReport, CertificateError> {
        let cluster = &self.services.cluster;
        if finish { rotation::finish(cluster).await } else { rotation::begin(cluster).await }
    }

    pub(crate) async fn issue_certificate(
        &self,
        order: &CertificateOrder<'_>,
    ) -> Result<Issued, CertificateError> {
        certificates::issue(&self.services.cluster, order).await
    }

    pub(crate) async fn list_certificates(
        &self,
        revocations: Revocations,
    ) -> Result<SharedRecords, CertificateError> {
        certificates::list(&self.services.cluster, revocations).await
    }

    pub(crate) async fn revoke_certificates(
        &self,
        serial_or_name: &str,
    ) -> Result<SharedRecords, CertificateError> {
        certificates::revoke(&self.services.cluster, serial_or_name).await
    }
}
