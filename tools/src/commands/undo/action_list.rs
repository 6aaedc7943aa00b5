//! What `undo` prints without an argument. It has no values.
use bramble_health::text::count;
use serde_json::{Value, json};

use super::actions::UndoAction;
use super::changes_report::time_json;
use super::journal::{Journal, TimeRange};
use super::table::aligned;
use crate::cli::point_in_time::show;
use crate::cli::report::{Report, printable};

/// With the heading and the notes, these rows fit into 24 lines. Older deletions have rows of their own, so that a
/// stream of edits does not hide them.
const NEWEST_ROWS: usize = 14;
const OLDER_DELETION_ROWS: usize = 4;
const WRITER_CHARACTERS_MAX: usize = 26;
const WHAT_CHARACTERS_MAX: usize = 100;

pub(super) struct ListedAction {
    id: String,
    time: TimeRange,
    writer: Option<String>,
    what: String,
    deleted: usize,
    changed: usize,
    created: usize,
}

impl ListedAction {
    pub(super) fn of(action: &UndoAction, journal: &Journal) -> ListedAction {
        let effects = action.effects(journal);
        ListedAction {
            id: action.id(journal).to_string(),
            time: action.first(journal).time,
            writer: action.writer(journal).map(str::to_owned),
            what: effects.describe(&journal.root),
            deleted: effects.deleted.len(),
            changed: effects.changed.len(),
            created: effects.created.len(),
        }
    }

    fn cells(&self, now_s: u64) -> [String; 4] {
        let writer =
            self.writer.as_ref().map_or_else(|| "-".to_owned(), |writer| printable(writer.as_bytes()));
        [
            self.id.clone(),
            when(self.time, now_s),
            shortened(&writer, WRITER_CHARACTERS_MAX),
            shortened(&self.what, WHAT_CHARACTERS_MAX),
        ]
    }
}

/// Leaves out today's date.
pub(super) fn when(time: TimeRange, now_s: u64) -> String {
    let short = |at_s: u64| {
        let text = show(at_s);
        let (date, rest) = text.split_once('T').unwrap_or_default();
        let clock = rest.split(['+', '-']).next().unwrap_or_default();
        if show(now_s).starts_with(date) { clock.to_owned() } else { format!("{date} {clock}") }
    };

    match (time.exact(), time.from_s, time.to_s) {
        (Some(at_s), ..) => short(at_s),
        (None, 0, None) => "-".to_owned(),
        (None, 0, Some(to_s)) => format!("before {}", short(to_s)),
        (None, from_s, _) => format!("after {}", short(from_s)),
    }
}

fn shortened(text: &str, characters_max: usize) -> String {
    if text.chars().count() <= characters_max {
        return text.to_owned();
    }
    text.chars().take(characters_max - 1).chain(['…']).collect()
}

pub(super) struct ActionList {
    /// Newest first.
    pub(super) actions: Vec<ListedAction>,
    pub(super) shows_all: bool,
    pub(super) since_s: u64,
    pub(super) now_s: u64,
    pub(super) notes: Vec<String>,
    /// How a command for this cluster begins, and the flags that name its backups and the namespace.
    pub(super) program: String,
    pub(super) flags: String,
}

impl ActionList {
    fn shown(&self) -> Vec<&ListedAction> {
        if self.shows_all {
            return self.actions.iter().collect();
        }

        // An undo deletes nothing, so it has nothing to do for an action that has only created keys.
        let mut undoable = self.actions.iter().filter(|action| action.deleted + action.changed > 0);
        let mut shown: Vec<&ListedAction> = undoable.by_ref().take(NEWEST_ROWS).collect();
        shown.extend(undoable.filter(|action| action.deleted > 0).take(OLDER_DELETION_ROWS));
        shown
    }
}

impl Report for ActionList {
    fn text(&self) -> String {
        let shown = self.shown();
        let mut lines = Vec::new();
        if shown.is_empty() {
            lines.push(format!(
                "No edit or deletion is known since {}. To look further back, add --since.",
                show(self.since_s)
            ));
        } else {
            let mut rows = vec![["ACTION", "WHEN", "BY", "WHAT"].map(str::to_owned)];
            rows.extend(shown.iter().map(|action| action.cells(self.now_s)));
            lines = aligned(&rows);
        }

        let hidden = (self.actions.len() - shown.len()) as u64;
        if hidden > 0 {
            lines.push(format!(
                "--all also lists {}: the older ones, and those that only created keys.",
                count(hidden, "other action")
            ));
        }
        lines.extend(self.notes.iter().cloned());
        if !shown.is_empty() {
            lines.push(format!(
                "To see the objects of an action, and undo it: {} undo ACTION{}",
                self.program, self.flags
            ));
        }
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let of_action = |action: &ListedAction| {
            let mut json = time_json(action.time);
            json["action"] = json!(action.id);
            json["by"] = json!(action.writer);
            json["what"] = json!(action.what);
            json["deleted"] = json!(action.deleted);
            json["changed"] = json!(action.changed);
            json["created"] = json!(action.created);
            json["command"] = json!(format!("{} undo {}{}", self.program, action.id, self.flags));
            json
        };
        json!({ "since": show(self.since_s), "actions": Vec::from_iter(self.actions.iter().map(of_action)), "notes": self.notes })
    }
}
