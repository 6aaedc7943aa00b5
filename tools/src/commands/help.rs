//! Lays out the help text: commands and connection flags are grouped under headings, one per line.
use std::fmt::Write;

use clap::{Arg, Args, Command};

use crate::client::Connection;

/// The maximum line width.
const WIDTH: usize = 100;

/// The tasks, with their commands.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Find out what is wrong", &["status", "doctor", "page", "du", "top"]),
    (
        "Back up, and get data back",
        &["backup", "snapshot", "undo", "changes", "history", "keys", "cat", "export"],
    ),
    ("Change the cluster", &["config", "member", "witness", "cert"]),
    ("Move to Bramble", &["migrate", "connect", "import"]),
    ("Repair a stopped member", &["check", "rebuild", "repair", "recover", "set-aside", "keep", "new-store"]),
];
/// The commands that users of etcdctl know. Only `--help-all` describes them.
const FAMILIAR_GROUPS: [(&str, &[&str]); 4] = [
    ("Read and write keys", &["get", "put", "del", "txn", "watch", "lease", "lock", "elect", "make-mirror"]),
    (
        "Maintain the cluster",
        &["endpoint", "alarm", "compaction", "defrag", "move-leader", "downgrade", "log"],
    ),
    ("Control access", &["user", "role", "auth"]),
    ("This program", &["version", "completion"]),
];
/// The heading for commands without a group, which only the program's other names add.
const REST: &str = "Other commands";
/// The flag for the help with all descriptions and all shared flags.
pub(super) const HELP_ALL: &str = "help-all";
const BRIEF_FLAGS: &str = "\
On a member's machine, no flags are needed. Elsewhere, use those of etcdctl. -o json prints JSON.
`bramblectl help COMMAND` describes a command, and `bramblectl --help-all` the flags that all share.";

/// Each begins with the words of its command.
const EXAMPLES: &str = include_str!("examples.txt");
/// The help of one command. Its examples take the place of `before-help`.
const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";
const SHARED_FLAGS: &str = "For --endpoints, TLS, logins, timeouts and -o json, see `bramblectl --help-all`.";

/// Adds its examples to the help of each command. The connection and output flags stay in the program's own help only.
pub(crate) fn with_examples(program: Command) -> Command {
    let names_command =
        std::env::args_os().skip(1).any(|word| word != "help" && !word.as_encoded_bytes().starts_with(b"-"));
    if !names_command {
        return program;
    }

    let program = program.mut_args(|flag| if flag.is_global_set() { flag.hide(true) } else { flag });
    program.mut_subcommands(|command| with_examples_below(command, ""))
}

fn with_examples_below(mut command: Command, parents: &str) -> Command {
    let words = format!("{parents}{} ", command.get_name());
    let own = EXAMPLES.lines().filter(|example| format!("{example} ").starts_with(&words));
    let lines: String = own.map(|example| format!("\n  bramblectl {example}")).collect();

    if !lines.is_empty() {
        command = command.before_help(format!("Examples:{lines}"));
    }

    let own_notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    let command = command.help_template(TEMPLATE).after_help(own_notes + SHARED_FLAGS);
    command.mut_subcommands(|below| with_examples_below(below, &words))
}

/// Lists the commands in groups. clap supports only a single command list, so the commands are hidden from clap's own
/// help. Do not call this function when generating manual pages or completions.
pub(crate) fn with_command_groups(program: Command) -> Command {
    let mut rest: Vec<&Command> =
        program.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    let column = rest.iter().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut groups = Vec::new();
    for (heading, names) in GROUPS.into_iter().chain(FAMILIAR_GROUPS) {
        let take =
            |name: &&str| Some(rest.remove(rest.iter().position(|command| command.get_name() == *name)?));
        groups.push((heading, names.iter().filter_map(take).collect()));
    }
    groups.push((REST, rest));

    let shows_all = std::env::args_os().any(|word| word == *format!("--{HELP_ALL}"));
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let mut list = String::new();

    for (heading, commands) in groups.into_iter().filter(|(_, commands)| !commands.is_empty()) {
        if !shows_all && FAMILIAR_GROUPS.iter().any(|(familiar, _)| *familiar == heading) {
            let names: Vec<_> = commands.iter().map(|command| command.get_name()).collect();
            let _ = writeln!(list, "{header}{heading}:{header:#} {}", names.join(", "));
            continue;
        }

        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let name = command.get_name();
            let about = shortened(&about, WIDTH - column - 4);
            let _ = writeln!(list, "  {literal}{name:column$}{literal:#}  {about}");
        }
        list.push('\n');
    }

    let usage = format!("{literal}{}{literal:#} [OPTIONS] <COMMAND>", program.get_name());
    let flags = if shows_all { "{all-args}" } else { BRIEF_FLAGS };
    let list = list.trim_end();
    program
        .override_usage(usage)
        .help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}\n\n{flags}"))
        .mut_subcommands(|command| command.hide(true))
}

/// Truncates overlong text, preferably at the end of a sentence, otherwise at the end of a clause or a word.
fn shortened(text: &str, width: usize) -> &str {
    if text.len() <= width {
        return text;
    }
    let last_end =
        |mark: &&str| text.match_indices(*mark).map(|(at, _)| at).take_while(|at| *at <= width).last();
    [". ", "; ", ", ", " "].iter().find_map(last_end).map_or(text, |end| &text[..end])
}

/// Puts the connection flags under their own heading. Environment variables are shown only in the long help, so that
/// each flag takes one line in `-h`.
pub(crate) fn with_flag_groups(program: Command) -> Command {
    let connection = Connection::augment_args(Command::new("connection"));
    program.mut_args(|flag| {
        if connection.get_arguments().any(|one| one.get_id() == flag.get_id()) {
            with_variable_in_long_help(flag).help_heading("Connection")
        } else {
            with_variable_in_long_help(flag)
        }
    })
}

fn with_variable_in_long_help(flag: Arg) -> Arg {
    let (Some(variable), Some(help)) = (flag.get_env(), flag.get_long_help().or(flag.get_help())) else {
        return flag;
    };
    let long = format!("{help}\n\n[env: {}]", variable.to_string_lossy());
    flag.long_help(long).hide_env(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_without_a_group_is_listed_last_on_one_line() {
        let new = Command::new("new").about(format!("Does something new; {}", "and more ".repeat(20)));
        let program = Command::new("x").subcommand(new).subcommand(Command::new("get").about("Reads"));
        let help = with_command_groups(program).render_help().to_string();
        assert!(help.contains("Read and write keys: get\n"), "{help}");
        assert!(help.contains(&format!("{REST}:\n  new  Does something new\n")), "{help}");
    }
}
