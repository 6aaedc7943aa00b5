//! `history`: shows what has happened to an object or a key, and prints the command that takes it back.
mod advice;
mod listing;
mod search;

use std::path::Path;

use bramble_core::shell;
use clap::Args;

use super::changes::connection_to_member;
use super::kubernetes::{KeyRoot, SecretValues};
use super::past::MEMBER_REVISIONS_MAX;
use super::target::remark_on_kind;
use super::unshipped::ClusterPosition;
use crate::cli::interruption::Interruption;
use crate::cli::report::{CommandResult, Failure, Output};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::client::session::{Session, with_password};
use crate::commands::command_line::USAGE_ERROR;
use crate::context::Context;
use crate::files::arguments::url;
use crate::machine::backup_settings::default_place;
use crate::repository::{BackupSeries, ImageOrigin};
use advice::RestoreCommands;
use listing::VersionList;
use search::{KeyMatch, KeySearch};

/// Arguments of `history`.
#[derive(Debug, Args)]
#[command(mut_arg("file", |first| first.index(1).value_name("KIND/NAME|KEY|BACKUP").help(
    "An object as in kubectl, such as deploy/web, or a key. As the first argument, you can name a backup, \
     or the URL or folder of backups [default: the running store, and this machine's backups]"
)))]
pub struct History {
    // The origin's file is the first word of the command line. That word may also be the name of the object.
    #[command(flatten)]
    origin: ImageOrigin,
    /// The object or the key, after a backup
    #[arg(index = 2, value_name = "KIND/NAME|KEY", num_args = 0..=2)]
    words: Vec<String>,
    /// The Kubernetes namespace of the object
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// The API server's --etcd-prefix, if it is not /registry
    #[arg(long)]
    prefix: Option<String>,
    /// Shows the values of a Secret. For a key, prints each version with its value, as JSON
    #[arg(long)]
    values: bool,
}

/// A running store.
struct LiveStore {
    session: Session,
    connection: Connection,
    position: ClusterPosition,
}

impl History {
    /// Returns whether the first word is a backup. Otherwise it is the name, or the kind before a name.
    pub(crate) fn names_backups(&self) -> bool {
        let first = &self.origin.file;
        match self.words.len() {
            0 => url(first).is_some(),
            1 => first.exists() || first == Path::new("-") || first.to_string_lossy().contains(['/', '.']),
            _ => true,
        }
    }

    fn name(&self) -> Result<String, Failure> {
        let first = (!self.names_backups()).then(|| self.origin.file.to_string_lossy().into_owned());
        let words: Vec<String> = first.into_iter().chain(self.words.clone()).collect();
        if words.is_empty() {
            return Err(Failure::with_code(USAGE_ERROR, "name an object or a key after the backups"));
        }
        Ok(words.join("/"))
    }

    fn backups(&self, context: Context) -> Result<Option<ImageOrigin>, Failure> {
        let mut origin = self.origin.clone();
        match default_place(context) {
            _ if self.names_backups() => {}
            Some(place) => origin.file = place,
            None if origin.has_moment() => {
                return Err(Failure::with_code(
                    USAGE_ERROR,
                    "--at and --revision choose among backups; name the URL or folder of the backups \
                     before the object",
                ));
            }
            None => return Ok(None),
        }
        Ok(Some(origin))
    }

    pub(crate) async fn run(
        &self,
        connection: &Connection,
        output: Output,
        context: Context,
    ) -> CommandResult {
        let name = self.name()?;
        let origin = self.backups(context)?;
        let mut series = match &origin {
            Some(origin) => self.open_series(origin, context).await?,
            None => None,
        };

        let mut search =
            KeySearch::new(name.clone(), self.namespace.clone(), KeyRoot::of_flag(self.prefix.as_deref()));
        let read = self.search(&mut search, origin.as_ref(), &mut series, connection, context);
        Interruption::catch("nothing was changed")?.run(read).await?;
        let key = String::from_utf8_lossy(search.key.as_deref().unwrap_or_default());

        let list = VersionList::of(&search, SecretValues::of_flag(self.values))?;
        if output == Output::Json {
            return list.print_json().map(|()| None);
        }
        if self.values && key == name {
            list.print_json()?
        } else {
            list.print_text()?
        }

        let program = bramblectl_with(connection, context);
        match origin.as_ref().filter(|_| !search.found.is_empty()) {
            Some(origin) => {
                let commands =
                    RestoreCommands { origin, key: &key, series: series.as_ref(), program: &program };
                eprintln!("{}", commands.all_advice(&search));
            }
            None if search.live.len() > 1 => {
                let key = shell::command("--exact-key={}", &[&&*key]);
                eprintln!("To undo an edit or its deletion:\n  {program} undo {key}{}", search.root.flag());
            }
            None => {}
        }
        Ok(None)
    }

