//! What each command needs before it runs. No match here has a wildcard, so a new command must say it.
use std::path::Path;

use crate::commands::backup::check::BackupVerb;
use crate::commands::backup_setup::BackupCommand;
use crate::commands::program::Command;
use crate::commands::snapshot::{ImageCommand, Verb};
use crate::context::Context;
use crate::machine::service_settings::BackupUse;

/// How a command uses `--endpoints`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberUse {
    None,
    /// By default it connects to this machine's member.
    Local,
    /// By default it connects to whatever this machine backs up. The timer may save another machine's etcd, so no command
    /// that changes keys or members has this.
    BackedUp,
    /// Like `BackedUp`, but it also runs if it finds no member.
    Optional,
}

/// The data directory in which a command works. Root acts as its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DirUse<'a> {
    pub(super) path: &'a Path,
    pub(super) log_partition: Option<&'a Path>,
    pub(super) creates_files: bool,
}

impl<'a> DirUse<'a> {
    fn reading(path: &'a Path, log_partition: Option<&'a Path>) -> DirUse<'a> {
        DirUse { path, log_partition, creates_files: false }
    }

    fn writing(path: &'a Path, log_partition: Option<&'a Path>) -> DirUse<'a> {
        DirUse { path, log_partition, creates_files: true }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Needs<'a> {
    pub(super) member: MemberUse,
    pub(super) data_dir: Option<DirUse<'a>>,
    pub(super) backups: BackupUse,
}

impl<'a> Needs<'a> {
    const NOTHING: Needs<'static> =
        Needs { member: MemberUse::None, data_dir: None, backups: BackupUse::None };

    fn member(member: MemberUse) -> Needs<'a> {
        Needs { member, ..Needs::NOTHING }
    }

    fn member_if(is_needed: bool, member: MemberUse) -> Needs<'a> {
        if is_needed { Needs::member(member) } else { Needs::NOTHING }
    }

    fn dir(data_dir: DirUse<'a>) -> Needs<'a> {
        Needs { data_dir: Some(data_dir), ..Needs::NOTHING }
    }

    fn and_backups(self, backups: BackupUse) -> Needs<'a> {
        Needs { backups, ..self }
    }
}

pub(super) fn needs(command: &Command, context: Context) -> Needs<'_> {
    match command {
        Command::Version
        | Command::Completion { .. }
        | Command::Man { .. }
        | Command::AddTlsListener
        | Command::DerivePeerCertificate(_) => Needs::NOTHING,

        Command::Etcd(_)
        | Command::Page(_)
        | Command::Cert(_)
        | Command::Witness(_)
        | Command::InviteFirst { .. } => Needs::member(MemberUse::Local),
        Command::Migrate(migrate) => Needs::member_if(migrate.needs_member(), MemberUse::Local),
        Command::Connect(connect) => Needs::member_if(connect.needs_member(), MemberUse::Local),
        Command::Status(_) | Command::Top(_) | Command::Config(_) => Needs::member(MemberUse::BackedUp),
        Command::Doctor(_) => Needs::member(MemberUse::Optional),
        Command::Du(du) => {
            Needs::member_if(du.needs_member(), MemberUse::BackedUp).and_backups(BackupUse::Named)
        }

        Command::Import { data_dir, .. }
        | Command::SetAside { data_dir, .. }
        | Command::Keep { data_dir, .. } => Needs::dir(DirUse::writing(data_dir, None)),
        Command::Repair { data_dir, log_partition, accept_loss: true } => {
            Needs::dir(DirUse::writing(data_dir, log_partition.as_deref()))
        }
        Command::Repair { data_dir, log_partition, accept_loss: false }
        | Command::Check { data_dir, log_partition } => {
            Needs::dir(DirUse::reading(data_dir, log_partition.as_deref()))
        }
        Command::NewStore(consent) => Needs::dir(DirUse::writing(consent.data_dir(), None)),
        Command::Rebuild(rebuild) => Needs::dir(DirUse::writing(rebuild.data_dir(context), None)),
        Command::Recover(recover) => Needs::dir(DirUse::writing(recover.data_dir(), recover.log_partition())),
        Command::Log(verb) => Needs::dir(DirUse::reading(verb.data_dir(), verb.log_partition())),

        Command::Snapshot(verb) => of_snapshot(verb, context),
        Command::Backup(command) => of_backup(command),
        Command::Undo(_) => Needs::member(MemberUse::Local).and_backups(BackupUse::NamedOrOwn),
        Command::Changes(_) => Needs::NOTHING.and_backups(BackupUse::NamedOrOwn),
        Command::Image(ImageCommand::History(history)) if !history.names_backups() => {
            Needs::member(MemberUse::Optional).and_backups(BackupUse::NamedOrOwn)
        }
        Command::Image(
            ImageCommand::Export(_) | ImageCommand::Keys(_) | ImageCommand::Cat(_) | ImageCommand::History(_),
        ) => Needs::NOTHING.and_backups(BackupUse::Named),
    }
}

fn of_snapshot(verb: &Verb, context: Context) -> Needs<'_> {
    match verb {
        Verb::Save(save) => {
            Needs::member_if(save.needs_member(), MemberUse::BackedUp).and_backups(BackupUse::Saved)
        }
        Verb::Restore(restore) => {
            let target = match restore.data_dir(context) {
                Some(dir) => Needs::dir(DirUse::writing(dir, None)),
                None => Needs::member(MemberUse::Local),
            };
            target.and_backups(BackupUse::Named)
        }
        Verb::List(_) => Needs::NOTHING.and_backups(BackupUse::NamedOrOwn),
        Verb::Status(_) | Verb::Verify(_) | Verb::Diff(_) | Verb::Fetch(_) | Verb::Prune(_) => {
            Needs::NOTHING.and_backups(BackupUse::Named)
        }
    }
}

fn of_backup(command: &BackupCommand) -> Needs<'static> {
    match command {
        BackupCommand::Setup(_) | BackupCommand::Passwd(_) | BackupCommand::Off => {
            Needs::member(MemberUse::BackedUp)
        }
        BackupCommand::Now => Needs::member(MemberUse::BackedUp).and_backups(BackupUse::NamedOrOwn),
        BackupCommand::List(_) | BackupCommand::Existing(BackupVerb::Check(_)) => {
            Needs::NOTHING.and_backups(BackupUse::NamedOrOwn)
        }
        // Their callers pass the settings.
        BackupCommand::Run | BackupCommand::Worker | BackupCommand::Decline => Needs::NOTHING,
    }
}
