//! The goals, as limits for Bramble's figure or for its ratio to a rival's, and whether they are reached.
use crate::versus::scenes::{GETS, LONE_PUT, PAGES, PUTS, WATCHERS};
use crate::versus::{Column, Report, Rival, Spread};
use serde_json::{Value, json};

/// The limit for a ratio or a figure.
#[derive(Clone, Copy)]
pub enum Bound {
    /// For rates.
    AtLeast(f64),
    /// For costs.
    AtMost(f64),
    /// For failures. It holds for every turn, whereas the other bounds hold for the median.
    Zero,
}

/// A limit for the ratio of Bramble's figure to the sum of its rivals'. Without rivals, it is a limit for the figure.
#[derive(Clone, Copy)]
pub struct Goal {
    /// The name of the scene.
    pub scene: &'static str,
    figure: &'static str,
    rivals: &'static [Rival],
    bound: Bound,
}

/// Returns a row for a table of goals.
pub const fn goal(scene: &'static str, figure: &'static str, rivals: &'static [Rival], bound: Bound) -> Goal {
    Goal { scene, figure, rivals, bound }
}

/// Returns a goal for Bramble's figure itself.
pub const fn limit(scene: &'static str, figure: &'static str, bound: Bound) -> Goal {
    goal(scene, figure, &[], bound)
}

/// The rival of most goals.
pub const ETCD: &[Rival] = &[Rival::Etcd];

/// The goals for the scenes that several programs run.
pub const COMMON: [Goal; 6] = [
    goal(LONE_PUT.name, "p50 µs", ETCD, Bound::AtMost(0.6)),
    goal(LONE_PUT.name, "p50 µs", &[Rival::Echo, Rival::Bare], Bound::AtMost(1.15)),
    goal(PUTS.name, "per s", ETCD, Bound::AtLeast(2.5)),
    goal(GETS.name, "per s", ETCD, Bound::AtLeast(2.5)),
    goal(PAGES.name, "per s", ETCD, Bound::AtLeast(3.0)),
    goal(WATCHERS.name, "events/s", ETCD, Bound::AtLeast(2.5)),
];

/// A goal and what was measured for it.
pub struct Outcome {
    goal: Goal,
    ours: Option<Spread>,
    theirs: Option<Spread>,
    /// The ratios within a turn.
    ratio: Option<Spread>,
}

/// Returns the outcome of each goal for one binary of Bramble.
pub fn outcomes(goals: &[Goal], report: &Report, bramble: &Column) -> Vec<Outcome> {
    let outcome = |goal @ Goal { scene, figure, rivals, .. }| {
        let turns = |column: &Column| -> Vec<f64> {
            report.runs(scene, column).iter().filter_map(|run| run.get(figure).copied()).collect()
        };
        let add =
            |sums: Vec<f64>, more: Vec<f64>| sums.iter().zip(more).map(|(sum, one)| sum + one).collect();
        let theirs = rivals.iter().map(|rival| turns(&(*rival).into())).reduce(add).unwrap_or_default();
        let ours = turns(bramble);
        let ratio = Spread::of_ratios(&ours, &theirs);
        Outcome { goal, ours: Spread::of_values(ours), theirs: Spread::of_values(theirs), ratio }
    };
    goals.iter().copied().map(outcome).collect()
}

/// Returns a Markdown table of the goals whose scenes Bramble has run.
pub fn table(goals: &[Goal], report: &Report, bramble: &Column) -> String {
    let outcomes = outcomes(goals, report, bramble);
    let rows: String = outcomes.iter().filter(|outcome| outcome.ours.is_some()).map(Outcome::row).collect();
    format!("| | {bramble} | rival | its figure | ratio | goal | |\n{}|\n{rows}", "|---".repeat(7))
}

