//! Generates the man page and shell completions from the flag table. Packages install them.
use std::fmt::Write;

use super::error::ConfigError;
use super::help::{SOURCES, USAGE, in_group};
use super::table::{FLAGS, Flag, Group, Policy, ValueKind};
use crate::version;

/// The flags that are not in the table.
const HELP: [(&str, &str); 4] = [
    ("help", "Shows the most useful flags"),
    ("help-all", "Shows all flags"),
    ("version", "Shows the versions"),
    ("check-config", "Checks the configuration and exits"),
];

/// Returns the text that `bramble man` or `bramble completion SHELL` prints; `None` for other command lines.
///
/// # Errors
/// Fails if completion is not available for the requested shell.
pub(super) fn asked_for(words: &[String]) -> Result<Option<String>, ConfigError> {
    let Some((first, rest)) = words.split_first() else { return Ok(None) };
    let shell = rest.first().map(String::as_str);
    Ok(Some(match (first.as_str(), shell) {
        ("man", None) => man_page(),
        ("completion", Some("bash")) => bash(),
        ("completion", Some("zsh")) => zsh(),
        ("completion", Some("fish")) => fish(),
        ("completion", _) => {
            let why = "completion is available for bash, zsh and fish, for example `bramble completion bash`";
            return Err(ConfigError::Contradiction(why.into()));
        }
        _ => return Ok(None),
    }))
}

/// The manual page, for `man`.
fn man_page() -> String {
    let mut page = format!(
        r#".TH BRAMBLE 1 "" "Bramble {}" "User Commands"
.SH NAME
bramble \- key\-value store with Raft and the API of etcd, for small machines
.SH SYNOPSIS
.nf
{}.fi
.SH DESCRIPTION
{}
.SH OPTIONS
Flags of etcd that have no effect are not listed: see \fBbramble \-\-help\-all\fR.
"#,
        version::BRAMBLE,
        roff(USAGE.trim_start_matches("Usage:\n")),
        roff(SOURCES.trim()),
    );

    for group in Group::ALL.into_iter().filter(|group| *group != Group::Legacy) {
        let _ = writeln!(page, ".SS {}", roff(group.title()));
        for flag in in_group(group).filter(|flag| flag.policy != Policy::Accepted) {
            let default = if flag.default.is_empty() { "" } else { "=" };
            let refused = if flag.policy == Policy::Refused { "Refused: " } else { "" };
            let name = roff(flag.name);
            let value = roff(flag.default);
            let note = roff(flag.note);
            let _ = writeln!(page, ".TP\n\\fB\\-\\-{name}\\fR{default}\\fI{value}\\fR\n{refused}{note}");
        }
    }

    page + r#".SH FILES
.TP
.I /etc/default/bramble
Settings of the service, as variables.
.TP
.I /var/lib/bramble
The data of the service.
.SH EXIT STATUS
.TP
.B 1
An error; one line says what is wrong and what to do.
.TP
.B 2
The command line is wrong.
.TP
.B 4
The member was removed from its cluster, or left behind by a recovery. Do not restart it; the log says how to add it again.
.SH SEE ALSO
.BR bramblectl (1)
"#
}

/// Escapes text for `man`, with the words in backticks in bold.
fn roff(text: &str) -> String {
    let mut escaped = String::new();
    let mut in_bold = false;
    for line in text.split_inclusive('\n') {
        // roff treats a line that begins with a period or an apostrophe as a command.
        if line.starts_with(['.', '\'']) {
            escaped.push_str("\\&");
        }

        for letter in line.chars() {
            match letter {
                '\\' => escaped.push_str("\\e"),
                '-' => escaped.push_str("\\-"),
                '`' => {
                    in_bold = !in_bold;
                    escaped.push_str(if in_bold { "\\fB" } else { "\\fR" });
                }
                letter => escaped.push(letter),
            }
        }
    }
    escaped
}

/// The flags that completions offer.
fn offered() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| flag.policy == Policy::Honoured && flag.group != Group::Legacy)
}

/// Returns the allowed values of a flag that has a small fixed set of them.
fn choices(flag: &Flag) -> Option<String> {
    match flag.kind {
        ValueKind::Choice(values) => Some(values.join(" ").trim().to_owned()),
        _ => None,
    }
}

/// Returns the first sentence of the flag's note, which is short enough to display next to the flag.
fn summary(flag: &Flag) -> String {
    let note = flag.note.trim_start_matches("Bramble only. ");
    let first = note.split_once(". ").map_or(note, |(first, _)| first);
    first.trim_end_matches('.').replace('`', "")
}

fn bash() -> String {
    let names = offered().map(|flag| flag.name).chain(HELP.map(|(name, _)| name));
    let names: Vec<String> = names.map(|name| format!("--{name}")).collect();
    let mut values = String::new();
    for (flag, choices) in offered().filter_map(|flag| Some((flag, choices(flag)?))) {
        let _ =
            writeln!(values, "    --{}) COMPREPLY=($(compgen -W '{choices}' -- \"$word\")) ;;", flag.name);
    }

    format!(
        r#"# Completes the flags of bramble in bash.
_bramble() {{
  local word=${{COMP_WORDS[COMP_CWORD]}} flag=${{COMP_WORDS[COMP_CWORD - 1]}}
  # Bash makes three words of --flag=value.
  if [ "$word" = = ]; then
    word=
  elif [ "$flag" = = ] && [ "$COMP_CWORD" -gt 1 ]; then
    flag=${{COMP_WORDS[COMP_CWORD - 2]}}
  fi
  COMPREPLY=()
  case $flag in
{values}    *)
      case $word in
        -*) COMPREPLY=($(compgen -W '{}' -- "$word")) ;;
      esac
      ;;
  esac
}}
complete -o default -F _bramble bramble
"#,
        names.join(" ")
    )
}

fn zsh() -> String {
    let mut script = "#compdef bramble\n_arguments \\\n".to_owned();
    for flag in offered() {
        let what = ['\\', '[', ']', ':']
            .iter()
            .fold(summary(flag), |what, special| what.replace(*special, &format!("\\{special}")));
        let what = what.replace('\'', "'\\''");
        let value = match (flag.kind, choices(flag)) {
            (ValueKind::Bool, _) => String::new(),
            (_, Some(choices)) => format!(":value:({choices})"),
            _ => ":value:_files".to_owned(),
        };
        let sign = if flag.kind == ValueKind::Bool { "" } else { "=" };
        let _ = writeln!(script, "  '--{}{sign}[{what}]{value}' \\", flag.name);
    }
    let help = HELP.map(|(name, what)| format!("'--{name}[{what}]'"));
    script + "  " + &help.join(" ") + "\n"
}

fn fish() -> String {
    let mut script = String::new();
    for flag in offered() {
        let what = summary(flag).replace('\\', "\\\\").replace('\'', "\\'");
        let value = match (flag.kind, choices(flag)) {
            (ValueKind::Bool, _) => String::new(),
            (_, Some(choices)) => format!(" -x -a '{choices}'"),
            _ => " -r".to_owned(),
        };
        let _ = writeln!(script, "complete -c bramble -l {}{value} -d '{what}'", flag.name);
    }

    for (name, what) in HELP {
        let _ = writeln!(script, "complete -c bramble -l {name} -d '{what}'");
    }
    script
}
