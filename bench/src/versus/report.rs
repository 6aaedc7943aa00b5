//! Collects the figures of many runs in one table: medians, spread, and ratios.
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use serde_json::{Value, json};

use super::rival::Rival;
use super::scene::{Curve, Figures, Measured};

/// What a reader must know to compare figures with those of kine.
pub const DURABILITY: &str = "**Durability differs.** Bramble and etcd flush every write before they acknowledge it. kine's \
    default does not (SQLite with `synchronous=NORMAL`), so a power loss can take writes that it has acknowledged.";

/// The figures of all runs, by scene in the order they ran, then by server.
#[derive(Default)]
pub struct Report {
    pub(super) scenes: Vec<SceneResults>,
}

/// A server in a report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Column {
    /// Which server it is.
    pub rival: Rival,
    /// What distinguishes it from the same server in other columns; may be empty.
    pub variant: String,
}

impl From<Rival> for Column {
    fn from(rival: Rival) -> Column {
        Column { rival, variant: String::new() }
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", self.rival.name(), self.variant).trim_end())
    }
}

/// The results of one scene.
#[derive(Clone)]
pub(super) struct SceneResults {
    pub name: String,
    pub rivals: BTreeMap<Column, Vec<Figures>>,
    /// Why a server's figures are missing or incomplete.
    notes: Vec<String>,
    /// The latency distribution of the first run.
    pub curves: BTreeMap<Column, Curve>,
}

impl SceneResults {
    fn add_note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

/// The median, minimum and maximum of a figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The minimum.
    pub least: f64,
    /// The maximum.
    pub most: f64,
}

impl Spread {
    /// Returns the spread of a figure over the runs that have it; `None` if none does.
    pub fn of(runs: &[Figures], name: &str) -> Option<Spread> {
        Spread::of_values(runs.iter().filter_map(|run| run.get(name).copied()).collect())
    }

    /// Returns the spread of some values; `None` if there are none.
    pub fn of_values(mut seen: Vec<f64>) -> Option<Spread> {
        seen.sort_by(f64::total_cmp);
        let least = *seen.first()?;
        let most = *seen.last()?;
        Some(Spread { median: (seen[(seen.len() - 1) / 2] + seen[seen.len() / 2]) / 2.0, least, most })
    }

    /// Returns the spread of the turns' ratios. The runs of one turn are close in time, so the machine's drift cancels out.
    pub fn of_ratios(ours: &[f64], theirs: &[f64]) -> Option<Spread> {
        let turns = std::iter::zip(ours, theirs).filter(|(_, theirs)| **theirs > 0.0);
        Spread::of_values(turns.map(|(ours, theirs)| ours / theirs).collect())
    }

    /// Returns the spread in a unit that is `divisor` times as large.
    pub fn divided_by(self, divisor: f64) -> Spread {
        Spread { median: self.median / divisor, least: self.least / divisor, most: self.most / divisor }
    }

    /// Returns the median, with minimum and maximum in brackets if they differ. A spread above 2 % supports two digits.
    pub fn text(self) -> String {
        let digits = if self.most - self.least > self.median.abs() * 0.02 { 2 } else { 3 };
        let [median, least, most] = [self.median, self.least, self.most].map(|value| rounded(value, digits));
        if least == most { median.to_string() } else { format!("{median} ({least}–{most})") }
    }
}

fn rounded(value: f64, significant_digits: usize) -> f64 {
    format!("{value:.*e}", significant_digits - 1).parse().unwrap_or(value)
}

/// Formats a value with about four digits.
pub fn short(value: f64) -> String {
    let digits = match value.abs() {
        v if v >= 1000.0 => 0,
        v if v >= 100.0 => 1,
        v if v >= 10.0 => 2,
        _ => 3,
    };
    format!("{value:.digits$}")
}

impl Report {
    /// Adds the figures of one run.
    pub fn add(&mut self, scene: &str, column: impl Into<Column>, figures: Figures) {
        self.results(scene).rivals.entry(column.into()).or_default().push(figures);
    }

    /// Adds the figures and the latency distribution of one run.
    pub fn add_measured(&mut self, scene: &str, rival: Rival, measured: Measured) {
        self.add(scene, rival, measured.figures);
        self.results(scene).curves.entry(rival.into()).or_insert(measured.curve);
    }

    /// Adds a note about a server below the table of a scene. Without figures, the server's column has dashes.
    pub fn note(&mut self, scene: &str, column: impl Into<Column>, note: &str) {
        let results = self.results(scene);
        let column = column.into();
        let note = format!("{column}: {}", note.replace('\n', "; "));
        results.rivals.entry(column).or_default();
        results.add_note(note);
    }

