//! Diagnoses failed connections and requests, and suggests a remedy.
use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};

use bramble_tls::HandshakeFailure;
use bramble_tls::explain;
use humantime::format_rfc3339_seconds as date;
use rustls::AlertDescription;
use rustls::pki_types::CertificateDer;
use tonic::Status;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// Why a connection to a member could not be established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    #[error("{0}; is the server running there?")]
    NothingListens(String),
    #[error("{0}; check the address and the network")]
    Unreachable(String),
    #[error("the member does not serve: {0}")]
    OutOfService(String),
    #[error(
        "no answer within {0:.1?}: the machine is off, or a firewall drops the packets; on a slow link, raise \
         --dial-timeout"
    )]
    NoAnswer(Duration),
    #[error(
        "the server accepted the connection, but did not respond within {0:.1?}: the member is starting, suspended \
         or overloaded; check its log, or raise --command-timeout"
    )]
    Silent(Duration),
    #[error(
        "the server closed the connection without a response: it may be stopping, or have too many clients; check \
         its log"
    )]
    Closed,
    #[error(
        "the server closed the connection after the TLS handshake, as etcd does if a client certificate is revoked \
         or has a name that is not allowed; check its log"
    )]
    ClosedAfterHandshake,
    #[error("the server does not speak gRPC on this port: use a member's client URL, usually with port 2379")]
    NotGrpc,
    #[error(
        "the server has too many clients, or does not speak gRPC on this port; check the port and the server's log"
    )]
    NoHttp2,
    #[error("the server expects TLS: use https://, and pass its CA certificate with --cacert")]
    ExpectsTls,
    #[error("the server speaks plaintext, not TLS: check the port, or use http:// instead of https://")]
    Plaintext,
    #[error("the server requires a client certificate: give one with --cert and --key")]
    CertificateRequired,
    #[error("the client certificate was revoked: get a new one for --cert and --key")]
    Revoked,
    #[error("the client certificate has expired (on {}): get a new one for --cert and --key", date(*.0))]
    Expired(SystemTime),
    #[error("the client certificate is not valid until {}: check the clocks of this machine and the issuer", date(*.0))]
    NotYetValid(SystemTime),
    #[error(
        "the server does not trust the CA of the client certificate: pass a certificate signed by this cluster's CA \
         with --cert and --key"
    )]
    OtherAuthority,
    #[error(
        "the server rejected the client certificate as expired or not yet valid, but it is valid according to this \
         machine's clock: the member's clock is wrong; correct it with `timedatectl`"
    )]
    MemberClock,
    #[error(
        "the server rejected the client certificate ({0:?}): check its CA, its names and that it allows client \
         authentication; the server's log has the reason"
    )]
    CertificateRefused(AlertDescription),
    #[error(
        "the server's certificate has expired{}: renew it, or check the clocks of the member and this machine",
        .0.map(|end| format!(" (on {})", date(end))).unwrap_or_default()
    )]
    ServerExpired(Option<SystemTime>),
    #[error(
        "the server's certificate is not yet valid{}: check the clocks of this machine and the member (`timedatectl`)",
        .0.map(|begin| format!(" (only from {})", date(begin))).unwrap_or_default()
    )]
    ServerNotYetValid(Option<SystemTime>),
    #[error(
        "the server's certificate does not match the host name ({0}): use one of its names in --endpoints, or add \
         this host name to the certificate"
    )]
    ServerName(String),
    #[error(
        "the server's certificate is from an unknown certificate authority: pass the cluster's CA certificate with \
         --cacert"
    )]
    ServerAuthority,
    #[error(
        "the server's certificate is not trusted ({0}): check that it is valid, and that --cacert contains its CA"
    )]
    ServerUntrusted(String),
    #[error(
        "the TLS handshake failed ({0}): check the server's TLS settings, and whether it requires --cert and --key"
    )]
    Handshake(String),
}

/// The period during which all certificates in a chain are valid.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    from: SystemTime,
    until: SystemTime,
}

impl Validity {
    /// Returns `None` if no certificate can be read.
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Option<Validity> {
        let periods = chain.iter().filter_map(|der| {
            let validity = *Certificate::from_der(der).ok()?.tbs_certificate().validity();
            Some(Validity {
                from: validity.not_before.to_system_time(),
                until: validity.not_after.to_system_time(),
            })
        });

        periods.reduce(|one, other| Validity {
            from: one.from.max(other.from),
            until: one.until.min(other.until),
        })
    }
}

impl Cause {
    /// Returns whether a retry may succeed without a configuration change.
    pub(crate) fn is_transient(&self) -> bool {
        use Cause::{Closed, ClosedAfterHandshake, NoHttp2, NothingListens, Unreachable};
        self.is_timeout()
            || matches!(
                self,
                NothingListens(_)
                    | Unreachable(_)
                    | Closed
                    | ClosedAfterHandshake
                    | NoHttp2
                    | Cause::OutOfService(_)
            )
    }

