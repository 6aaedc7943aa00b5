//! Explains connection errors to users.
use std::error::Error;

use rustls::{AlertDescription, CertificateError};

use crate::HandshakeFailure;

/// Returns the root cause of an error, with advice for common TLS misconfigurations.
pub fn explain(error: &(dyn Error + 'static)) -> String {
    innermost(error, of_server)
}

/// Explains why a server rejected a handshake, or why the client rejected the server, and adds advice.
pub fn explain_refusal(error: &(dyn Error + 'static)) -> String {
    innermost(error, of_client)
}

/// Walks an error's source chain to the first cause that `say` can explain, falling back to the root cause.
fn innermost(error: &(dyn Error + 'static), say: fn(&rustls::Error) -> Option<&'static str>) -> String {
    let mut cause = error;
    loop {
        if let Some(said) = cause.downcast_ref::<rustls::Error>().and_then(say) {
            return said.to_owned();
        }

        // An `io::Error` holds a wrapped library error, but does not return it as its source.
        let inner = cause.downcast_ref::<std::io::Error>().and_then(|error| error.get_ref());
        cause = match inner {
            Some(inner) => inner as &(dyn Error + 'static),
            None => match cause.source() {
                Some(source) => source,
                None => return crate::key_kinds::reason_of(cause),
            },
        };
    }
}

/// Explains to a client why it could not connect.
fn of_server(error: &rustls::Error) -> Option<&'static str> {
    Some(match HandshakeFailure::of(error) {
        HandshakeFailure::Plaintext => {
            "the server does not use TLS at this address: use http:// instead of https://, and omit the certificates"
        }
        HandshakeFailure::UnknownAuthority => {
            "the server's certificate was signed by an authority that is not trusted; specify the correct CA"
        }
        _ => return None,
    })
}

/// Explains to a server's operator why a client's handshake failed.
fn of_client(error: &rustls::Error) -> Option<&'static str> {
    Some(match HandshakeFailure::of(error) {
        HandshakeFailure::Plaintext => {
            "the client did not use TLS: its URL for this server must begin with https://"
        }
        HandshakeFailure::NoCommonVersion => {
            "the client supports none of the TLS versions that this server allows"
        }
        HandshakeFailure::NoCommonCipherSuite => {
            "the client supports none of the cipher suites that this server allows"
        }
        HandshakeFailure::Alert(alert) => of_alert(alert)?,
        HandshakeFailure::NoCertificate => {
            "the client presented no certificate, but this server requires one"
        }
        HandshakeFailure::UnknownAuthority => {
            "the client's certificate was signed by an authority that this server does not trust"
        }
        HandshakeFailure::Expired(_) => {
            "the client's certificate has expired according to this machine's clock: renew it, or set the clock"
        }
        HandshakeFailure::NotYetValid(_) => {
            "the client's certificate is not yet valid according to this machine's clock: set the clock"
        }
        HandshakeFailure::Revoked => "the client's certificate is revoked",
        HandshakeFailure::WrongName(_) => {
            "the client's certificate has none of the names that this server allows"
        }
        HandshakeFailure::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => "the client's certificate is valid for servers only (extended key usage)",
        _ => return None,
    })
}

/// Explains why the client aborted the handshake.
fn of_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the client does not trust the authority that signed this server's certificate: add that CA to the \
             client's configuration"
        }
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "the client rejected this server's certificate: check the names in the certificate and the CA that the \
             client trusts"
        }
        AlertDescription::CertificateExpired => {
            "this server's certificate has expired according to the client's clock: renew it, or set the client's \
             clock"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use rustls::InvalidMessage;

    use super::*;

    #[test]
    fn both_sides_learn_what_to_do() {
        let wrapped = |error: rustls::Error| std::io::Error::new(std::io::ErrorKind::InvalidData, error);
        let plain = rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType);
        assert!(explain(&wrapped(plain.clone())).contains("use http:// instead of https://"));
        assert!(explain_refusal(&wrapped(plain)).contains("must begin with https://"));
        let unknown = rustls::Error::AlertReceived(AlertDescription::UnknownCA);
        assert!(explain_refusal(&wrapped(unknown)).contains("add that CA"));
        let rare = rustls::Error::DecryptError;
        assert_eq!(explain_refusal(&wrapped(rare.clone())), rare.to_string());
    }
}
