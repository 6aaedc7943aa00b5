//! `undo`: lists the latest actions, or takes one back.
mod carry_out;
mod select;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::SystemTime;

use bramble_core::shell;
use bramble_health::text::count;
use bytes::Bytes;
use clap::Args;

use super::action_list::{ActionList, ListedAction};
use super::actions::{UndoAction, actions};
use super::journal::{Journal, RoutineChanges};
use super::kubernetes::KeyRoot;
use super::past::{Past, PastStart};
use super::selection::Selector;
use super::spool::Spool;
use super::target::{UndoTarget, remark_on_kind};
use super::undo_set::UndoSet;
use super::unshipped::ClusterPosition;
use crate::cli::confirm::Consent;
use crate::cli::interruption::Interruption;
use crate::cli::point_in_time::{self, seconds, show};
use crate::cli::report::{CommandResult, Failure, done, printable};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::client::session::{Session, with_password};
use crate::commands::command_line::USAGE_ERROR;
use crate::context::Context;
use crate::machine::backup_settings::default_place;
use crate::repository::ImageOrigin;

/// How far the list goes back by default. The search for an object covers this time first, and then the last day.
const RECENT_S: u64 = 3600;
const DAY_S: u64 = 24 * 3600;

/// Arguments of `undo`.
#[derive(Debug, Args)]
pub struct Undo {
    /// An action from the list; revisions, such as 1794-1818; an object as in kubectl, such as secret/db; or a key [default: lists
    /// the actions]
    #[arg(value_name = "ACTION|KIND/NAME|KEY", num_args = 0..=2)]
    target: Vec<OsString>,
    /// A key, even if it looks like an action or an object
    #[arg(long, value_name = "KEY", conflicts_with = "target")]
    exact_key: Option<OsString>,
    /// The Kubernetes namespace of the object, or the only one to list or undo
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Looks back to this time: 14:04, 'yesterday 18:00', '10m ago' or 2026-12-20T15:00+01:00 [default: an hour for the list,
    /// a day for an object]
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    since: Option<SystemTime>,
    /// Undoes all that has happened to the object, or in the namespace, from this time on
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse, conflicts_with = "since")]
    at: Option<SystemTime>,
    /// Lists all actions, also those that only created keys
    #[arg(long)]
    all: bool,
    /// Shows what would be written, and writes nothing
    #[arg(long)]
    dry_run: bool,
    /// Writes the old values directly into the store, without the API server, and also overwrites later changes
    #[arg(long)]
    overwrite: bool,
    /// Shows the values of Secrets in the differences and in printed commands
    #[arg(long)]
    values: bool,
    /// Also restores values that are encrypted with a key that the cluster may not have
    #[arg(long)]
    force: bool,
    /// The URL or folder of the backups, which have the changes that the store has compacted [default: this machine's
    /// member's, if it has any]
    #[arg(long = "from", value_name = "URL|DIR")]
    place: Option<PathBuf>,
    /// The API server's --etcd-prefix, if the store has several Kubernetes clusters
    #[arg(long)]
    prefix: Option<String>,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

/// One run of the command.
struct UndoRun<'a> {
    arguments: &'a Undo,
    connection: Connection,
    session: Session,
    origin: Option<ImageOrigin>,
    /// How a command for this cluster begins.
    program: String,
    now_s: u64,
    context: Context,
}

impl Undo {
    pub(crate) async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        let target = self.target()?;
        let with_login = with_password(connection)?;
        let run = UndoRun {
            arguments: self,
            session: Session::open(&with_login, &connection.endpoints).await?,
            connection: with_login,
            origin: self
                .place
                .clone()
                .or_else(|| default_place(context))
                .map(|place| ImageOrigin::of(&place, self.identity.clone())),
            program: bramblectl_with(connection, context),
            now_s: seconds(SystemTime::now()),
            context,
        };

