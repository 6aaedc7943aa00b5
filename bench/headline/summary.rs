//! The table that opens the report: the figures that the README repeats.
use std::fmt::Write as _;

use bramble_bench::versus::{Column, Report, Rival, Spread};

use crate::boot::{self, BootCard};
use crate::waits::{self, SceneNames, ValueKind};
use crate::{CommandLine, card, failover, idle, overload};

const PODS: u64 = 100_000;

struct Row<'a> {
    label: String,
    scene: &'a str,
    figure: &'a str,
    /// Converts the figure to the unit of the label.
    divisor: f64,
}

fn row<'a>(label: &str, scene: &'a str, figure: &'a str, divisor: f64) -> Row<'a> {
    Row { label: label.to_owned(), scene, figure, divisor }
}

/// Returns the section, without the rows that were not measured; nothing if none was.
pub fn markdown(report: &Report, line: &CommandLine) -> String {
    let pods = SceneNames::of(PODS, ValueKind::Pods);
    let overloads = overload::cases(line);
    let boot_scenes: Vec<_> = BootCard::selected(line).map(|card| card.scene(line.boot_pods)).collect();
    let mut rows = vec![
        row("A1 card: Kubernetes updates per second", card::A1.alone, "per s", 1.0),
        row("A1 card: p99 latency during an image pull, ms", card::A1.with_image, "p99 µs", 1e3),
        row("Cheap card: updates per second", card::CHEAP.alone, "per s", 1.0),
        row("Cheap card: kB programmed per update", card::CHEAP.alone, "programmed B/op", 1e3),
        row("Idle control plane: MB written per day", idle::IDLE, "device MB/day", 1.0),
        row("Idle control plane: anonymous memory, MB", idle::IDLE, "RssAnon MB", 1.0),
        row("Idle control plane: file-backed memory, MB", idle::IDLE, "RssFile MB", 1.0),
        row("100,000 pods: time from the start to the first read, s", &pods.start, waits::TIME, 1e3),
        row("100,000 pods: anonymous memory at that read, MB", &pods.start, "RssAnon MB", 1.0),
        row("100,000 pods: file-backed memory at that read, MB", &pods.start, "RssFile MB", 1.0),
        row("100,000 pods: CPU time of a list, s", &pods.stream, waits::CPU, 1e3),
        row(
            "100,000 pods: time from the start to the end of the first list, s",
            &pods.first_list,
            waits::TIME,
            1e3,
        ),
        row("100,000 pods: CPU time of the start and that list, s", &pods.first_list, waits::CPU, 1e3),
        row("The leader dies: pause of the writes, s", failover::SCENE, failover::PAUSE, 1.0),
        row("The leader dies: failed writes", failover::SCENE, failover::FAILED, 1.0),
    ];
    for scene in &boot_scenes {
        rows.push(row(&format!("{scene}, s"), scene, boot::TOTAL, 1.0));
    }
    for overload::Case { name, .. } in &overloads {
        rows.push(row(&format!("Failed small writes under {name}"), name, overload::FAILED_SMALL, 1.0));
        rows.push(row("Their p99 latency, s", name, overload::SMALL_P99, 1e3));
    }

    let mut table = String::new();
    for row in rows {
        if let (Some(bramble), Some(etcd)) = (row.cell(report, Rival::Bramble), row.cell(report, Rival::Etcd))
        {
            let _ = writeln!(table, "| {} | {bramble} | {etcd} |", row.label);
        }
    }

    if table.is_empty() {
        return table;
    }
    format!("## Summary\n\n| | Bramble | etcd |\n|---|---|---|\n{table}\n")
}

impl Row<'_> {
    fn cell(&self, report: &Report, rival: Rival) -> Option<String> {
        // etcd runs only under a control plane with leader elections.
        let variant = if self.scene == idle::IDLE { idle::WITH_ELECTIONS } else { "" };
        let runs = report.runs(self.scene, &Column { rival, variant: variant.into() });
        Some(Spread::of(runs, self.figure)?.divided_by(self.divisor).text())
    }
}