    /// Returns whether the attempt timed out.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Cause::NoAnswer(_) | Cause::Silent(_))
    }

    /// Explains why a socket could not be connected.
    pub(super) fn of_socket(error: &(dyn Error + 'static)) -> Cause {
        let kind = sources(error).find_map(|error| error.downcast_ref::<io::Error>()).map(io::Error::kind);
        match kind {
            Some(ErrorKind::ConnectionRefused | ErrorKind::NotFound) => Cause::NothingListens(explain(error)),
            _ => Cause::Unreachable(explain(error)),
        }
    }

    /// Explains a TLS error; `None` if the connection was simply closed. `own` is the client certificate's validity
    /// period.
    pub(super) fn of_tls(error: &io::Error, own: Option<Validity>) -> Option<Cause> {
        Some(match HandshakeFailure::of(error.get_ref()?.downcast_ref()?) {
            HandshakeFailure::Plaintext => Cause::Plaintext,
            HandshakeFailure::Alert(alert) => of_alert(alert, own, SystemTime::now()),
            HandshakeFailure::UnknownAuthority => Cause::ServerAuthority,
            HandshakeFailure::Expired(end) => Cause::ServerExpired(end),
            HandshakeFailure::NotYetValid(begin) => Cause::ServerNotYetValid(begin),
            HandshakeFailure::WrongName(why) => Cause::ServerName(why.to_string()),
            HandshakeFailure::Revoked | HandshakeFailure::InvalidCertificate(_) => {
                Cause::ServerUntrusted(explain(error))
            }
            _ => Cause::Handshake(explain(error)),
        })
    }
}

/// Explains why the server aborted the handshake. TLS uses the same alert for "expired" and "not yet valid", and some
/// servers send `BadCertificate` for every failure, so the certificate's validity period is used to determine the
/// cause.
fn of_alert(alert: AlertDescription, own: Option<Validity>, now: SystemTime) -> Cause {
    use AlertDescription as Alert;
    let is_about_certificate = matches!(
        alert,
        Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
            | Alert::AccessDenied
    );

    match (alert, own) {
        (Alert::NoApplicationProtocol, _) => Cause::NoHttp2,
        (Alert::CertificateRequired, _) | (Alert::BadCertificate, None) => Cause::CertificateRequired,
        (Alert::CertificateRevoked, _) => Cause::Revoked,
        (Alert::UnknownCA | Alert::DecryptError, Some(_)) => Cause::OtherAuthority,
        (_, Some(own)) if is_about_certificate && own.until < now => Cause::Expired(own.until),
        (_, Some(own)) if is_about_certificate && now < own.from => Cause::NotYetValid(own.from),
        (Alert::CertificateExpired, Some(_)) => Cause::MemberClock,
        (_, Some(_)) if is_about_certificate => Cause::CertificateRefused(alert),
        _ => Cause::Handshake(format!("the server sent the alert {alert:?}")),
    }
}

/// Returns why a request failed: the member's error message, or a description of the connection failure.
pub(crate) fn reason(status: &Status) -> String {
    // A status sent by a member has no source error.
    let Some(source) = status.source() else { return status.message().to_owned() };
    if let Some(cause) = sources(source).find_map(|error| error.downcast_ref::<Cause>()) {
        return format!("the connection was lost, and reconnecting failed: {cause}");
    }

    let is_timeout = |error: &(dyn Error + 'static)| {
        error.is::<tonic::TimeoutExpired>() || error.downcast_ref().is_some_and(hyper::Error::is_timeout)
    };
    if sources(source).any(is_timeout) {
        return "the member has stopped responding; check its log and the network".to_owned();
    }
    format!("the connection was lost ({}); check the member's log and the network", explain(source))
}

fn sources<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dates_of_the_certificate_decide_what_an_alert_means() {
        use AlertDescription::{BadCertificate, CertificateExpired, ProtocolVersion};
        let at = |s| SystemTime::UNIX_EPOCH + Duration::from_secs(s);
        let own = Some(Validity { from: at(10), until: at(20) });
        for (alert, own, now, expected) in [
            (CertificateExpired, own, 5, "is not valid until 1970-01-01T00:00:10Z"),
            (CertificateExpired, own, 15, "the member's clock is wrong"),
            (CertificateExpired, own, 25, "has expired (on 1970-01-01T00:00:20Z)"),
            (BadCertificate, own, 25, "has expired"),
            (BadCertificate, own, 15, "rejected the client certificate (BadCertificate)"),
            (BadCertificate, None, 15, "requires a client certificate"),
            (ProtocolVersion, own, 25, "the TLS handshake failed"),
        ] {
            let text = of_alert(alert, own, at(now)).to_string();
            assert!(text.contains(expected), "{alert:?} at {now}: {text}");
        }
    }
}
