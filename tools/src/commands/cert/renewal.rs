//! Decides whether a certificate is renewed. Its client can often write the file, so the file alone proves nothing.
use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_core::shell;
use bramble_proto::ONLY_REVOCATIONS_KEY;
use bramble_proto::bramblepb::{IssuedCertificate, ListRequest};
use bramble_setup::credentials::{CertificateRole, Serial};
use bramble_tls::Authorities;
use rustls::pki_types::{CertificateDer, UnixTime};
use tonic::metadata::MetadataValue;

use super::call::call;
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::session::Session;
use crate::files::control;

/// An expired certificate may be renewed. All are valid from 1970, so they are verified as of 2001.
const VERIFIED_AT: Duration = Duration::from_secs(1_000_000_000);
/// The user that may do everything.
const ROOT: &str = "root";

/// The certificate in a client's directory, and the name and serial number that it states.
pub(super) struct OldCertificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) name: String,
    pub(super) serial: Serial,
    /// Certificates are public. Only the key tells a client's own from a copy of another's.
    has_key: bool,
    is_of_operator: bool,
}

/// What is known about a certificate.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    name: &'a str,
    serial: Serial,
    record: RecordState,
    /// Whether a CA of this cluster has signed it, and the client has its key.
    is_verified: bool,
    /// Whether no account but the operator's can write the file.
    is_of_operator: bool,
}

/// What the cluster has recorded about a serial number and a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordState {
    /// The cluster has issued the certificate, or has no record of it, as after a restore with new CAs.
    NoObjection,
    Revoked,
    OtherName,
}

/// What the operator has typed.
#[derive(Clone, Copy)]
pub(super) struct Stated {
    pub(super) role: Option<CertificateRole>,
    pub(super) has_name: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RenewalRefusal {
    Revoked,
    Forged,
    Unverified,
}

impl OldCertificate {
    /// The error completes "cannot renew the file".
    pub(super) fn read(cert: &Path, key: &Path) -> Result<OldCertificate, String> {
        let file = fs::read(cert).map_err(|error| error.to_string())?;
        let der = bramble_tls::certificates(&file)?.swap_remove(0);
        let subject = bramble_tls::common_name(&der).zip(bramble_tls::short_serial(&der).map(Serial::from));
        let (name, serial) = subject.ok_or("Bramble did not issue it")?;

        let key = fs::read(key).ok().and_then(|file| bramble_tls::private_key(&file).ok());
        let has_key = key.is_some_and(|key| bramble_tls::certified(vec![der.clone()], &key).is_ok());
        Ok(OldCertificate { der, name, serial, has_key, is_of_operator: control::is_of_operator(cert) })
    }

    /// Asks the cluster about the certificate. Its signature is checked against the CAs by which this connection has verified
    /// the cluster.
    pub(super) async fn evidence(
        &self,
        session: &Session,
        connection: &Connection,
    ) -> Result<Evidence<'_>, Failure> {
        let mut request = session.request(ListRequest {});
        request.metadata_mut().insert(ONLY_REVOCATIONS_KEY, MetadataValue::from_static("true"));
        let listed = call(session, session.certificates().list(request)).await?;
        for member in &listed.unconfirmed {
            eprintln!(
                "Warning: {} did not respond, so a revocation that only it knows is not seen",
                member.name
            );
        }

        let authorities =
            connection.cacert.as_ref().and_then(|path| Authorities::of_pem(&fs::read(path).ok()?).ok());
        let at = UnixTime::since_unix_epoch(VERIFIED_AT);
        Ok(Evidence {
            name: &self.name,
            serial: self.serial,
            record: RecordState::of(&listed.certificates, self.serial, &self.name),
            is_verified: self.has_key && authorities.is_some_and(|trusted| trusted.has_signed(&self.der, at)),
            is_of_operator: self.is_of_operator,
        })
    }
}

impl RecordState {
    fn of(records: &[IssuedCertificate], serial: Serial, name: &str) -> RecordState {
        let own =
            records.iter().find(|record| u64::from_str_radix(&record.serial, 16) == Ok(serial.number()));
        let namesakes: Vec<_> = records.iter().filter(|record| record.name == name).collect();

        match own {
            Some(record) if record.revoked => RecordState::Revoked,
            Some(record) if record.name != name => RecordState::OtherName,
            None if !namesakes.is_empty() && namesakes.iter().all(|record| record.revoked) => {
                RecordState::Revoked
            }
            Some(_) | None => RecordState::NoObjection,
        }
    }
}

