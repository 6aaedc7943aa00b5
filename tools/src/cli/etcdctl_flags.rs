//! Makes clap read flags and abbreviated commands as etcdctl does.
use clap::{Arg, ArgAction, Command};

use super::boolean::parse_bool;

/// The command that removes a member without confirmation. It must not be abbreviated.
pub(crate) const LEAVE: &str = "leave";
/// clap accepts any unambiguous prefix of a command. This hidden command makes every prefix of [`LEAVE`] ambiguous. Its
/// name is so long that clap never suggests it for a typo.
pub(crate) const LIKE_LEAVE: &str = "leave-must-be-written-in-full-since-it-removes-a-member";

/// Allows boolean flags to be written as `--prefix=true` and `--prefix=false`, uses the last value of a repeated flag,
/// and ignores empty environment variables.
pub fn with_etcdctl_flags(command: Command) -> Command {
    let command = command.args_override_self(true).mut_args(|arg| with_value(without_empty_variable(arg)));
    let names: Vec<String> = command.get_subcommands().map(|one| one.get_name().to_owned()).collect();
    let has_leave = names.iter().any(|name| name == LEAVE);
    let command =
        names.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_etcdctl_flags));
    if has_leave { command.subcommand(Command::new(LIKE_LEAVE).hide(true)) } else { command }
}

fn without_empty_variable(arg: Arg) -> Arg {
    let value = arg.get_env().and_then(std::env::var_os);
    if value.is_some_and(|value| value.is_empty()) { arg.env(None::<&'static str>) } else { arg }
}

fn with_value(arg: Arg) -> Arg {
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        return arg;
    }

    arg.action(ArgAction::Set)
        .value_parser(parse_bool)
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .default_missing_value("true")
        .hide_default_value(true)
        .hide_possible_values(true)
        .value_name("BOOL")
}
