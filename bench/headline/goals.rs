//! The goals, as ratios of Bramble's figure to a rival's, and whether they are reached.
use bramble_bench::versus::scenes::{GETS, LONE_PUT, PAGES, PUTS, WATCHERS};
use bramble_bench::versus::{Column, Report, Rival, Spread};
use serde_json::{Value, json};

use crate::idle::IDLE;
use crate::session::{AFTER_SCENES, THREE_IDLE, THREE_MEMBERS, UPDATES};
use crate::{card, fixed_rate};

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// The scene, the figure, the rivals whose figures are added up, and the bound of the ratio.
type Goal = (&'static str, &'static str, &'static [Rival], Bound);

const ETCD: &[Rival] = &[Rival::Etcd];
const KINE: &[Rival] = &[Rival::Kine];

const GOALS: [Goal; 23] = [
    (LONE_PUT.name, "p50 µs", ETCD, Bound::AtMost(0.6)),
    (LONE_PUT.name, "p50 µs", &[Rival::Echo, Rival::Bare], Bound::AtMost(1.15)),
    (PUTS.name, "per s", ETCD, Bound::AtLeast(2.5)),
    (UPDATES.name, "per s", ETCD, Bound::AtLeast(3.0)),
    (GETS.name, "per s", ETCD, Bound::AtLeast(2.5)),
    (PAGES.name, "per s", ETCD, Bound::AtLeast(3.0)),
    (WATCHERS.name, "events/s", ETCD, Bound::AtLeast(2.5)),
    (AFTER_SCENES, "RssAnon MB", ETCD, Bound::AtMost(0.5)),
    (THREE_MEMBERS, "per s", ETCD, Bound::AtLeast(2.0)),
    (THREE_MEMBERS, "p99 µs", ETCD, Bound::AtMost(0.5)),
    (THREE_IDLE, "CPU ms/s", ETCD, Bound::AtMost(0.5)),
    (IDLE, "device MB/day", KINE, Bound::AtMost(0.33)),
    (IDLE, "CPU s, store", KINE, Bound::AtMost(0.5)),
    (fixed_rate::UPDATE.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.33)),
    (fixed_rate::REPLICATED_UPDATE.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.33)),
    (fixed_rate::GET.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.25)),
    (fixed_rate::EVENT.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.5)),
    (fixed_rate::SHARED_STREAM_EVENT.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.5)),
    (fixed_rate::LAGGING_EVENT.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.5)),
    (card::ALONE, "per s", ETCD, Bound::AtLeast(3.0)),
    (card::ALONE, "p99 µs", ETCD, Bound::AtMost(0.33)),
    (card::WITH_IMAGE, "per s", ETCD, Bound::AtLeast(3.0)),
    (card::WITH_IMAGE, "p99 µs", ETCD, Bound::AtMost(0.33)),
];

/// A goal and what was measured for it.
pub struct Outcome {
    goal: Goal,
    ours: Option<Spread>,
    theirs: Option<Spread>,
    /// The ratio of the medians, and the range of the ratios within a turn.
    ratio: Option<Spread>,
}

/// Returns the outcome of each goal for one binary of Bramble.
pub fn outcomes(report: &Report, bramble: &Column) -> [Outcome; GOALS.len()] {
    GOALS.map(|goal @ (scene, figure, rivals, _)| {
        let turns = |column: &Column| -> Vec<f64> {
            report.runs(scene, column).iter().filter_map(|run| run.get(figure).copied()).collect()
        };
        let add =
            |sums: Vec<f64>, more: Vec<f64>| sums.iter().zip(more).map(|(sum, one)| sum + one).collect();
        let theirs = rivals.iter().map(|rival| turns(&(*rival).into())).reduce(add).unwrap_or_default();
        let ours = turns(bramble);
        let ratios =
            Spread::of_values(ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect());
        let (ours, theirs) = (Spread::of_values(ours), Spread::of_values(theirs));
        let median = ours.zip(theirs).map(|(ours, theirs)| ours.median / theirs.median);
        let ratio = median.filter(|median| median.is_finite()).zip(ratios);
        Outcome { goal, ours, theirs, ratio: ratio.map(|(median, ratios)| Spread { median, ..ratios }) }
    })
}

impl Outcome {
    /// Returns true if Bramble ran the goal's scene.
    pub fn is_measured(&self) -> bool {
        self.ours.is_some()
    }

    fn verdict(&self) -> &'static str {
        match (self.ratio, self.goal.3) {
            (None, _) => "not measured",
            (Some(ratio), Bound::AtLeast(bound)) if ratio.median >= bound => "reached",
            (Some(ratio), Bound::AtMost(bound)) if ratio.median <= bound => "reached",
            _ => "missed",
        }
    }

    fn rivals(&self) -> String {
        self.goal.2.iter().map(|rival| rival.name()).collect::<Vec<_>>().join(" + ")
    }

    fn bound(&self) -> String {
        match self.goal.3 {
            Bound::AtLeast(bound) => format!("≥ {bound}"),
            Bound::AtMost(bound) => format!("≤ {bound}"),
        }
    }

    /// Returns a row of a Markdown table.
    pub fn row(&self) -> String {
        let (scene, figure, ..) = self.goal;
        let [ours, theirs] =
            [self.ours, self.theirs].map(|spread| spread.map_or("–".to_owned(), Spread::text));
        let ratio = match self.ratio {
            None => "–".to_owned(),
            Some(Spread { median, least, most }) if least == most => format!("{median:.2}"),
            Some(Spread { median, least, most }) => format!("{median:.2} ({least:.2}–{most:.2})"),
        };
        let (rivals, bound, verdict) = (self.rivals(), self.bound(), self.verdict());
        format!("| {scene}: {figure} | {ours} | {rivals} | {theirs} | {ratio} | {bound} | {verdict} |\n")
    }

    pub fn json(&self) -> Value {
        let round = |value: f64| (value * 1e3).round() / 1e3;
        let ratio = self.ratio.map(|Spread { median, least, most }| {
            json!({ "median": round(median), "min": round(least), "max": round(most) })
        });
        json!({
            "scene": self.goal.0, "figure": self.goal.1, "rival": self.rivals(), "ratio": ratio,
            "goal": self.bound(), "verdict": self.verdict(),
        })
    }
}

#[cfg(test)]
mod tests {
    use bramble_bench::versus::Figures;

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
        let rows = outcomes(&report, &Rival::Bramble.into()).map(|outcome| outcome.row());
        assert!(rows[0].ends_with("| 0.66 (0.60–0.75) | ≤ 0.6 | missed |\n"), "{}", rows[0]);
        assert!(
            rows[1].ends_with("| echo + bare | 300.0 | 1.10 (1.00–1.20) | ≤ 1.15 | reached |\n"),
            "{}",
            rows[1]
        );
        assert!(rows[2].ends_with("| 9.000 | etcd | – | – | ≥ 2.5 | not measured |\n"), "{}", rows[2]);
        assert!(rows[4].ends_with("| 3.00 | ≥ 2.5 | reached |\n"), "{}", rows[4]);
    }
}
