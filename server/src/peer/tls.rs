//! TLS between members: the certificates that a member shows, and those that it accepts.
use std::path::Path;
use std::sync::Arc;

use bramble_tls::{Authorities, Servers, Unfit};
use rustls::client::danger::ServerCertVerifier;
use tonic::transport::{ClientTlsConfig, Endpoint, Identity as Pair};

use super::Pin;
use super::wire::innermost;
use crate::config::PeerFiles;
use crate::tls::{Identity, MemberVerifier, TlsError};

/// The client at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guest {
    /// A member. It may ask anything.
    Member,
    /// A machine without a certificate. It may only ask what a machine needs to join.
    Stranger,
}

/// The certificates of a member.
#[derive(Clone)]
pub struct PeerTls {
    files: Arc<PeerFiles>,
    /// The certificates that the listener shows and accepts.
    pub(super) server: Arc<Identity>,
}

impl PeerTls {
    /// Reads the files.
    ///
    /// # Errors
    /// The error says which file is wrong and how.
    pub fn open(files: &PeerFiles) -> Result<PeerTls, TlsError> {
        let server = Arc::new(Identity::open(&files.server)?);
        Ok(PeerTls { files: Arc::new(files.clone()), server })
    }

    /// Checks that a start could use the files, and creates none.
    ///
    /// # Errors
    /// The text says which file is wrong and how.
    pub fn check(files: &PeerFiles) -> Result<(), String> {
        Identity::check(&files.server).map_err(|error| error.to_string())?;
        match files.server.self_signed {
            Some(_) => Ok(()),
            None => own_pair(&files.client.0, &files.client.1).map(drop),
        }
    }

    /// Returns the cluster's own authority, which an invited machine needs. `None` if the cluster has none.
    pub fn authority(files: &PeerFiles) -> Option<Vec<u8>> {
        std::fs::read(files.server.authority()?).ok()
    }

    /// Takes over the authority from the member that let this one join.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn adopt(&self, authority: &[u8]) -> Result<(), TlsError> {
        self.server.adopt(&String::from_utf8_lossy(authority))
    }

    /// Configures an endpoint for TLS. With a `pin`, it accepts only the server that shows this certificate. The files
    /// are read for every connection, because they may have been renewed.
    pub(super) fn client(&self, endpoint: Endpoint, pin: Option<Pin>) -> Result<Endpoint, String> {
        let PeerFiles { server, client: (cert, key), .. } = &*self.files;
        let authority = server.authority();
        let wanted = match (pin, authority) {
            (Some(pin), _) => Some(MemberVerifier::pinned(pin)),
            (None, Some(authority)) => {
                Some(MemberVerifier::signed_by(authority).map_err(|error| error.to_string())?)
            }
            // Each member made its own certificate, and nobody knows those of the others.
            (None, None) => server.self_signed.is_some().then(MemberVerifier::any),
        };
        let mut tls = ClientTlsConfig::new();
        // A machine that is not a member yet has no certificate of the cluster to show.
        if authority.is_none() || pin.is_none() {
            let (cert, key) = own_pair(cert, key)?;
            tls = tls.identity(Pair::from_pem(cert, key));
        }
        let verifier: Arc<dyn ServerCertVerifier> = match (wanted, &server.trusted_ca_file) {
            (Some(wanted), _) => Arc::new(wanted),
            (None, Some(ca)) => {
                let authorities = Authorities::of_pem(&read(ca)?);
                Arc::new(signed_by(authorities.map_err(|why| format!("{}: {why}", ca.display()))?)?)
            }
            // As in Go, the authorities of the system.
            (None, None) => Arc::new(signed_by(Authorities::of_system()?)?),
        };
        let configured = endpoint.tls_config_with_verifier(tls, verifier);
        configured.map_err(|error| innermost(&error))
    }

    /// Returns who is at the other end of the connection; `None` if it may not ask anything.
    pub(super) fn guest(&self, connection: &rustls::ServerConnection) -> Option<Guest> {
        if self.files.server.authority().is_some() && connection.peer_certificates().is_none() {
            return Some(Guest::Stranger);
        }
        let allowed = &self.files.allowed_names;
        let name = self.server.peer_name(connection);
        let is_allowed =
            allowed.is_empty() || name.is_some_and(|name| allowed.iter().any(|allowed| **allowed == *name.0));
        is_allowed.then_some(Guest::Member)
    }
}

/// Configures an endpoint for TLS when this member has no certificate. The others might not require one.
///
/// # Errors
/// The system trusts no authority.
pub(super) fn without_certificate(endpoint: Endpoint) -> Result<Endpoint, String> {
    let verifier = Arc::new(signed_by(Authorities::of_system()?)?);
    endpoint.tls_config_with_verifier(ClientTlsConfig::new(), verifier).map_err(|error| innermost(&error))
}

fn signed_by(authorities: Authorities) -> Result<Servers, String> {
    Servers::new(authorities, Arc::new(bramble_tls::provider()))
}

/// Returns the certificates and the key that this member shows to others, as tonic takes them.
fn own_pair(cert_file: &Path, key_file: &Path) -> Result<(String, String), String> {
    let of = |path: &Path, why: String| format!("{}: {why}", path.display());
    let chain = bramble_tls::certificates(&read(cert_file)?).map_err(|why| of(cert_file, why))?;
    let key = bramble_tls::private_key(&read(key_file)?).map_err(|why| of(key_file, why))?;
    bramble_tls::certified_pem(chain, &key).map_err(|unfit| match unfit {
        Unfit::Certificate(why) => of(cert_file, why),
        Unfit::Key(why) => of(key_file, why),
        Unfit::Mismatch => of(key_file, format!("it does not belong to {}", cert_file.display())),
    })
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}