        if target.is_none() && self.at.is_none() {
            return Interruption::catch("nothing was changed")?.run(run.list()).await;
        }
        let mut interruption =
            Interruption::catch("any keys written so far remain; run the command again to finish")?;
        interruption.run(run.undo(target.as_ref())).await
    }

    fn target(&self) -> Result<Option<UndoTarget>, Failure> {
        let words: Vec<&[u8]> = self.target.iter().map(|word| word.as_bytes()).collect();
        if let [kind, _] = words[..]
            && (kind.contains(&b'/') || kind.first().is_some_and(u8::is_ascii_digit))
        {
            return Err(Failure::with_code(
                USAGE_ERROR,
                "name one action or object at a time; FIRST-LAST is a range of actions",
            ));
        }
        let target = match &self.exact_key {
            Some(key) => Some(UndoTarget::Key(Bytes::copy_from_slice(key.as_bytes()))),
            None => (!words.is_empty()).then(|| UndoTarget::parse(&words)),
        };

        let lacks_subject = match target {
            Some(UndoTarget::Actions(_)) => true,
            Some(UndoTarget::Name(_) | UndoTarget::Key(_)) => false,
            None => self.namespace.is_none(),
        };
        if self.at.is_some() && lacks_subject {
            return Err(Failure::with_code(USAGE_ERROR, "--at needs an object, a key or -n, and no action"));
        }
        Ok(target)
    }

    fn root(&self) -> KeyRoot {
        KeyRoot::of_flag(self.prefix.as_deref())
    }

    fn is_in_namespace(&self, journal: &Journal, key: &[u8]) -> bool {
        self.namespace.is_none()
            || journal.root.name_of(key).and_then(|name| name.home()) == self.namespace.as_deref()
    }
}

