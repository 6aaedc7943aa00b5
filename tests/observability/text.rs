//! A strict parser for Prometheus' text format.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bramble_tests::http_get;

/// The labels of a sample.
pub type Labels = BTreeMap<String, String>;

/// A metric with all its samples.
#[derive(Clone, Debug, Default)]
pub struct Family {
    /// Its description.
    pub help: String,
    /// Its type: counter, gauge or histogram.
    pub kind: String,
    /// The samples: full name (with `_bucket` and so on), labels, value.
    pub samples: Vec<(String, Labels, f64)>,
}

impl Family {
    /// Returns the names of its samples' labels, without `le`.
    pub fn labels(&self) -> BTreeSet<String> {
        let names = self.samples.iter().flat_map(|(_, labels, _)| labels.keys());
        names.filter(|name| *name != "le").cloned().collect()
    }

    /// Returns the upper bounds of its buckets.
    pub fn bounds(&self) -> Vec<f64> {
        let bounds = self.samples.iter().filter_map(|(_, labels, _)| labels.get("le"));
        let mut bounds: Vec<f64> = bounds.map(|le| le.parse().expect("a bound is a number")).collect();
        bounds.sort_by(f64::total_cmp);
        bounds.dedup();
        bounds
    }
}

/// The metrics of one scrape.
#[derive(Clone, Debug, Default)]
pub struct Scraped {
    /// The metrics by name.
    pub families: BTreeMap<String, Family>,
}

impl Scraped {
    /// Scrapes a server.
    pub fn of(address: SocketAddr) -> Scraped {
        Scraped::parse(&http_get::page(address, "/metrics"))
    }

    /// Parses a text. Panics if it violates the format.
    pub fn parse(text: &str) -> Scraped {
        let mut families: BTreeMap<String, Family> = BTreeMap::new();
        let mut current = String::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').expect("HELP has a text");
                let family = Family { help: help.to_owned(), ..Family::default() };
                assert!(families.insert(name.to_owned(), family).is_none(), "{name} comes twice");
                current = name.to_owned();
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').expect("TYPE has a type");
                assert_eq!(name, current, "TYPE follows its HELP");
                families.get_mut(name).expect("just made").kind = kind.to_owned();
            } else {
                let sample = sample(line);
                assert!(sample.0.starts_with(&current), "{line} is in the family {current}");
                families.get_mut(&current).expect("HELP comes first").samples.push(sample);
            }
        }
        Scraped { families }
    }

    /// Returns the sum of the samples with exactly this name and at least these labels, or `None` if there
    /// are none.
    pub fn get(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let has = |found: &Labels| labels.iter().all(|(k, v)| found.get(*k).is_some_and(|value| value == v));
        let samples = self.families.values().flat_map(|family| &family.samples);
        let found: Vec<f64> = samples
            .filter(|(full, found, _)| full == name && has(found))
            .map(|(_, _, value)| *value)
            .collect();
        (!found.is_empty()).then(|| found.iter().sum())
    }

    /// Like [`Scraped::get`], but panics if there are none.
    pub fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        self.get(name, labels).unwrap_or_else(|| panic!("there is no {name}{labels:?}"))
    }
}

fn sample(line: &str) -> (String, Labels, f64) {
    let (head, value) = line.rsplit_once(' ').expect("a sample has a value");
    let value = value.parse().unwrap_or_else(|_| panic!("{line}: a number"));
    let Some((name, labels)) = head.split_once('{') else { return (head.to_owned(), Labels::new(), value) };
    let labels = labels.strip_suffix('}').unwrap_or_else(|| panic!("{line}: a closing brace"));
    let pair = |pair: &str| {
        let (label, value) = pair.split_once("=\"").unwrap_or_else(|| panic!("{line}: {pair}"));
        (label.to_owned(), value.trim_end_matches('"').to_owned())
    };
    (name.to_owned(), labels.split("\",").map(pair).collect(), value)
}