    fn results(&mut self, name: &str) -> &mut SceneResults {
        let at = self.scenes.iter().position(|scene| scene.name == name).unwrap_or_else(|| {
            let name = name.to_owned();
            let rivals = BTreeMap::new();
            let curves = BTreeMap::new();
            self.scenes.push(SceneResults { name, rivals, notes: Vec::new(), curves });
            self.scenes.len() - 1
        });
        &mut self.scenes[at]
    }

    /// Returns a copy that has one scene `table` for all scenes whose name begins with `prefix`. Each of them becomes a row,
    /// with its `figure`.
    pub fn merged(&self, prefix: &str, figure: &str, table: &str) -> Report {
        let mut merged = Report::default();
        for scene in &self.scenes {
            let Some(row) = scene.name.strip_prefix(prefix) else {
                merged.scenes.push(scene.clone());
                continue;
            };

            let row: &'static str = row.trim().to_owned().leak();
            for (column, runs) in &scene.rivals {
                for value in runs.iter().filter_map(|run| run.get(figure)) {
                    merged.add(table, column.clone(), Figures::from([(row, *value)]));
                }
            }
            scene.notes.iter().for_each(|note| merged.results(table).add_note(note.clone()));
        }
        merged
    }

    /// Returns a Markdown table for each scene, with a column per server. `what` is in the corner of each table.
    pub fn markdown(&self, what: &str) -> String {
        self.markdown_of(what, |all| all)
    }

