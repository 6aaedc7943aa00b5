//! Leads from a command that does not exist to the one that was meant.
//!
//! clap suggests only what is spelt alike. That offers `recover` for `restore`, and hidden commands too.
use std::path::PathBuf;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::files::arguments;

/// What people type who know other programs.
const SYNONYMS: [(&[&str], &str); 6] = [
    (&["ls", "list"], "bramblectl get '' --prefix --keys-only"),
    (&["set", "write"], "bramblectl put KEY VALUE"),
    (&["read"], "bramblectl get KEY"),
    (&["health", "info", "cluster-health"], "bramblectl status"),
    (&["init"], "bramble init"),
    (&["join"], "bramblectl member invite"),
];

const SOURCE_MISSING: &str = "the source is missing. Name the URL, folder or file of the backups before the key:\n  \
     bramblectl cat SOURCE KEY\n";

/// Improves the suggestions in an error of `program` about these words.
pub(crate) fn with_suggestions(mut error: clap::Error, program: &Command, words: &[String]) -> clap::Error {
    // clap fills the arguments from the left, and so would say that the key is missing.
    if error.kind() == ErrorKind::MissingRequiredArgument && is_cat_without_source(program, words) {
        return clap::Error::raw(error.kind(), SOURCE_MISSING);
    }

    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand).cloned() else {
        return error;
    };
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }

    let group =
        words.iter().take_while(|word| **word != typed).find_map(|word| program.find_subcommand(word));
    let alike = error.remove(ContextKind::SuggestedSubcommand);
    let meant = meant_by(&typed, group, program);

    if !meant.is_empty() {
        let tips = meant.iter().map(|command| format!("did you mean `{command}`?").into());
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.collect()));
    } else if let Some(ContextValue::Strings(mut alike)) = alike {
        alike
            .retain(|name| !group.unwrap_or(program).find_subcommand(name).is_some_and(Command::is_hide_set));
        if !alike.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(alike));
        }
    }
    error
}

fn is_cat_without_source(program: &Command, words: &[String]) -> bool {
    let Ok(matches) = program.clone().ignore_errors(true).try_get_matches_from(words) else { return false };
    let Some(cat) = matches.subcommand_matches("cat") else { return false };

    let is_source = |file: &PathBuf| file.exists() || arguments::url(file).is_some();
    !cat.contains_id("name") && cat.get_one("file").is_some_and(|file| !is_source(file))
}

fn meant_by(typed: &str, group: Option<&Command>, program: &Command) -> Vec<String> {
    let synonym = SYNONYMS.iter().find(|(words, _)| words.contains(&typed));
    if let (Some((_, command)), None) = (synonym, group) {
        return vec![(*command).to_owned()];
    }

    // `user remove` must not lead to `member remove`. Only the two groups for backups stand for each other.
    let is_for_backups = |command: &Command| ["backup", "snapshot"].contains(&command.get_name());
    let mut meant = Vec::new();
    for other in program.get_subcommands() {
        let is_related = group.is_none_or(|group| is_for_backups(group) && is_for_backups(other));
        if is_related && other.find_subcommand(typed).is_some_and(|found| !found.is_hide_set()) {
            meant.push([program.get_name(), other.get_name(), typed].join(" "));
        }
    }
    meant
}