    /// Opens the backups. If the owner has not named them and they cannot be read, the member's history is used alone.
    async fn open_series<'a>(
        &self,
        origin: &'a ImageOrigin,
        context: Context,
    ) -> Result<Option<BackupSeries<'a, KeyMatch>>, Failure> {
        match BackupSeries::of(origin, context).await {
            Err(failure) if !self.names_backups() && !origin.has_moment() => {
                eprintln!("Note: the backups were not used: {}", failure.text);
                Ok(None)
            }
            opened => opened,
        }
    }

    async fn search(
        &self,
        search: &mut KeySearch,
        origin: Option<&ImageOrigin>,
        series: &mut Option<BackupSeries<'_, KeyMatch>>,
        connection: &Connection,
        context: Context,
    ) -> Result<(), Failure> {
        if !self.origin.has_moment()
            && let Some(LiveStore { session, connection, position }) =
                self.live_store(series, connection, context).await?
        {
            let saved = series.as_ref().map_or(1, |series| series.timeline().newest_backup().revision);
            let since = saved.max(position.revision - MEMBER_REVISIONS_MAX).max(1);
            search.add_member(&session, &connection, since, position.revision).await?;
        }

        match (origin, series) {
            (Some(origin), Some(series)) => search.add_series(origin, series, context).await,
            (Some(origin), None) if self.names_backups() => search.add_single(origin, context).await,
            _ => search.require_key(|name| {
                let remark = remark_on_kind(name.as_bytes());
                format!(
                    "the store has no {name}{remark}, and the history since its last compaction has no \
                     change of it. To search backups, name their URL or folder before the object or the \
                     key"
                )
            }),
        }
    }

    /// Returns the store whose changes continue the backups. If this machine's backups are those of another store, drops them.
    async fn live_store(
        &self,
        series: &mut Option<BackupSeries<'_, KeyMatch>>,
        connection: &Connection,
        context: Context,
    ) -> Result<Option<LiveStore>, Failure> {
        // Only Bramble's backups show their cluster.
        let directory = series
            .as_ref()
            .filter(|it| it.timeline().newest_backup().cluster().starts_with("bramble-"))
            .map(BackupSeries::newest_directory);
        if self.names_backups() && directory.is_none() {
            return Ok(None);
        }

        let why = match self.connect(connection, context).await {
            Ok(store) if directory.is_none_or(|directory| store.position.owns(&directory)) => {
                return Ok(Some(store));
            }
            Ok(store) if !self.names_backups() => {
                eprintln!(
                    "Note: the backups were not used: they are not the backups of {}",
                    store.session.endpoint()
                );
                *series = None;
                return Ok(Some(store));
            }
            Ok(store) => format!("{} is not the cluster of these backups", store.session.endpoint()),
            Err(failure) if series.is_none() => {
                return Err(failure.reworded(|text| {
                    format!("{text}\nTo search backups instead, name them before the object or the key")
                }));
            }
            Err(failure) => failure.text,
        };
        eprintln!("Note: the changes that are not saved yet are missing: {why}");
        Ok(None)
    }

    async fn connect(&self, given: &Connection, context: Context) -> Result<LiveStore, Failure> {
        let connection =
            if self.names_backups() { connection_to_member(given, context)? } else { with_password(given)? };
        let session = Session::open(&connection, &connection.endpoints).await?;
        let position = ClusterPosition::of(&session).await?;
        Ok(LiveStore { session, connection, position })
    }
}