    /// Like [`Report::markdown`], with the figures that `select` keeps of each scene's.
    pub fn markdown_of(&self, what: &str, select: impl Fn(Vec<&'static str>) -> Vec<&'static str>) -> String {
        let mut text = String::new();
        for SceneResults { name: scene, rivals, notes, .. } in &self.scenes {
            let pairs = compared(rivals);
            let ratios = pairs.iter().map(|(ours, theirs)| format!("{ours} ÷ {theirs}"));
            let names: Vec<String> = rivals.keys().map(Column::to_string).chain(ratios).collect();
            let _ = writeln!(text, "### {scene}\n\n| {what} | {} |", names.join(" | "));
            let _ = writeln!(text, "|---|{}", "---|".repeat(names.len()));

            for name in select(figure_names(rivals)) {
                let (label, spreads) =
                    in_readable_unit(name, rivals.values().map(|runs| Spread::of(runs, name)).collect());
                let spreads = spreads.into_iter().map(|spread| spread.map(Spread::text));
                let ratios = pairs.iter().map(|(ours, theirs)| {
                    ratio(&rivals[*ours], &rivals[*theirs], name).map(|ratio| format!("{ratio:.2}"))
                });
                let cells: Vec<_> =
                    spreads.chain(ratios).map(|cell| cell.unwrap_or("–".to_owned())).collect();
                let _ = writeln!(text, "| {label} | {} |", cells.join(" | "));
            }

            for note in notes {
                let _ = writeln!(text, "\n{note}");
            }
            text.push('\n');
        }
        text
    }

    /// Returns the figures of a server's runs in a scene.
    pub fn runs(&self, scene: &str, column: &Column) -> &[Figures] {
        let results = self.scenes.iter().find(|results| results.name == scene);
        results.and_then(|results| results.rivals.get(column)).map_or(&[], Vec::as_slice)
    }

    /// Returns every figure of every run.
    pub fn json(&self) -> Value {
        let scenes = self.scenes.iter().map(|scene| {
            let measured = scene.rivals.iter().filter(|(_, runs)| !runs.is_empty());
            let runs: BTreeMap<_, _> =
                measured.map(|(column, runs)| (column.rival.json_name(), runs)).collect();
            (scene.name.clone(), json!(runs))
        });
        Value::Object(scenes.collect())
    }

    /// Returns the values of the runs by scene, server and figure, rounded to about four digits, and the notes.
    pub fn compact_json(&self) -> Value {
        let scenes = self.scenes.iter().map(|scene| {
            let mut servers = BTreeMap::<String, BTreeMap<&str, Vec<f64>>>::new();
            for (column, runs) in &scene.rivals {
                let figures = servers.entry(column.to_string()).or_default();
                for (name, value) in runs.iter().flatten() {
                    figures.entry(name).or_default().push(short(*value).parse().unwrap_or(*value));
                }
            }
            (scene.name.clone(), json!({ "servers": servers, "notes": scene.notes }))
        });
        Value::Object(scenes.collect())
    }
}

/// Converts a row of microseconds or bytes to milliseconds or kilobytes if a median has five digits.
fn in_readable_unit(name: &str, spreads: Vec<Option<Spread>>) -> (String, Vec<Option<Spread>>) {
    let larger = name.replace(" µs", " ms").replace(" B/", " kB/");
    if larger == name || spreads.iter().flatten().all(|spread| spread.median < 1e4) {
        return (name.to_owned(), spreads);
    }

    (larger, spreads.into_iter().map(|spread| Some(spread?.divided_by(1e3))).collect())
}

fn figure_names(rivals: &BTreeMap<Column, Vec<Figures>>) -> Vec<&'static str> {
    let all = rivals.values().flatten().flat_map(|figures| figures.keys().copied());
    let mut names: Vec<_> = all.collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the pairs that get a ratio: Bramble and each other store of the same variant, or else plain Bramble.
fn compared(rivals: &BTreeMap<Column, Vec<Figures>>) -> Vec<(&Column, &Column)> {
    let mut pairs = Vec::new();
    for ours in rivals.keys().filter(|column| column.rival == Rival::Bramble) {
        let is_rival = |other: &&Column| {
            matches!(other.rival, Rival::Etcd | Rival::Kine) && other.variant == ours.variant
        };
        let mut others: Vec<_> = rivals.keys().filter(is_rival).collect();
        if others.is_empty() && !ours.variant.is_empty() {
            others.extend(rivals.keys().find(|other| **other == Rival::Bramble.into()));
        }
        pairs.extend(others.into_iter().map(|theirs| (ours, theirs)));
    }
    pairs
}

fn ratio(ours: &[Figures], theirs: &[Figures], name: &str) -> Option<f64> {
    if Spread::of(ours, "keys") != Spread::of(theirs, "keys") {
        return None;
    }

    let values =
        |runs: &[Figures]| runs.iter().filter_map(|run| run.get(name).copied()).collect::<Vec<f64>>();
    Spread::of_ratios(&values(ours), &values(theirs)).map(|spread| spread.median)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_told_by_their_median_and_their_spread() {
        let mut report = Report::default();
        for (rival, values) in [(Rival::Bramble, [30.0, 10.0, 20.0]), (Rival::Etcd, [80.0, 80.0, 80.0])] {
            for value in values {
                report.add("scene", rival, Figures::from([("per s", value)]));
            }
        }

        let text = report.markdown("board");
        assert!(text.contains("| board | Bramble | etcd | Bramble ÷ etcd |"), "{text}");
        assert!(text.contains("| per s | 20 (10–30) | 80 | 0.25 |"), "{text}");
        assert_eq!(report.json()["scene"]["Bramble"][1]["per s"], 10.0);

        let even = [1.0, 2.0, 4.0, 9.0].map(|value| Figures::from([("x", value)]));
        assert_eq!(Spread::of(&even, "x").map(|spread| spread.median), Some(3.0));
        assert_eq!(Spread::of(&even, "y"), None);
    }

    #[test]
    fn a_ratio_compares_the_runs_of_one_turn() {
        let runs = |values: [f64; 3]| values.map(|value| Figures::from([("per s", value)]));
        // The machine slows down to a quarter between the two runs of the second turn.
        assert_eq!(ratio(&runs([80.0, 80.0, 20.0]), &runs([40.0, 10.0, 10.0]), "per s"), Some(2.0));
    }

    #[test]
    fn merged_scenes_are_rows_of_one_table() {
        let mut report = Report::default();
        for (scene, value) in [("list of a", 1.0), ("other", 2.0), ("list of b", 3.0), ("list of b", 5.0)] {
            report.add(scene, Rival::Bramble, Figures::from([("ms", value)]));
            report.note(scene, Rival::Bramble, "warm");
        }

        let text = report.merged("list of", "ms", "lists").markdown("");
        assert!(text.starts_with("### lists\n"), "{text}");
        assert!(text.contains("| a | 1 |\n| b | 4 (3–5) |\n\nBramble: warm\n\n### other"), "{text}");
    }

    #[test]
    fn a_second_binary_is_compared_with_the_first_and_a_missing_rival_has_a_reason() {
        let mut report = Report::default();
        report.add("scene", Rival::Bramble, Figures::from([("per s", 10.0)]));
        report.add(
            "scene",
            Column { rival: Rival::Bramble, variant: "2".into() },
            Figures::from([("per s", 15.0)]),
        );

        report.note("scene", Rival::Kine, "no leases");
        let text = report.markdown("");
        assert!(
            text.contains("| Bramble | Bramble 2 | kine | Bramble ÷ kine | Bramble 2 ÷ Bramble |"),
            "{text}"
        );
        assert!(text.contains("| per s | 10 | 15 | – | – | 1.50 |\n\nkine: no leases\n"), "{text}");
        assert_eq!(report.compact_json()["scene"]["servers"]["Bramble 2"]["per s"], json!([15.0]));
    }
}
