//! Judges what has happened to a member and its clients, whether or not another check knows the cause.
use crate::facts::{MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::{ClientFailure, FailureKind, Observations};
use crate::writes::advice_for_failures;

/// This many crashes or address changes in ten minutes are a problem.
const REPEATS: f64 = 4.0;
/// Failures are rare if they are further apart than this on average.
const RARE_AFTER_S: u64 = 8;

pub(crate) fn check(network: &Network<'_>, name: &str, seen: &Observations) -> Vec<Finding> {
    let repeated = |check, count: usize, problem: String, advice| {
        let severity = Severity::of(count as f64, [REPEATS, f64::INFINITY]);
        (count > 0)
            .then(|| Finding::graded(severity, check, format!("{count} in the last 10 min"), problem, advice))
    };

    let events = [
        repeated(
            "unclean restarts",
            seen.unclean_starts,
            format!("{name} keeps restarting without a clean shutdown"),
            "Check its power supply, its log, and the kernel log for the OOM killer.",
        ),
        repeated(
            "address changes",
            seen.address_changes,
            format!("The address of {name} keeps changing"),
            "Reserve an address for that machine in the DHCP server.",
        ),
        seen.undervoltages.map(|count| undervoltage(name, count)),
    ];

    events
        .into_iter()
        .flatten()
        .chain(seen.client_failures.iter().map(|failure| clients(network, name, failure)))
        .collect()
}

fn undervoltage(name: &str, count: usize) -> Finding {
    Finding::graded(
        if count == 0 { Severity::Ok } else { Severity::Warning },
        "power supply",
        format!("{count} sags in the last hour"),
        format!("The supply voltage of {name} was too low"),
        "Use the board's recommended power supply and a short cable. Undervoltage can corrupt SD cards.",
    )
}

fn clients(network: &Network<'_>, name: &str, failure: &ClientFailure) -> Finding {
    // Probes and scanners fail in these ways too. A rare denial may only be a person who has mistyped a password.
    let may_be_harmless = matches!(
        failure.kind,
        FailureKind::AnonymousHandshake | FailureKind::Refused | FailureKind::OverLimit
    ) || failure.kind == FailureKind::Denied
        && failure.for_s > failure.count * RARE_AFTER_S;
    let severity = if may_be_harmless { Severity::Warning } else { Severity::Fault };

    let found = |check, problem: &str, advice: &str| {
        let text =
            format!("Clients of {name} {problem}: {} times, such as {}", failure.count, failure.example);
        Finding::new(severity, check, text, advice).since(Some(failure.for_s))
    };

    match failure.kind {
        FailureKind::Handshake => found(
            "handshakes",
            "keep failing the TLS handshake",
            "Check that client's certificate, the CA that it trusts, and the clocks of both machines.",
        ),
        FailureKind::AnonymousHandshake => found(
            "handshakes",
            "keep connecting without TLS or a certificate",
            "Check that client's TLS settings. If it is a load balancer's check, point it at /readyz on --listen-metrics-urls.",
        ),
        FailureKind::OverLimit => {
            found("limits", "keep exceeding a limit", "That member's log says how to raise it.")
        }
        FailureKind::TurnedAway => found(
            "limits",
            "keep being turned away at a limit",
            "No data is affected, but Kubernetes cannot serve the kinds whose connections or watches are refused. \
             That member's log says how to raise the limit.",
        ),
        FailureKind::Refused => {
            found("requests", "keep sending invalid requests", "Check that client's settings and its log.")
        }
        FailureKind::Denied => found(
            "logins",
            "keep being denied access",
            "Check their passwords and roles. With authentication enabled, a client with a certificate needs a user with \
             its common name: run `bramblectl user add NAME --no-password`, and grant it a role.",
        ),
        FailureKind::InvalidToken => found(
            "tokens",
            "keep using an invalid token",
            "Restart those clients, so that they log in again.",
        ),
        FailureKind::Timeout => found("timeouts", "keep timing out", &advice_for_failures(network)),
        FailureKind::Error => found("errors", "keep getting errors", &advice_for_failures(network)),
    }
}

/// Reports a member that answers its peer, but without a report.
pub(crate) fn unreported(network: &Network<'_>, member: &MemberFacts, report: &MemberReport) -> Vec<Finding> {
    if network.observations.is_empty() || !report.version.is_empty() {
        return Vec::new();
    }
    let text = format!("The health of {} is unknown: it sent no report", member.name);
    vec![Finding::new(
        Severity::Warning,
        "report",
        text,
        "It may be starting or stopping. Otherwise check its log.",
    )]
}
