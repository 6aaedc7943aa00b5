//! The certificate that is presented to the remote endpoint, with its chain and private key.
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::chain::Parsed;
use crate::key_kinds::explain_private_key;
use crate::provider::signing_key;

/// Why a certificate and key cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The certificate cannot be read.
    Certificate(String),
    /// The key cannot be used.
    Key(String),
    /// The private key does not match the certificate.
    Mismatch,
}

/// Combines a certificate chain with its private key. Finds the certificate that matches the key even if the CA
/// certificate comes first in the file.
///
/// # Errors
/// [`Unfit`].
pub fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<CertifiedKey, Unfit> {
    let key = signing_key(key).map_err(|_| Unfit::Key(explain_private_key(key)))?;
    let mut parsed = Vec::new();
    for certificate in &chain {
        let why = || Unfit::Certificate("the file contains a malformed certificate".to_owned());
        parsed.push(Parsed::of(certificate).ok_or_else(why)?);
    }
    let Some(public) = key.public_key() else { return Ok(CertifiedKey::new(chain, key)) };
    let own = parsed.iter().position(|one| one.key_info == public.as_ref()).ok_or(Unfit::Mismatch)?;
    Ok(CertifiedKey::new(in_order(chain, &parsed, own), key))
}

/// Sorts the chain: first the certificate at index `own`, then its issuer, and so on. Unrelated certificates are placed
/// last.
fn in_order(
    chain: Vec<CertificateDer<'static>>,
    parsed: &[Parsed],
    own: usize,
) -> Vec<CertificateDer<'static>> {
    let mut order = vec![own];
    while let Some(next) = next_of(parsed, &order) {
        order.push(next);
    }
    let rest: Vec<usize> = (0..chain.len()).filter(|at| !order.contains(at)).collect();
    order.into_iter().chain(rest).map(|at| chain[at].clone()).collect()
}

fn next_of(parsed: &[Parsed], order: &[usize]) -> Option<usize> {
    let issuer = parsed[*order.last()?].certificate.tbs_certificate().issuer();
    (0..parsed.len())
        .find(|at| !order.contains(at) && parsed[*at].certificate.tbs_certificate().subject() == issuer)
}
