//! Adapts clap to behave like etcdctl: boolean flags accept values, and errors use etcdctl's messages. An error caused
//! by an environment variable includes the variable's name.
use std::process::ExitCode;

use bramble_setup::redact::without_secrets;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Subcommand};

use super::etcd::Verb;
use crate::cli::duration::DurationError;
use crate::cli::etcdctl_flags::LEAVE;
pub use crate::cli::etcdctl_flags::with_etcdctl_flags;
use crate::cli::report::Failure;

/// The exit code for usage errors in Bramble's own commands; etcdctl's commands exit with 1.
pub(crate) const USAGE_ERROR: u8 = 2;

/// Prints the usage error, or the help text if it was requested, and returns the exit code.
pub(crate) fn print_error(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        let printed = error.print().inspect_err(crate::cli::output::note);
        return if printed.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(Failure::OUTPUT) };
    }
    if let Some(complaint) = wrong_variable(error).or_else(|| half_a_pair(error)) {
        eprintln!("Error: {complaint}");
        return ExitCode::from(if is_etcdctl_command() { etcdctl_error(error).0 } else { USAGE_ERROR });
    }
    let text = without_secrets(&error.render().to_string());
    if !is_etcdctl_command() {
        eprint!("{text}");
        return ExitCode::from(USAGE_ERROR);
    }
    let (code, complaint) = etcdctl_error(error);
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        eprint!("{text}");
        return ExitCode::from(code);
    }

    // Replace clap's first line with etcdctl's message, and keep clap's usage lines.
    let rest = text.split_once('\n').map_or("", |(_, rest)| rest);
    let first = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
    eprint!("Error: {}\n{rest}", without_secrets(complaint.as_deref().unwrap_or(first)));
    ExitCode::from(code)
}

/// If an environment variable caused the error, returns a message with its name and the expected format.
fn wrong_variable(error: &clap::Error) -> Option<String> {
    let flag = text(error, ContextKind::InvalidArg).split([' ', '[']).next()?.strip_prefix("--")?;
    let variable = variable_of(flag);
    let value = text(error, ContextKind::InvalidValue);
    if value.is_empty() || std::env::var_os(&variable)? != *value {
        return None;
    }

    let form = match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(known)) if !known.is_empty() => known.join(", "),
        _ if std::error::Error::source(error)?.is::<DurationError>() => {
            "a number with a unit, such as 5s, 300ms or 1m30s".to_owned()
        }
        _ => "true or false".to_owned(),
    };
    Some(format!("{variable}={}: expected {form}", value.escape_debug()))
}

/// Returns a message if the environment sets a certificate without a key, or vice versa.
fn half_a_pair(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg) else { return None };
    let is_missing = |flag: &str| missing.iter().any(|one| one.split(' ').next() == Some(flag));
    let (lacking, given) = match (is_missing("--cert"), is_missing("--key")) {
        (true, false) => ("--cert", variable_of("key")),
        (false, true) => ("--key", variable_of("cert")),
        _ => return None,
    };
    let is_set = std::env::var_os(&given).is_some_and(|value| !value.is_empty());
    is_set.then(|| format!("{given} is set, but {lacking} is not: give both, or neither"))
}

/// Returns the name of the environment variable for a flag, following etcdctl's naming convention.
fn variable_of(flag: &str) -> String {
    match flag {
        "output" => "ETCDCTL_WRITE_OUT".to_owned(),
        _ => format!("ETCDCTL_{}", flag.replace('-', "_").to_uppercase()),
    }
}

/// Returns the exit code, and etcdctl's message for this error if there is one.
fn etcdctl_error(error: &clap::Error) -> (u8, Option<String>) {
    let flag = text(error, ContextKind::InvalidArg);
    let name = flag.split([' ', '[']).next().unwrap_or_default();
    let value = text(error, ContextKind::InvalidValue);
    let said = match error.kind() {
        ErrorKind::InvalidValue if name == "--output" && !value.is_empty() => {
            return (Failure::FEATURE, Some("unsupported output format".into()));
        }
        ErrorKind::InvalidValue if value.is_empty() => format!("flag needs an argument: {name}"),
        ErrorKind::ValueValidation => {
            let why = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
            format!("invalid argument {value:?} for {name:?} flag: {why}")
        }
        ErrorKind::UnknownArgument if name.starts_with("--") => format!("unknown flag: {name}"),
        ErrorKind::UnknownArgument if name.starts_with('-') => {
            let letter = name.chars().nth(1).unwrap_or('-');
            format!("unknown shorthand flag: '{letter}' in {name}")
        }
        ErrorKind::InvalidSubcommand => {
            let word = text(error, ContextKind::InvalidSubcommand);
            if word.len() > 1 && LEAVE.starts_with(word) {
                let why = "this removes a member: write `member leave` in full";
                return (Failure::ARGUMENTS, Some(why.into()));
            }
            format!("unknown command {word:?} for \"bramblectl\"")
        }
        _ => return (Failure::ERROR, None),
    };
    (Failure::ERROR, Some(said))
}

