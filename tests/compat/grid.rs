//! The coverage grid: how often each combination of RPC, option and outcome occurred. Every cell that can be
//! reached should be reached often, so the generator prefers requests for rare cells.
use std::collections::BTreeMap;
use std::fmt;

/// The number of hits from which on a cell counts as covered.
pub const HITS_MIN: u32 = 20;
/// One cell in so many may remain rare: these are unlikely combinations of two options and an outcome.
const THIN_ONE_IN: usize = 50;

/// The number of hits of each cell.
#[derive(Debug, Default)]
pub struct Grid {
    cells: BTreeMap<(String, String, String), u32>,
}

impl Grid {
    /// Counts an answer. Combinations of two options (`a x b`) count only for successful requests, since a
    /// refusal does not depend on them. For a permission error, the identity and the range count.
    pub fn hit(&mut self, rpc: &str, options: &[String], outcome: &str) {
        let begins = |option: &str, with: &[&str]| with.iter().any(|it| option.starts_with(it));
        let counts = |option: &&String| match outcome {
            "refused" => !option.contains(" x ") && !begins(option, &["beside ", "as ", "with "]),
            "denied" | "unknown asker" | "alarm" => {
                begins(option, &["any", "as ", "with ", "range=", "error="])
            }
            "more" => !begins(option, &["beside ", "as ", "with "]),
            _ => true,
        };

        for option in options.iter().filter(counts) {
            let cell = (rpc.to_string(), option.clone(), outcome.to_string());
            *self.cells.entry(cell).or_default() += 1;
        }
    }

    /// Returns the sum of both grids.
    pub fn and(&self, other: &Grid) -> Grid {
        let mut sum = Grid { cells: self.cells.clone() };
        for (cell, hits) in &other.cells {
            *sum.cells.entry(cell.clone()).or_default() += hits;
        }
        sum
    }

    /// Returns the cells with too few hits: RPC, option, outcome.
    pub fn thin(&self) -> impl Iterator<Item = &(String, String, String)> {
        self.cells.iter().filter(|(_, hits)| **hits < HITS_MIN).map(|(cell, _)| cell)
    }

    /// Whether too many cells are rare.
    pub fn is_thin(&self) -> bool {
        self.thin().count() * THIN_ONE_IN > self.len()
    }

    /// Prints the rare cells, one line each.
    pub fn thin_lines(&self) -> Vec<String> {
        let thin = self.cells.iter().filter(|(_, hits)| **hits < HITS_MIN);
        thin.map(|((rpc, option, outcome), hits)| format!("{rpc} [{option}] {outcome}: {hits}")).collect()
    }

    /// Whether this combination has occurred.
    pub fn has(&self, rpc: &str, option: &str, outcome: &str) -> bool {
        self.cells.contains_key(&(rpc.to_string(), option.to_string(), outcome.to_string()))
    }

    /// Returns the number of cells.
    pub fn len(&self) -> usize {
        self.cells.len()
    }
}

impl fmt::Display for Grid {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
        for ((rpc, option, outcome), hits) in &self.cells {
            rows.entry((rpc, option)).or_default().push(format!("{outcome} {hits}"));
        }
        for ((rpc, option), outcomes) in rows {
            writeln!(out, "{rpc:<16} {option:<60} {}", outcomes.join(" · "))?;
        }
        Ok(())
    }
}
