//! What `changes` prints. It has no values.
use bramble_health::text::count;
use bytes::Bytes;
use serde_json::{Value, json};

use super::journal::{ChangeVerb, JournalEntry, RoutineCounts, TimeRange};
use super::kubernetes::KeyRoot;
use super::table::aligned;
use crate::cli::jsonl::text_or_base64;
use crate::cli::point_in_time::show;
use crate::cli::report::{Report, printable};

const HEADINGS: [&str; 6] = ["TIME", "REVISION", "VERB", "KIND", "NAMESPACE", "NAME"];

pub(super) struct ChangesReport {
    since_s: u64,
    until_s: Option<u64>,
    pub(super) changes: Vec<ListedChange>,
    pub(super) folded: RoutineCounts,
    pub(super) deletions: Vec<ListedDeletion>,
    pub(super) notes: Vec<String>,
}

pub(super) struct ListedChange {
    key: Bytes,
    /// `None` for a deletion that shows only as a difference between two states.
    revision: Option<i64>,
    time: TimeRange,
    verb: ChangeVerb,
    /// These are `None` for a key that is no Kubernetes object.
    kind: Option<String>,
    namespace: Option<String>,
    name: Option<String>,
}

pub(super) struct ListedDeletion {
    pub(super) time: TimeRange,
    pub(super) what: String,
    pub(super) namespace: Option<String>,
    pub(super) keys: usize,
    pub(super) command: String,
}

impl ListedChange {
    pub(super) fn of(change: &JournalEntry, root: &KeyRoot) -> ListedChange {
        let kind = change.facts().and_then(|facts| facts.kind.as_deref());
        let object = root.name_of(&change.key);
        ListedChange {
            key: change.key.clone(),
            revision: (!change.has_vanished()).then_some(change.revision),
            time: change.time,
            verb: change.verb,
            // An encrypted value shows no kind.
            kind: object.map(|object| kind.unwrap_or(object.resource).to_owned()),
            namespace: object.and_then(|object| object.namespace).map(str::to_owned),
            name: object.map(|object| object.name.to_owned()),
        }
    }

    fn verb(&self) -> &'static str {
        match self.verb {
            ChangeVerb::Create => "create",
            ChangeVerb::Update => "update",
            ChangeVerb::Status => "status",
            ChangeVerb::Terminate => "terminate",
            ChangeVerb::Delete => "delete",
        }
    }

    fn cells(&self) -> [String; 6] {
        let cell = |text: &Option<String>| text.as_ref().map(|text| printable(text.as_bytes()));
        let dash = || "-".to_owned();
        [
            time_text(self.time),
            self.revision.map_or_else(dash, |revision| revision.to_string()),
            self.verb().to_owned(),
            cell(&self.kind).unwrap_or_else(dash),
            cell(&self.namespace).unwrap_or_else(dash),
            cell(&self.name).unwrap_or_else(|| printable(&self.key)),
        ]
    }

    fn json(&self) -> Value {
        let mut json = time_json(self.time);
        json["revision"] = json!(self.revision);
        json["verb"] = json!(self.verb());
        json["kind"] = json!(self.kind);
        json["namespace"] = json!(self.namespace);
        json["name"] = json!(self.name);
        json["key"] = text_or_base64(&self.key);
        json
    }
}

fn time_text(time: TimeRange) -> String {
    match time.to_s {
        Some(to_s) if to_s == time.from_s => show(to_s),
        Some(to_s) if time.from_s == 0 => format!("before {}", show(to_s)),
        Some(to_s) => format!("{} to {}", show(time.from_s), show(to_s)),
        None if time.from_s == 0 => "-".to_owned(),
        None => format!("after {}", show(time.from_s)),
    }
}

pub(super) fn time_json(time: TimeRange) -> Value {
    let earliest = (time.from_s > 0).then(|| show(time.from_s));
    json!({ "time": time.exact().map(show), "earliest": earliest, "latest": time.to_s.map(show) })
}

impl ChangesReport {
    pub(super) fn new(since_s: u64, until_s: Option<u64>) -> ChangesReport {
        ChangesReport {
            since_s,
            until_s,
            changes: Vec::new(),
            folded: RoutineCounts::default(),
            deletions: Vec::new(),
            notes: Vec::new(),
        }
    }

    fn table(&self) -> Vec<String> {
        if self.changes.is_empty() {
            return Vec::new();
        }

        let mut rows = vec![HEADINGS.map(str::to_owned)];
        rows.extend(self.changes.iter().map(ListedChange::cells));
        aligned(&rows)
    }
}

impl Report for ChangesReport {
    fn text(&self) -> String {
        let mut lines = self.table();
        let until = self.until_s.map_or_else(|| "now".to_owned(), show);
        lines.push(format!(
            "{} from {} to {until}.",
            count(self.changes.len() as u64, "change"),
            show(self.since_s)
        ));

        let RoutineCounts { leases, events, statuses } = self.folded;
        if leases + events + statuses > 0 {
            lines.push(format!(
                "Not listed without --all: {} of leases, {events} of events, and {statuses} of a status alone.",
                count(leases, "write")
            ));
        }
        lines.extend(self.notes.iter().cloned());

        for ListedDeletion { time, what, command, .. } in &self.deletions {
            lines.push(format!("\nMASS DELETION, {}: {what}. To undo it:\n  {command}", time_text(*time)));
        }
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let deletion = |deletion: &ListedDeletion| {
            let mut json = time_json(deletion.time);
            json["namespace"] = json!(deletion.namespace);
            json["keys"] = json!(deletion.keys);
            json["command"] = json!(deletion.command);
            json
        };

        let RoutineCounts { leases, events, statuses } = self.folded;
        json!({
            "since": show(self.since_s),
            "until": self.until_s.map(show),
            "changes": self.changes.iter().map(ListedChange::json).collect::<Vec<_>>(),
            "folded": { "leases": leases, "events": events, "statuses": statuses },
            "mass_deletions": self.deletions.iter().map(deletion).collect::<Vec<_>>(),
            "notes": self.notes,
        })
    }
}
