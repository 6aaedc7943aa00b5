//! Prints lists of certificates.
use std::time::{Duration, SystemTime};

use bramble_proto::bramblepb::{IssuedCertificate, UnconfirmedMember};
use bramble_setup::credentials::{CertificateRole, Serial};
use serde_json::{Value, json};

use crate::cli::report::Report;

/// The response to `list` or `revoke`.
pub(super) struct CertificateList {
    pub(super) certificates: Vec<IssuedCertificate>,
    pub(super) unconfirmed: Vec<UnconfirmedMember>,
    pub(super) is_revocation: bool,
}

impl Report for CertificateList {
    fn text(&self) -> String {
        let mut sorted: Vec<_> = self.certificates.iter().collect();
        sorted.sort_by_key(|one| (&one.name, one.expires_s));
        let mut lines = vec![format!("{:16}  {:10}  {:7}  NAME", "SERIAL", "EXPIRES", "STATE")];
        let row = |one: &&IssuedCertificate| {
            let limit = match role(one) {
                CertificateRole::Admin => String::new(),
                role => format!(" (role {})", role.name()),
            };
            format!("{:16}  {}  {:7}  {}{limit}", one.serial, date(one.expires_s), state(one), one.name)
        };

        lines.extend(sorted.iter().map(row));
        if !self.unconfirmed.is_empty() {
            let consequence = if self.is_revocation {
                "\nThese members have not confirmed the revocation, and may still accept the client. They apply it \
                 as soon as they reach another member; run this command again to check."
            } else {
                "\nThe list may be incomplete, because these members did not respond:"
            };
            lines.push(consequence.to_owned());
            lines.extend(
                self.unconfirmed.iter().map(|member| format!("  {}: {}", member.name, member.reason)),
            );
        }
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        json!({
            "certificates": self.certificates.iter().map(certificate_json).collect::<Vec<_>>(),
            "unconfirmed": self.unconfirmed.iter().map(member_json).collect::<Vec<_>>(),
        })
    }

    fn code(&self) -> u8 {
        u8::from(self.is_revocation && !self.unconfirmed.is_empty())
    }
}

pub(super) fn certificate_json(one: &IssuedCertificate) -> Value {
    json!({ "serial": one.serial, "name": one.name, "expires_s": one.expires_s, "state": state(one), "role": role(one).name() })
}

fn state(certificate: &IssuedCertificate) -> &'static str {
    if certificate.revoked {
        "revoked"
    } else if SystemTime::UNIX_EPOCH.elapsed().is_ok_and(|now| now.as_secs() > certificate.expires_s) {
        "expired"
    } else {
        "valid"
    }
}

/// Formats a Unix time as a UTC date.
pub(super) fn date(unix_s: u64) -> String {
    let time =
        humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(unix_s)).to_string();
    time.chars().take(10).collect()
}

pub(super) fn role(certificate: &IssuedCertificate) -> CertificateRole {
    u64::from_str_radix(&certificate.serial, 16).map(|serial| Serial::from(serial).role()).unwrap_or_default()
}

pub(super) fn member_json(member: &UnconfirmedMember) -> Value {
    json!({ "name": member.name, "reason": member.reason })
}
