//! Words a step of advice for whoever has to take it.
use std::path::Path;

use bramble_core::shell::quoted;

use crate::printed::{absolute, command, command_elsewhere, sudo};
use crate::startup::store_choice::StoreChoice;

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
