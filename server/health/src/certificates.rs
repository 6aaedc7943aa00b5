//! Checks certificates against the clock of the machine that uses them.
use crate::facts::{CertificateFacts, MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::machine::{is_clock_set, year};
use crate::network::Network;
use crate::text::duration;

/// How long before expiry a certificate should be renewed.
const RENEWAL_S: u64 = 30 * 86_400;

pub(crate) fn check(member: &MemberFacts, report: &MemberReport) -> Vec<Finding> {
    let Some(clock_s) = report.clock_s else { return Vec::new() };
    let mut found: Vec<_> =
        report.resources.certificates.iter().map(|file| certificate(&member.name, file, clock_s)).collect();
    // An unset clock produces the same finding for every certificate file.
    found.dedup();
    found
}

/// Checks the client certificates that the cluster has issued. One that expired long ago is no longer in use.
pub(crate) fn issued(network: &Network<'_>) -> Vec<Finding> {
    let own =
        |id| Some((network.observations.get(&id)?, network.facts.member(id)?.report.as_ref()?.clock_s?));
    let Some((seen, clock_s)) = network.facts.observer.and_then(own) else { return Vec::new() };

    let finding = |(name, until_s): (&String, &u64)| {
        let state = match until_s.checked_sub(clock_s) {
            Some(left_s) => format!("expires in {}", duration(left_s)),
            None => "has expired".to_owned(),
        };
        let advice = format!(
            "Replace it with `bramblectl cert renew --dir DIR`, or run `bramblectl cert revoke {name}` if it is unused."
        );
        Finding::new(
            Severity::Warning,
            "issued certificate",
            format!("The client certificate of {name} {state}"),
            advice,
        )
    };

    seen.issued_until_s
        .iter()
        .filter(|(_, until_s)| until_s.abs_diff(clock_s) < RENEWAL_S)
        .map(finding)
        .collect()
}

/// Checks a certificate on the machine `name` against that machine's current time, `clock_s`.
pub fn certificate(name: &str, certificate: &CertificateFacts, clock_s: u64) -> Finding {
    let CertificateFacts { file, not_before_s, not_after_s } = certificate;
    let renew =
        "Renew it, unless that machine's clock is wrong. The member reloads certificates without a restart.";
    let set_clock = "Set the clock: `timedatectl set-ntp true` on that machine. No restart is needed.";

    if clock_s < *not_before_s && !is_clock_set(clock_s) {
        let text = format!(
            "The clock of {name} shows {}, so certificates are not yet valid there and TLS connections fail",
            year(clock_s)
        );
        Finding::new(Severity::Outage, "clock", text, set_clock)
    } else if clock_s < *not_before_s {
        let text = format!(
            "The certificate {file} of {name} is not yet valid: according to that machine's clock, it becomes valid \
             in {}",
            duration(not_before_s - clock_s)
        );
        Finding::new(Severity::Outage, "certificate", text, set_clock)
    } else if clock_s > *not_after_s {
        let text = format!("The certificate {file} of {name} has expired, so TLS connections fail");
        Finding::new(Severity::Outage, "certificate", text, renew).since(Some(clock_s - not_after_s))
    } else if not_after_s - clock_s < RENEWAL_S {
        let text = format!("The certificate {file} of {name} expires in {}", duration(not_after_s - clock_s));
        Finding::new(Severity::Warning, "certificate", text, renew)
    } else {
        Finding::ok("certificate", format!("{file} expires in {}", duration(not_after_s - clock_s)))
    }
}

pub(crate) fn rotation(network: &Network<'_>) -> Option<Finding> {
    let open = network
        .observations
        .values()
        .filter_map(|seen| seen.rotation.as_ref())
        .max_by_key(|it| it.is_exposed)?;
    let text = if open.is_finished {
        "The last rotation of the CAs did not lock out every former member"
    } else {
        "A rotation of the CAs is not finished, so the old CA still admits clients"
    };
    let advice = if open.is_exposed {
        "A member that has since left the cluster has the keys of the new CAs on its card. Run `bramblectl cert rotate-ca` to begin again."
    } else {
        "`bramblectl cert rotate-ca` lists the clients that still use the old CA. Renew their certificates, then run \
         `bramblectl cert rotate-ca --finish`."
    };
    Some(Finding::new(Severity::Warning, "rotation", text, advice).since(Some(open.open_for_s)))
}