fn text(error: &clap::Error, kind: ContextKind) -> &str {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text,
        _ => "",
    }
}

/// Returns true unless the first recognised command on the command line is specific to Bramble.
fn is_etcdctl_command() -> bool {
    let verbs = Verb::augment_subcommands(Command::new("bramblectl"));
    let own = [
        "status",
        "doctor",
        "du",
        "top",
        "import",
        "connect",
        "migrate",
        "snapshot",
        "export",
        "keys",
        "cat",
        "history",
        "undo",
        "check",
        "repair",
        "log",
        "recover",
        "version",
        "completion",
        "man",
    ];

    // Commands may be abbreviated.
    let words = std::env::args().skip(1).filter(|word| !word.is_empty());
    let first = words.into_iter().find_map(|word| {
        if own.contains(&word.as_str()) {
            Some(false)
        } else if verbs.get_subcommands().any(|verb| verb.get_name().starts_with(&word)) {
            Some(true)
        } else {
            own.iter().any(|name| name.starts_with(&word)).then_some(false)
        }
    });
    first.unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::etcdctl_flags::LIKE_LEAVE;

    fn complaint_about(words: &[&str]) -> (u8, String) {
        let command = with_etcdctl_flags(Verb::augment_subcommands(Command::new("bramblectl")));
        let error = command.try_get_matches_from(words).expect_err("wrong words");
        let (code, said) = etcdctl_error(&error);
        (code, said.unwrap_or_else(|| error.to_string()))
    }

    #[test]
    fn wrong_words_are_named_as_etcdctl_names_them() {
        let wrong: &[(&[&str], &str)] = &[
            (&["x", "get", "--nonsense"], "unknown flag: --nonsense"),
            (&["x", "get", "-q"], "unknown shorthand flag: 'q' in -q"),
            (&["x", "get", "--limit"], "flag needs an argument: --limit"),
            (
                &["x", "get", "--prefix=maybe"],
                "invalid argument \"maybe\" for \"--prefix\" flag: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (&["x", "gett"], "unknown command \"gett\" for \"bramblectl\""),
        ];

        for (words, said) in wrong {
            assert_eq!(complaint_about(words), (Failure::ERROR, said.to_string()));
        }
    }

    #[test]
    fn switches_take_values_and_the_last_counts() {
        let command = with_etcdctl_flags(Verb::augment_subcommands(Command::new("bramblectl")));
        let words = ["x", "get", "a", "--prefix", "--prefix=false", "--limit=1", "--limit", "2"];
        let matches = command.try_get_matches_from(words).expect("right words");
        let (_, get) = matches.subcommand().expect("get");
        assert_eq!((get.get_one::<bool>("prefix"), get.get_one::<i64>("limit")), (Some(&false), Some(&2)));
    }

    #[test]
    fn only_the_whole_word_removes_a_member() {
        let parse = |words: &[&str]| {
            let command = Verb::augment_subcommands(Command::new("bramblectl").infer_subcommands(true));
            with_etcdctl_flags(command).try_get_matches_from(words)
        };

        for (word, is_known) in [("leave", true), ("li", true), ("le", false), ("leav", false)] {
            // The word elsewhere on the line does not count.
            let parsed = parse(&["x", "member", word]);
            assert_eq!(parsed.is_ok(), is_known, "{word}");
            if let Err(error) = parsed {
                let (code, said) = etcdctl_error(&error);
                assert_eq!(code, Failure::ARGUMENTS);
                assert!(said.is_some_and(|said| said.contains("write `member leave` in full")));
                assert!(!error.to_string().contains(LIKE_LEAVE), "{error}");
            }
        }
    }
}
