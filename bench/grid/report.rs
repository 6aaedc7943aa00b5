//! Collects the outcomes, and writes them as Markdown.
use bramble_bench::grid::{self, Cell, Contender, Members, Outcome};
use bramble_bench::machine::Board;
use bramble_bench::versus::programs::version;
use bramble_bench::versus::{Programs, Spread};

use crate::Trial;

#[derive(Default)]
pub struct Results(Vec<(Trial, Outcome)>);

impl Results {
    pub fn add(&mut self, trial: Trial, outcome: Outcome) {
        self.0.push((trial, outcome));
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    fn spread(&self, cell: Cell, contender: Contender, figure: fn(&Outcome) -> f64) -> Option<Spread> {
        let turns = self.0.iter().filter(|(trial, _)| *trial == Trial { cell, contender });
        Spread::of_values(turns.map(|(_, outcome)| figure(outcome)).collect())
    }

    fn rate(&self, cell: Cell, contender: Contender) -> Option<Spread> {
        self.spread(cell, contender, |outcome| outcome.writes_per_s)
    }

    fn flushes_per_write(&self, cell: Cell, contender: Contender) -> Option<f64> {
        Some(self.spread(cell, contender, |outcome| outcome.flushes_per_write)?.median)
    }

    fn amplification(&self, cell: Cell, contender: Contender) -> Option<f64> {
        Some(self.spread(cell, contender, |outcome| outcome.amplification)?.median)
    }

    fn small_p99_s(&self, cell: Cell, contender: Contender) -> Option<Spread> {
        self.spread(cell, contender, |outcome| outcome.small_p99.as_secs_f64())
    }

    fn small_failed(&self, cell: Cell, contender: Contender) -> Option<f64> {
        Some(self.spread(cell, contender, |outcome| outcome.small_failed as f64)?.most)
    }

    /// Returns Bramble's rate divided by that of another contender.
    pub fn ratio(&self, cell: Cell, other: Contender) -> Option<f64> {
        Some(self.rate(cell, Contender::Bramble)?.median / self.rate(cell, other)?.median)
    }

    /// Returns Bramble's rate divided by the card's limit.
    pub fn share_of_limit(&self, cell: Cell) -> Option<f64> {
        Some(self.rate(cell, Contender::Bramble)?.median / cell.limit_per_s())
    }

    fn cells(&self) -> impl Iterator<Item = Cell> {
        grid::cells().filter(|cell| self.0.iter().any(|(trial, _)| trial.cell == *cell))
    }

    pub fn markdown(&self, programs: &Programs) -> String {
        [setting(programs), self.goals(), self.rates(), self.small_writes()].join("\n")
    }

    fn goals(&self) -> String {
        let to_etcd: Vec<f64> = self.cells().filter_map(|cell| self.ratio(cell, Contender::Etcd)).collect();
        let single = self.cells().filter(|cell| cell.load.members == Members::One);
        let to_limit = single.filter_map(|cell| self.share_of_limit(cell)).collect();
        let gathered = self.cells().filter(|cell| cell.has_many_small_writers());
        let gathered_to_limit = gathered.filter_map(|cell| self.share_of_limit(cell)).collect();
        let to_stopped =
            self.cells().filter_map(|cell| self.ratio(cell, Contender::BrambleWithoutWorn)).collect();
        let overloaded = || self.cells().filter(|cell| cell.load.has_small_writes());
        let failed = overloaded().filter_map(|cell| self.small_failed(cell, Contender::Bramble)).collect();
        let lateness = overloaded().filter_map(|cell| {
            Some(self.small_p99_s(cell, Contender::Bramble)?.median / cell.small_latency_max().as_secs_f64())
        });

        [
            "## Goals\n\n| figure | goal | median and range of the cells | cells that meet it |\n|---|---|---|---|\n",
            &goal("rate ÷ etcd's | at least 1, and 3.5 in the median", to_etcd, |ratio| ratio >= 1.0),
            &goal("rate of one member ÷ the card's limit | at least a third", to_limit, |share| share >= 1.0 / 3.0),
            &goal("rate of many writers of small values ÷ the card's limit, with flushes of 20 ms and more | at least 0.75", gathered_to_limit, |share| share >= 0.75),
            &goal("rate beside a worn follower ÷ with it stopped | at least 0.8", to_stopped, |ratio| ratio >= 0.8),
            &goal("failed small writes | none", failed, |count| count == 0.0),
            &goal("their p99 latency ÷ the longer of 2 s and five flushes plus the bytes in flight | at most 1", lateness.collect(), |ratio| ratio <= 1.0),
        ]
        .concat()
    }

    fn rates(&self) -> String {
        let mut text = "## Writes per second\n\n\
            | load | card | Bramble | etcd | ÷ etcd | ÷ limit | ÷ worn member stopped | flushes per write | … of etcd | \
            bytes per byte | … of etcd |\n\
            |---|---|---|---|---|---|---|---|---|---|---|\n"
            .to_owned();
        for cell in self.cells() {
            let figures = [
                self.rate(cell, Contender::Bramble).map(with_range),
                self.rate(cell, Contender::Etcd).map(with_range),
                self.ratio(cell, Contender::Etcd).map(rounded),
                self.share_of_limit(cell).map(rounded),
                self.ratio(cell, Contender::BrambleWithoutWorn).map(rounded),
                self.flushes_per_write(cell, Contender::Bramble).map(rounded),
                self.flushes_per_write(cell, Contender::Etcd).map(rounded),
                self.amplification(cell, Contender::Bramble).map(rounded),
                self.amplification(cell, Contender::Etcd).map(rounded),
            ];
            text += &row(cell, figures);
        }
        text
    }

    fn small_writes(&self) -> String {
        let mut text = "## Small writes beside the load\n\n\
            | load | card | Bramble: failed | etcd: failed | Bramble: p99, s | etcd: p99, s |\n|---|---|---|---|---|---|\n"
            .to_owned();
        for cell in self.cells().filter(|cell| cell.load.has_small_writes()) {
            let figures = [
                self.small_failed(cell, Contender::Bramble).map(rounded),
                self.small_failed(cell, Contender::Etcd).map(rounded),
                self.small_p99_s(cell, Contender::Bramble).map(with_range),
                self.small_p99_s(cell, Contender::Etcd).map(with_range),
            ];
            text += &row(cell, figures);
        }
        text
    }
}

fn setting(programs: &Programs) -> String {
    let facts = Board::find().facts;
    let [count, processor] =
        ["processors", "processor"].map(|name| facts.get(name).map_or("?", String::as_str));
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    format!(
        "# Writes on a range of cards\n\n| | |\n|---|---|\n\
         | machine | {count} × {processor} |\n\
         | Bramble | {} `{}` |\n\
         | etcd | {} `{}` |\n\
         | command | `grid {}`: see the [method](../docs/compare.md#grid-a-range-of-cards) |\n",
        version(&programs.bramble),
        programs.bramble_flags.join(" "),
        version(&programs.etcd),
        programs.etcd_flags.join(" "),
        arguments.join(" "),
    )
}

fn goal(first_columns: &str, figures: Vec<f64>, is_met: fn(f64) -> bool) -> String {
    let met = figures.iter().filter(|figure| is_met(**figure)).count();
    let all = figures.len();
    let Some(spread) = Spread::of_values(figures) else { return String::new() };
    format!("| {first_columns} | {} | {met} of {all} |\n", with_range(spread))
}

fn row<const N: usize>(cell: Cell, figures: [Option<String>; N]) -> String {
    format!("| {} | {} | {} |\n", cell.load, cell.card, figures.map(Option::unwrap_or_default).join(" | "))
}

fn with_range(Spread { median, least, most }: Spread) -> String {
    if least == most {
        rounded(median)
    } else {
        format!("{} ({}–{})", rounded(median), rounded(least), rounded(most))
    }
}

pub fn rounded(figure: f64) -> String {
    if figure.is_infinite() {
        "∞".to_owned()
    } else if figure >= 10.0 || figure == 0.0 {
        format!("{figure:.0}")
    } else if figure >= 1.0 {
        format!("{figure:.1}")
    } else if figure >= 0.1 {
        format!("{figure:.2}")
    } else {
        format!("{figure:.3}")
    }
}