impl Outcome {
    fn verdict(&self) -> &'static str {
        let judged = if self.goal.rivals.is_empty() { self.ours } else { self.ratio };
        match (judged, self.goal.bound) {
            (None, _) => "not measured",
            (Some(spread), Bound::AtLeast(bound)) if spread.median >= bound => "reached",
            (Some(spread), Bound::AtMost(bound)) if spread.median <= bound => "reached",
            (Some(spread), Bound::Zero) if spread.most == 0.0 => "reached",
            _ => "missed",
        }
    }

    fn rivals(&self) -> String {
        self.goal.rivals.iter().map(|rival| rival.name()).collect::<Vec<_>>().join(" + ")
    }

    fn bound(&self) -> String {
        match self.goal.bound {
            Bound::AtLeast(bound) => format!("≥ {bound}"),
            Bound::AtMost(bound) => format!("≤ {bound}"),
            Bound::Zero => "0".to_owned(),
        }
    }

    /// Returns a row of a Markdown table.
    fn row(&self) -> String {
        let Goal { scene, figure, .. } = self.goal;
        let [ours, theirs] =
            [self.ours, self.theirs].map(|spread| spread.map_or("–".to_owned(), Spread::text));
        let ratio = match self.ratio {
            None => "–".to_owned(),
            Some(Spread { median, least, most }) if least == most => format!("{median:.2}"),
            Some(Spread { median, least, most }) => format!("{median:.2} ({least:.2}–{most:.2})"),
        };

        let rivals = if self.goal.rivals.is_empty() { "–".to_owned() } else { self.rivals() };
        let bound = self.bound();
        let verdict = self.verdict();
        format!("| {scene}: {figure} | {ours} | {rivals} | {theirs} | {ratio} | {bound} | {verdict} |\n")
    }

    /// Returns the goal, the ratio and the verdict.
    pub fn json(&self) -> Value {
        let round = |value: f64| (value * 1e3).round() / 1e3;
        let ratio = self.ratio.map(|Spread { median, least, most }| {
            json!({ "median": round(median), "min": round(least), "max": round(most) })
        });
        json!({
            "scene": self.goal.scene, "figure": self.goal.figure, "rival": self.rivals(), "ratio": ratio,
            "goal": self.bound(), "verdict": self.verdict(),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::versus::Figures;

    use super::*;

    #[test]
    fn a_goal_is_reached_missed_or_not_measured() {
        let mut report = Report::default();
        for (rival, turns) in [
            (Rival::Bramble, [330.0, 300.0, 360.0]),
            (Rival::Etcd, [500.0, 400.0, 600.0]),
            (Rival::Echo, [100.0; 3]),
            (Rival::Bare, [200.0; 3]),
        ] {
            turns
                .into_iter()
                .for_each(|p50| report.add(LONE_PUT.name, rival, Figures::from([("p50 µs", p50)])));
        }

        report.add(PUTS.name, Rival::Bramble, Figures::from([("per s", 9.0)]));
        report.add(GETS.name, Rival::Bramble, Figures::from([("per s", 9.0)]));
        report.add(GETS.name, Rival::Etcd, Figures::from([("per s", 3.0)]));
        let rows: Vec<_> =
            outcomes(&COMMON, &report, &Rival::Bramble.into()).iter().map(Outcome::row).collect();
        assert!(rows[0].ends_with("| 0.66 (0.60–0.75) | ≤ 0.6 | missed |\n"), "{}", rows[0]);
        assert!(
            rows[1].ends_with("| echo + bare | 300 | 1.10 (1.00–1.20) | ≤ 1.15 | reached |\n"),
            "{}",
            rows[1]
        );
        assert!(rows[2].ends_with("| 9 | etcd | – | – | ≥ 2.5 | not measured |\n"), "{}", rows[2]);
        assert!(rows[3].ends_with("| 3.00 | ≥ 2.5 | reached |\n"), "{}", rows[3]);
    }

    #[test]
    fn a_limit_needs_no_rival_and_a_failure_in_one_turn_misses_it() {
        let mut report = Report::default();
        for failed in [0.0, 1.0, 0.0] {
            report.add(
                "scene",
                Rival::Bramble,
                Figures::from([("failed", failed), ("lost", 0.0), ("ms", 5.0)]),
            );
        }

        let goals = [
            limit("scene", "failed", Bound::Zero),
            limit("scene", "lost", Bound::Zero),
            limit("scene", "ms", Bound::AtMost(4.0)),
            limit("scene", "ms", Bound::AtMost(5.0)),
            limit("scene", "other", Bound::Zero),
        ];
        let verdicts: Vec<_> =
            outcomes(&goals, &report, &Rival::Bramble.into()).iter().map(Outcome::verdict).collect();
        assert_eq!(verdicts, ["missed", "reached", "missed", "reached", "not measured"]);
    }
}
