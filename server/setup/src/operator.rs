//! The steps that a member asks of its operator, worded for whoever has to take them.
use std::path::Path;

use bramble_core::shell::quoted;

use crate::printed::{absolute, command, command_elsewhere, sudo};

/// The answer to a member that waits or refuses to start, because it cannot tell which store should serve. Its message
/// names the possible choices. None of them deletes data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreChoice {
    /// Serves this member's store, once no other cluster of the same members serves.
    Keep,
    /// Serves a restored store alone, as a copy that its cluster does not know.
    KeepAsDrill,
    /// Moves the store of a stopped or waiting member to a subdirectory. The member then joins its former peers.
    SetAside,
    /// Lets the member set its store aside as soon as it finds the other cluster serving.
    SetAsideIfSuperseded,
    /// Allows one empty store although there are backups, or their storage does not answer.
    NewDespiteBackups,
    /// Allows one empty store although initial members do not answer.
    NewDespiteSilentMembers,
}

impl StoreChoice {
    /// Returns the command of `bramblectl` that makes this choice.
    pub fn command(self, dir: &Path) -> String {
        match self {
            StoreChoice::Keep => command("keep", dir),
            StoreChoice::KeepAsDrill => command("keep --drill", dir),
            StoreChoice::SetAside => command("set-aside", dir),
            StoreChoice::SetAsideIfSuperseded => command("set-aside", dir) + " --if-superseded",
            StoreChoice::NewDespiteBackups => command("new-store --despite-backups", dir),
            StoreChoice::NewDespiteSilentMembers => command("new-store --despite-silent-members", dir),
        }
    }
}

/// Who follows a member's advice. Each method returns an instruction that continues a sentence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Operator {
    /// Somebody who runs the `bramble` program, and has `bramblectl`.
    #[default]
    CommandLine,
    /// The author of a program that embeds the member.
    Program,
}

impl Operator {
    /// Says how to make a choice for the member in `dir`.
    pub fn choose(self, choice: StoreChoice, dir: &Path) -> String {
        match self {
            Operator::CommandLine => format!("run `{}`", choice.command(dir)),
            Operator::Program => format!("call `Node::choose({:?}, StoreChoice::{choice:?})`", absolute(dir)),
        }
    }

    /// Says how to set aside the store of another machine, whose directory is not known.
    pub fn set_aside_elsewhere(self, own_dir: &Path) -> String {
        match self {
            Operator::CommandLine => {
                format!("run `{}bramblectl set-aside --data-dir DIR` there", sudo(own_dir))
            }
            Operator::Program => "call `Node::choose` with `StoreChoice::SetAside` there".to_owned(),
        }
    }

    /// Says how to make a stopped member on another machine a cluster of its own.
    pub fn recover_elsewhere(self, dir: &Path) -> String {
        match self {
            Operator::CommandLine => {
                format!("run `{} --single` there, and start it again", command_elsewhere("recover", dir))
            }
            Operator::Program => r#"and start it once with `.flag("force-new-cluster", true)`"#.to_owned(),
        }
    }

    /// Says how to restore a backup into the blank directory `dir`. Only `bramblectl` reads a URL.
    pub fn restore(self, source: &str, needs_identity: bool, dir: &Path) -> String {
        if self == Operator::Program && !source.contains("://") {
            return format!("call `Node::restore({source:?}, {:?})`", absolute(dir));
        }

        let restore = command(&format!("snapshot restore {}", quoted(source)), dir);
        let identity = if needs_identity { " --identity PRIVATE_KEY_FILE" } else { "" };
        format!("run `{restore}{identity}`")
    }

    /// Says how a machine without its cluster's CAs becomes a member. The text ends with a full stop.
    pub fn join_by_invitation(self, dir: &Path) -> String {
        let sudo = sudo(dir);
        match self {
            Operator::CommandLine => format!(
                "run `{sudo}bramblectl member invite` on a board that serves, and the printed `join` here. If none \
                 serves, `{sudo}bramblectl status` there says why."
            ),
            Operator::Program => {
                "call `Handle::invite` on a member that serves, and pass the result to `Builder::join` \
                                  here. If none serves, `Node::waits_for` there says why."
                    .to_owned()
            }
        }
    }
}
