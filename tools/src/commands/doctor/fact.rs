//! The results of `bramblectl doctor`. Each check produces a fact, with a verdict on whether it needs attention.
use bramble_health::text::duration;
use bramble_health::{Finding, NO_BACKUPS, Severity};

/// Whether a check result needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// No problem was found, or the check does not apply.
    Ok,
    /// A warning: needs attention soon.
    Look,
    /// A failure, or an imminent one.
    Bad,
}

impl Verdict {
    /// Returns the name of this verdict in JSON.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Look => "look",
            Verdict::Bad => "bad",
        }
    }
}

/// One fact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fact {
    /// What was checked: this machine, the cluster, or a member.
    pub about: String,
    /// Its name.
    pub name: &'static str,
    /// Its human-readable value.
    pub value: String,
    /// Whether the result needs attention.
    pub state: Verdict,
    /// The recommended action, unless the check has passed.
    pub advice: Option<String>,
}

impl Fact {
    /// Returns whether the check could not be made. Its verdict is then [`Verdict::Ok`], which keeps the exit code 0.
    pub(crate) fn is_unknown(&self) -> bool {
        self.state == Verdict::Ok && self.advice.is_some()
    }

    /// Returns whether the check could not be made, and data may be lost unless the owner makes it.
    pub(super) fn may_hide_loss(&self) -> bool {
        self.is_unknown() && (self.name == "flushes" || self.value == NO_BACKUPS)
    }
}

/// The threshold at which each verdict applies.
#[derive(Clone, Copy)]
pub(super) struct Thresholds {
    pub(super) look: f64,
    pub(super) bad: f64,
}

/// Collects the check results for one subject (this machine, the cluster, or a member).
pub(super) struct Facts<'a> {
    about: String,
    all: &'a mut Vec<Fact>,
}

impl<'a> Facts<'a> {
    pub(super) fn new(about: impl Into<String>, all: &'a mut Vec<Fact>) -> Facts<'a> {
        Facts { about: about.into(), all }
    }

    pub(super) fn ok(&mut self, name: &'static str, value: impl Into<String>) {
        self.add(Verdict::Ok, name, value, None::<String>);
    }

    pub(super) fn unknown(&mut self, name: &'static str, why: impl Into<String>, advice: impl Into<String>) {
        self.add(Verdict::Ok, name, why, Some(advice));
    }

    pub(super) fn look(&mut self, name: &'static str, value: impl Into<String>, advice: impl Into<String>) {
        self.add(Verdict::Look, name, value, Some(advice));
    }

    pub(super) fn bad(&mut self, name: &'static str, value: impl Into<String>, advice: impl Into<String>) {
        self.add(Verdict::Bad, name, value, Some(advice));
    }

    /// Adds a finding from the cluster health checks.
    pub(super) fn finding(&mut self, finding: Finding) {
        if finding.is_unknown() {
            return self.unknown(finding.check, finding.text, finding.advice);
        }

        let Finding { check, severity, text, advice, since_s, .. } = finding;
        let since = since_s.filter(|s| *s > 0).map(|s| format!(" (for {})", duration(s))).unwrap_or_default();
        match severity {
            Severity::Ok => self.ok(check, text),
            Severity::Warning => self.look(check, text + &since, advice),
            Severity::Fault | Severity::Outage => self.bad(check, text + &since, advice),
        }
    }

    /// Adds a check result whose verdict is determined by comparing `measure` with the thresholds.
    pub(super) fn measured(
        &mut self,
        name: &'static str,
        value: impl Into<String>,
        measure: f64,
        limits: Thresholds,
        advice: impl Into<String>,
    ) {
        let state = match measure {
            measure if measure >= limits.bad => Verdict::Bad,
            measure if measure >= limits.look => Verdict::Look,
            _ => Verdict::Ok,
        };
        self.add(state, name, value, (state != Verdict::Ok).then_some(advice));
    }

    fn add(
        &mut self,
        state: Verdict,
        name: &'static str,
        value: impl Into<String>,
        advice: Option<impl Into<String>>,
    ) {
        let about = self.about.clone();
        let value = value.into();
        let advice = advice.map(Into::into);
        self.all.push(Fact { about, name, value, state, advice });
    }
}

/// All check results, ready to print.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkup {
    /// The check results, grouped by subject.
    pub facts: Vec<Fact>,
}

impl Checkup {
    /// Returns the worst verdict of all checks.
    pub(crate) fn state(&self) -> Verdict {
        self.facts.iter().map(|fact| fact.state).max().unwrap_or(Verdict::Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::report::Report;

    #[test]
    fn the_worst_fact_decides() {
        let mut all = Vec::new();
        let mut facts = Facts::new("n1", &mut all);
        facts.ok("card", "mmcblk0");
        facts.measured("memory", "70 %", 0.7, Thresholds { look: 0.8, bad: 0.95 }, "add some");
        assert_eq!((Checkup { facts: all.clone() }.code(), all[1].advice.clone()), (0, None));

        Facts::new("n1", &mut all).measured(
            "memory",
            "80 %",
            0.8,
            Thresholds { look: 0.8, bad: 0.95 },
            "add some",
        );

        assert_eq!(Checkup { facts: all.clone() }.code(), 1);
        Facts::new("n2", &mut all).bad("card", "gone", "replace it");
        let checkup = Checkup { facts: all };
        assert_eq!((checkup.code(), checkup.json()["state"].as_str()), (2, Some("bad")));

        let text = checkup.text();
        assert!(text.starts_with("n1\n  ok       card    mmcblk0\n  ok       memory  70 %\n"), "{text}");
        assert!(
            text.ends_with(
                "n2\n  fault    card    gone\n                   → replace it\n1 fault, 1 warning\n"
            ),
            "{text}"
        );
    }
}
