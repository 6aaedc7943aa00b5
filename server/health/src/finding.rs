//! The output of the health model.

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The check passed.
    Ok,
    /// The problem needs attention soon.
    Warning,
    /// Something has failed, but clients are still served.
    Fault,
    /// Client requests fail.
    Outage,
}

impl Severity {
    /// Returns the name used in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Ok => "ok",
            Severity::Warning => "warning",
            Severity::Fault => "fault",
            Severity::Outage => "outage",
        }
    }

    /// Returns the severity of a measurement, given its warning and fault thresholds.
    pub(crate) fn of(value: f64, [warning, fault]: [f64; 2]) -> Severity {
        match value {
            value if value >= fault => Severity::Fault,
            value if value >= warning => Severity::Warning,
            _ => Severity::Ok,
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check. Scripts depend on it.
    pub check: &'static str,
    /// The severity of the finding.
    pub severity: Severity,
    /// The member that has the problem, or the member that was checked.
    pub member: Option<u64>,
    /// Whether the finding concerns only that member rather than the whole cluster.
    pub is_local: bool,
    /// The measured value if the check passed. Otherwise the cause, as a self-contained sentence without a final full
    /// stop.
    pub text: String,
    /// What to do, with commands in backticks. Empty if the check passed.
    pub advice: String,
    /// How long the problem has lasted, in seconds.
    pub since_s: Option<u64>,
}

impl Finding {
    pub(crate) fn ok(check: &'static str, value: impl Into<String>) -> Finding {
        Finding::new(Severity::Ok, check, value, "")
    }

    /// Builds the result of a check that could not be made. `advice` says how to find out.
    pub(crate) fn unknown(check: &'static str, why: impl Into<String>, advice: &str) -> Finding {
        Finding::new(Severity::Ok, check, why, advice)
    }

    /// Returns whether the check could not be made. Its severity is then [`Severity::Ok`], because it raises no alert.
    pub fn is_unknown(&self) -> bool {
        self.severity == Severity::Ok && !self.advice.is_empty()
    }

    pub(crate) fn new(
        severity: Severity,
        check: &'static str,
        text: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        let text = text.into();
        let advice = advice.into();
        Finding { check, severity, member: None, is_local: false, text, advice, since_s: None }
    }

    /// Builds a finding whose text is `value` if the check passed, and otherwise `problem` followed by `value`.
    pub(crate) fn graded(
        severity: Severity,
        check: &'static str,
        value: String,
        problem: String,
        advice: &str,
    ) -> Finding {
        if severity == Severity::Ok {
            Finding::ok(check, value)
        } else {
            Finding::new(severity, check, format!("{problem}: {value}"), advice)
        }
    }

    pub(crate) fn about(self, member: u64) -> Finding {
        Finding { member: Some(member), ..self }
    }

    pub(crate) fn in_section_of(self, member: u64) -> Finding {
        Finding { is_local: true, ..self.about(member) }
    }

    pub(crate) fn since(self, since_s: Option<u64>) -> Finding {
        Finding { since_s, ..self }
    }

    /// Returns a key that identifies a problem even when its measured values change.
    pub fn key(&self) -> String {
        format!("{} {:x} {}", self.check, self.member.unwrap_or(0), self.severity.name())
    }
}