impl UndoRun<'_> {
    /// Reads the backups and then the member's history. If the backups cannot be read, the member's history is used
    /// alone.
    async fn read<'s>(&self, start: PastStart, spool: Option<&'s Spool>) -> Result<Past<'s>, Failure> {
        let new_past =
            || Past::new(Journal::new(self.arguments.root(), RoutineChanges::Dropped), start, spool);

        let mut past = new_past();
        if let Some(origin) = &self.origin
            && let Err(failure) = self.add_backups(&mut past, origin).await
        {
            past = new_past();
            past.notes.push(format!("The backups were not used: {}", failure.text));
        }

        let position = ClusterPosition::of(&self.session).await?;
        past.add_member(&self.session, &self.connection, position.revision).await?;
        Ok(past)
    }

    async fn add_backups(&self, past: &mut Past<'_>, origin: &ImageOrigin) -> Result<(), Failure> {
        let mut series = Past::open_series(origin, self.context).await?;
        let foreign =
            || Failure::new(format!("they are not known to be the backups of {}", self.session.endpoint()));

        // Files that were saved by hand show no cluster, so the owner has to name them.
        let is_named = self.arguments.place.is_some()
            && !series.timeline().newest_backup().cluster().starts_with("bramble-");
        if !is_named && !ClusterPosition::of(&self.session).await?.owns(&series.newest_directory()) {
            return Err(foreign());
        }
        past.add_backups(&mut series, u64::MAX, self.context).await?;
        if ClusterPosition::of(&self.session).await?.revision < past.revision {
            Err(foreign())
        } else {
            Ok(())
        }
    }

    async fn list(&self) -> CommandResult {
        let since_s = self.arguments.since.map_or(self.now_s.saturating_sub(RECENT_S), seconds);
        let past = self.read(PastStart::Time(since_s), None).await?;
        let journal = &past.journal;
        let is_wanted = |index: usize| {
            let change = &journal.changes[index];
            change.time.may_be_from(since_s) && self.arguments.is_in_namespace(journal, &change.key)
        };

        let mut notes = past.notes.clone();
        if past.complete_since_s() > since_s {
            let remedy = if self.origin.is_none() {
                " If there are backups, name them with --from to look further back."
            } else {
                ""
            };
            notes.push(format!("The history begins at about {}.{remedy}", show(past.complete_since_s())));
        }
        notes.extend(self.other_cluster(journal, journal.changes.iter().map(|change| &change.key)).await);
        let vanished = (0..journal.changes.len()).filter(|index| {
            journal.changes[*index].has_vanished()
                && journal.changes[*index].routine.is_none()
                && is_wanted(*index)
        });
        if let (vanished @ 1.., Some(origin)) = (vanished.count() as u64, &self.origin) {
            notes.push(format!(
                "Not listed: the deletion of {}, which is compacted. See `{} changes {} --since {}`.",
                count(vanished, "key"),
                self.program,
                origin.place_arguments(),
                show(since_s)
            ));
        }

        let all = actions(journal, self.now_s);
        let is_in_namespace =
            |index: usize| self.arguments.is_in_namespace(journal, &journal.changes[index].key);
        let listed = all
            .iter()
            .rev()
            .filter(|action| action.all().any(is_wanted))
            .filter_map(|action| action.narrowed(is_in_namespace));
        let namespace =
            self.arguments.namespace.as_ref().map(|name| shell::command(" --namespace={}", &[name]));
        done(ActionList {
            actions: listed.map(|action| ListedAction::of(&action, journal)).collect(),
            shows_all: self.arguments.all,
            since_s,
            now_s: self.now_s,
            notes,
            program: self.program.clone(),
            flags: namespace.unwrap_or_default() + &self.repeated_flags(),
        })
    }

    /// Returns the flags that another `undo` needs to read the same history.
    fn repeated_flags(&self) -> String {
        let named = self.origin.as_ref().filter(|_| self.arguments.place.is_some());
        named.map(ImageOrigin::undo_flags).unwrap_or_default() + &self.arguments.root().flag()
    }

    fn command_for(&self, action: &str) -> String {
        format!("{} undo {action}{}", self.program, self.repeated_flags())
    }

    /// Looks for a second Kubernetes among keys that the journal takes for plain ones, and returns a sentence on it.
    async fn other_cluster<'k>(
        &self,
        journal: &Journal,
        keys: impl DoubleEndedIterator<Item = &'k Bytes>,
    ) -> Option<String> {
        let is_outside =
            |key: &&Bytes| key.starts_with(b"/") && !key.starts_with(journal.root.prefix().as_bytes());
        let key = keys.rev().find(is_outside)?;
        let root = KeyRoot::of_key(&self.session, key).await.0?;
        let flag = shell::command("--prefix={}", &[&root]);
        Some(format!("The store has another Kubernetes cluster. For its objects, add {flag}."))
    }

    /// Returns where the search begins, followed by an earlier start for the case that it finds nothing.
    fn starts(&self, target: Option<&UndoTarget>) -> Vec<PastStart> {
        let recent = PastStart::Time(self.now_s.saturating_sub(RECENT_S));
        match (target, self.arguments.at.or(self.arguments.since)) {
            (Some(UndoTarget::Actions(ids)), _) => ids
                .iter()
                .map(|id| *id.revisions.start())
                .min()
                .map(PastStart::Revision)
                .into_iter()
                .collect(),
            (_, Some(time)) => vec![PastStart::Time(seconds(time))],
            (_, None) if self.origin.is_some() => {
                vec![recent, PastStart::Time(self.now_s.saturating_sub(DAY_S))]
            }
            (_, None) => vec![recent],
        }
    }

    async fn undo(&self, target: Option<&UndoTarget>) -> CommandResult {
        let mut notes = Vec::new();
        for start in self.starts(target) {
            let spool = Spool::new()?;
            let past = self.read(start, Some(&spool)).await?;
            let all: Vec<UndoAction> = actions(&past.journal, self.now_s);
            let selector = Selector::new(&past.journal, &all);

            if let Some(mut selected) = self.select(&past, &selector, target).await? {
                selector.add_vanished(&mut selected.indexes);
                past.notes.iter().for_each(|note| eprintln!("Note: {note}"));
                let mut set = UndoSet::of(&past.journal, &selected.indexes);
                if let Some(remedy) = self.other_cluster(&past.journal, set.versions.keys()).await {
                    return Err(Failure::new(format!("nothing was written. {remedy}")));
                }
                self.add_contents(&past, &spool, &mut set).await?;

                let report = self.begin_report(&past, &selector, selected, &set);
                return self.write(&past, &spool, set, report).await;
            }
            let keys = past.journal.changes.iter().map(|change| &change.key);
            notes = past.notes.iter().cloned().chain(self.other_cluster(&past.journal, keys).await).collect();
        }

        let missing = match target {
            Some(UndoTarget::Actions(_)) => "no action is known within these revisions".to_owned(),
            Some(UndoTarget::Name(name) | UndoTarget::Key(name)) => {
                format!("no edit or deletion of {} is known{}", printable(name), remark_on_kind(name))
            }
            None => "no edit or deletion in that namespace is known".to_owned(),
        };
        let when = self.arguments.at.map(|at| format!(" since {}", show(seconds(at)))).unwrap_or_default();
        let sources = match self.origin {
            Some(_) => "To search older backups for an object, add --since.",
            None => {
                "Changes that the store has compacted are only in backups. If there are backups, name them \
                 with --from."
            }
        };
        notes.insert(
            0,
            format!(
                "{missing}{when}; nothing was written. `{} undo` lists the actions. {sources}",
                self.program
            ),
        );
        Err(Failure::new(notes.join("\n")))
    }
}