impl Evidence<'_> {
    /// Returns the role of the new certificate.
    pub(super) fn role(self, stated: Stated) -> Result<CertificateRole, RenewalRefusal> {
        match self.record {
            RecordState::Revoked => return Err(RenewalRefusal::Revoked),
            RecordState::OtherName => return Err(RenewalRefusal::Forged),
            RecordState::NoObjection => {}
        }

        if self.is_verified || self.is_of_operator {
            Ok(stated.role.unwrap_or(self.serial.role()))
        } else if self.name == ROOT && !stated.has_name {
            Err(RenewalRefusal::Unverified)
        } else {
            stated.role.ok_or(RenewalRefusal::Unverified)
        }
    }
}

impl RenewalRefusal {
    pub(super) fn explain(self, old: &OldCertificate, dir: &Path) -> Failure {
        let name = &old.name;
        let role = old.serial.role().name();
        let issue = shell::command("bramblectl cert issue {} --role ROLE --dir NEW_DIR", &[name]);
        let renew = shell::command("bramblectl cert renew {} --dir {} --role ROLE", &[name, &dir]);

        let why = match self {
            RenewalRefusal::Revoked => format!("it is revoked. To give {name:?} access again, run `{issue}`"),
            RenewalRefusal::Forged => format!(
                "the cluster has issued its serial number to another name than {name:?}. Find out who has changed the \
                 file, and use `bramblectl cert issue NAME`"
            ),
            RenewalRefusal::Unverified => format!(
                "this cluster cannot verify it, and another account can write it. The file states the name {name:?} and the \
                 role {role}. If both are right, confirm them with `{renew}`, where ROLE is that role"
            ),
        };
        Failure::new(format!("cannot renew the certificate in {}: {why}", dir.display()))
    }
}

#[cfg(test)]
mod tests {
    use CertificateRole::{Admin, Data, Metrics};

    use super::*;

    #[test]
    fn a_record_or_a_name_can_object() {
        let record = |serial: &str, name: &str, revoked| IssuedCertificate {
            serial: serial.into(),
            name: name.into(),
            revoked,
            ..Default::default()
        };
        let records = [record("a1", "app", false), record("a2", "app", true), record("b1", "old", true)];

        for (serial, name, expected) in [
            (0xa1, "app", RecordState::NoObjection),
            (0xa2, "app", RecordState::Revoked),
            (0xa1, "root", RecordState::OtherName),
            (0xc1, "app", RecordState::NoObjection),
            (0xc1, "new", RecordState::NoObjection),
            (0xc1, "old", RecordState::Revoked),
        ] {
            assert_eq!(RecordState::of(&records, Serial::from(serial), name), expected, "{serial:x} {name}");
        }
    }

    #[test]
    fn name_and_role_count_only_if_they_are_verified_or_the_operators() {
        let foreign = Evidence {
            name: "app",
            serial: Serial::new(Data, 0, 1),
            record: RecordState::NoObjection,
            is_verified: false,
            is_of_operator: false,
        };
        let verified = Evidence { is_verified: true, ..foreign };
        let silent = Stated { role: None, has_name: false };
        let stated = Stated { role: Some(Metrics), ..silent };

        for (evidence, stated, expected) in [
            (verified, silent, Ok(Data)),
            (verified, Stated { role: Some(Admin), ..silent }, Ok(Admin)),
            (Evidence { is_of_operator: true, ..foreign }, silent, Ok(Data)),
            (foreign, silent, Err(RenewalRefusal::Unverified)),
            (foreign, stated, Ok(Metrics)),
            (Evidence { name: ROOT, ..foreign }, stated, Err(RenewalRefusal::Unverified)),
            (Evidence { name: ROOT, ..foreign }, Stated { has_name: true, ..stated }, Ok(Metrics)),
            (Evidence { record: RecordState::Revoked, ..verified }, stated, Err(RenewalRefusal::Revoked)),
            (Evidence { record: RecordState::OtherName, ..foreign }, stated, Err(RenewalRefusal::Forged)),
        ] {
            assert_eq!(evidence.role(stated), expected);
        }
    }
}
