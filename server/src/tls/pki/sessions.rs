//! The open connections of clients with a certificate from the cluster. A rotation limits them, and then closes them.
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bramble_setup::credentials::{AuthoritySet, CertificateRole, Serial, first_certificate};
use tokio_util::sync::CancellationToken;

use crate::tls::authority::has_signed;

/// Where a connection comes from.
#[derive(Clone, Copy)]
pub(crate) struct ClientAddress {
    /// `None` for a unix socket.
    pub(crate) ip: Option<IpAddr>,
    /// Whether that is this machine, by any of its addresses.
    pub(crate) is_local: bool,
}

/// What a certificate grants to one connection.
pub(crate) struct ClientSession {
    pub(crate) role: CertificateRole,
    /// Cancelled when the certificate is revoked, or its CA is withdrawn.
    pub(crate) closed: CancellationToken,
    name: String,
    remote: Option<IpAddr>,
    /// Whether this is `bramblectl` on this machine, whose certificate the member renews.
    is_local_tool: bool,
    /// The certificate of its CA; `None` if that was withdrawn during the handshake.
    authority: Option<String>,
    has_old_authority: AtomicBool,
}

impl ClientSession {
    /// Returns whether its CA is being replaced, and may therefore be in the wrong hands.
    pub(crate) fn has_old_authority(&self) -> bool {
        self.has_old_authority.load(Ordering::Relaxed)
    }

    fn review(&self, set: &AuthoritySet) {
        let is_from = |authority| self.authority.as_deref() == Some(first_certificate(authority));
        self.has_old_authority.store(!is_from(&set.client), Ordering::Relaxed);
        if !is_from(&set.client) && !is_from(&set.old_client) {
            self.closed.cancel();
        }
    }
}

#[derive(Default)]
pub(super) struct ClientSessions(Vec<Weak<ClientSession>>);

impl ClientSessions {
    /// Registers a connection whose certificate has passed the handshake.
    pub(super) fn open(
        &mut self,
        set: &AuthoritySet,
        certificate: &[u8],
        remote: ClientAddress,
        revoked: &CancellationToken,
    ) -> Arc<ClientSession> {
        let is_issuer = |authority: &&String| set.generation == 0 || has_signed(authority, certificate);
        let authority = [&set.client, &set.old_client].into_iter().find(is_issuer);
        let serial = bramble_tls::short_serial(certificate).map(Serial::from);
        let session = Arc::new(ClientSession {
            role: serial.map_or(CertificateRole::Admin, Serial::role),
            closed: revoked.child_token(),
            name: bramble_tls::common_name(certificate).unwrap_or_default(),
            remote: remote.ip,
            is_local_tool: serial.is_none() && remote.is_local,
            authority: authority.map(|authority| first_certificate(authority).to_owned()),
            has_old_authority: AtomicBool::new(false),
        });
        session.review(set);

        if self.0.len() == self.0.capacity() {
            self.0.retain(|session| session.strong_count() > 0);
        }
        self.0.push(Arc::downgrade(&session));
        session
    }

    pub(super) fn review(&self, set: &AuthoritySet) {
        self.0.iter().filter_map(Weak::upgrade).for_each(|session| session.review(set));
    }

    /// Describes the connections whose certificate is from the old CA.
    pub(super) fn with_old_authority(&self) -> impl Iterator<Item = String> {
        let old = self
            .0
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|session| session.has_old_authority() && !session.is_local_tool);
        old.map(|session| {
            let remote =
                session.remote.map_or("a unix socket".to_owned(), |ip| ip.to_canonical().to_string());
            format!("{}: connected from {remote} with an old certificate", session.name.escape_debug())
        })
    }
}
