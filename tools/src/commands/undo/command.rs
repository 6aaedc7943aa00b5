//! `undo`: lists the latest actions, or takes one back.
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::SystemTime;

use bramble_core::shell;
use bramble_core::types::{KeyRange, LeaseId};
use bramble_health::text::count;
use bytes::Bytes;
use clap::Args;

use super::action_list::{ActionList, ListedAction, when};
use super::actions::{UndoAction, actions};
use super::choice::EditChoice;
use super::cluster_keys::ClusterKeys;
use super::journal::{ChangeVerb, Journal, RoutineChanges};
use super::kubernetes::{Container, KeyRoot, ObjectKey, SecretValues, ValueFacts};
use super::past::{Past, PastStart};
use super::revert::Reverts;
use super::selection::{ChangeSet, SelectedChanges, Selector};
use super::spool::{Spool, SpooledValue};
use super::target::{NamedKey, UndoTarget, find_key, remark_on_kind};
use super::undo_report::{Remainder, RemainderKind, UndoReport};
use super::undo_set::{UndoSet, is_useless};
use super::unshipped::ClusterPosition;
use super::write::{
    DISCOVERY, EncryptionKeys, KeyStep, LiveWrite, Replaceable, SkipReason, WantedVersion, WriteReport,
};
use crate::cli::confirm::{Consent, has_terminal};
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

/// How far the list goes back by default. An object is searched for there first, and then in the changes of the last day.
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
    /// Lists all actions, also those that only created
    #[arg(long)]
    all: bool,
    /// Shows what would be written, and writes nothing
    #[arg(long)]
    dry_run: bool,
    /// Writes the whole old values into the store, without the API server, also over what has changed since
    #[arg(long)]
    overwrite: bool,
    /// Shows the values of Secrets in the differences and in printed commands
    #[arg(long)]
    values: bool,
    /// Also restores values that are encrypted with a key that the cluster may not have
    #[arg(long)]
    force: bool,
    /// The backups, for what the store has compacted [default: this machine's member's, if it has any]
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
    /// Backups that cannot be read take nothing away from the member's own history.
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
            || Failure::new(format!("they are not known to be those of {}", self.session.endpoint()));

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
            let remedy = if self.origin.is_none() { " If there are backups, --from names them." } else { "" };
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

    /// Returns where to begin, and where else if that finds nothing.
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
            Some(_) => "With --since, an object is searched for in older backups.",
            None => "Only backups have what the store has compacted; --from names them.",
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

    async fn select(
        &self,
        past: &Past<'_>,
        selector: &Selector<'_>,
        target: Option<&UndoTarget>,
    ) -> Result<Option<SelectedChanges>, Failure> {
        let journal = &past.journal;
        let key = match target {
            Some(UndoTarget::Name(name)) => {
                let keys = journal.changes.iter().map(|change| NamedKey {
                    key: &change.key,
                    kind: change.facts().and_then(|facts| facts.kind.as_deref()),
                });
                find_key(&journal.root, keys, name, self.arguments.namespace.as_deref())?
            }
            Some(UndoTarget::Key(key)) => Some(key.clone()),
            Some(UndoTarget::Actions(_)) | None => None,
        };

        let mut indexes = ChangeSet::new();
        match (target, key, self.start_of_undo(past)?) {
            (Some(UndoTarget::Actions(ids)), ..) => {
                for id in ids {
                    indexes.extend(selector.named_by(id)?);
                }
                indexes.retain(|index| self.arguments.is_in_namespace(journal, &journal.changes[*index].key));
            }
            (None, _, Some(at_s)) => {
                indexes = selector.since(at_s, |key| self.arguments.is_in_namespace(journal, key))?
            }
            (_, Some(key), Some(at_s)) => {
                let container = journal.root.name_of(&key).and_then(|name| name.as_container());
                let is_inside = |other: &[u8]| {
                    let name = journal.root.name_of(other);
                    name.is_some_and(|name| name.containers().any(|outer| Some(outer) == container))
                };
                indexes = selector.since(at_s, |other| other == key || is_inside(other))?;
            }
            (_, Some(key), None) => {
                return Ok(self
                    .choose(journal, selector, &key)
                    .await?
                    .map(|index| selector.one_change(index)));
            }
            (_, None, _) => {}
        }
        Ok((!indexes.is_empty()).then(|| selector.without_upgrades(indexes)))
    }

    /// Returns the second of `--at`, if all changes in it and after it are known.
    fn start_of_undo(&self, past: &Past) -> Result<Option<u64>, Failure> {
        match self.arguments.at.map(seconds) {
            Some(at_s) if at_s <= past.complete_since_s() => Err(Failure::new(format!(
                "the history begins at about {}, so the state before {} is unknown; nothing was written. {}",
                show(past.complete_since_s()),
                show(at_s),
                past.notes.join(" ")
            ))),
            at_s => {
                // A time of day may mean yesterday.
                at_s.inspect(|at_s| eprintln!("Going back to {}", show(*at_s)));
                Ok(at_s)
            }
        }
    }

    /// Returns the change that the owner means by the name of a key.
    async fn choose(
        &self,
        journal: &Journal,
        selector: &Selector<'_>,
        key: &[u8],
    ) -> Result<Option<usize>, Failure> {
        let mut candidates = selector.candidates(key);
        let since_s = self.arguments.since.map_or(self.now_s.saturating_sub(RECENT_S), seconds);
        let is_recent = |index: &usize| journal.changes[*index].time.may_be_from(since_s);
        if self.arguments.since.is_some() || candidates.iter().any(is_recent) {
            candidates.retain(is_recent);
        }

        match candidates[..] {
            [] => Ok(None),
            [last] if !journal.is_patched(&journal.changes[last]) && selector.is_reversal(last) => {
                Err(Failure::new(format!(
                    "{} is back at its version from before the previous edit already; nothing was written. To take back the \
                 write that did this:\n  {}",
                    journal.root.describe(key),
                    self.command_for(&selector.id_of_revision(last).to_string())
                )))
            }
            [last] if selector.is_listed(last) => Ok(Some(last)),
            _ => {
                let values = SecretValues::of_flag(self.arguments.values);
                let choice =
                    EditChoice { journal, selector, candidates: &candidates, values, now_s: self.now_s };
                if has_terminal() && !self.arguments.consent.is_given() {
                    choice.ask().await.map(Some)
                } else {
                    Err(choice.refusal(|id| self.command_for(id)))
                }
            }
        }
    }

    /// Adds what is left in a namespace or a CRD that is still being emptied, because that may go at any moment.
    async fn add_contents(&self, past: &Past<'_>, spool: &Spool, set: &mut UndoSet) -> Result<(), Failure> {
        let journal = &past.journal;
        let keys: Vec<Bytes> = set
            .versions
            .keys()
            .filter(|key| journal.last_version(key).is_some_and(|last| last.facts.is_terminating))
            .cloned()
            .collect();
        let emptied: HashSet<Container> =
            keys.iter().filter_map(|key| journal.root.name_of(key)?.as_container()).collect();
        if emptied.is_empty() {
            return Ok(());
        }

        let mut all = ClusterKeys::of(&self.session, &KeyRange::of_prefix(journal.root.prefix()))
            .at_revision(past.revision);
        while let Some(kv) = all.next().await? {
            let is_inside = |name: &ObjectKey| name.containers().any(|outer| emptied.contains(&outer));
            let Some(name) = journal.root.name_of(&kv.key).filter(is_inside) else { continue };
            let facts = ValueFacts::of(&kv.value);
            if !facts.is_terminating
                && (name.is_pod() || !name.is_transient(&facts))
                && !set.versions.contains_key(&kv.key)
            {
                let value = spool.keep(&kv.value)?;
                let wanted = WantedVersion {
                    value,
                    lease: LeaseId(kv.lease),
                    replaceable: Replaceable::Absence,
                    last_generation: 0,
                    undoes_deletion: true,
                    later_status: None,
                };
                set.versions.insert(Bytes::copy_from_slice(&kv.key), wanted);
            }
        }
        Ok(())
    }

    /// Returns the report with all that does not depend on the cluster's present state.
    fn begin_report(
        &self,
        past: &Past,
        selector: &Selector,
        selected: SelectedChanges,
        set: &UndoSet,
    ) -> UndoReport {
        let journal = &past.journal;
        let is_missing = |index: &usize| {
            let change = &journal.changes[*index];
            !journal.is_derived(change)
                && !journal.exists(&change.key)
                && !set.versions.contains_key(&change.key)
        };
        let rest: ChangeSet = selected.rest.iter().copied().filter(is_missing).collect();
        let dependents = selector
            .possible_dependents(&selected.indexes)
            .difference(&rest)
            .copied()
            .filter(is_missing)
            .collect();

        let remainder = |kind: RemainderKind, indexes: &ChangeSet| {
            let keys: BTreeSet<Bytes> =
                indexes.iter().map(|index| journal.changes[*index].key.clone()).collect();
            let ids: Vec<_> = match kind {
                RemainderKind::SameAction => {
                    indexes.first().map(|index| selector.id_around(*index)).into_iter().collect()
                }
                _ => indexes.iter().rev().map(|index| selector.id_of_revision(*index)).collect(),
            };
            let commands = ids.iter().map(|id| self.command_for(&id.to_string())).collect();
            (!keys.is_empty()).then(|| Remainder { kind, keys: keys.into_iter().collect(), commands })
        };
        let remainders = [
            remainder(RemainderKind::SameAction, &rest),
            remainder(RemainderKind::PossibleDependents, &dependents),
            remainder(
                RemainderKind::PossibleTerminations,
                &selector.possible_terminations(&selected.indexes),
            ),
            remainder(RemainderKind::EarlierEdits, &set.remaining_edits),
        ];

        UndoReport {
            origin: self.origin_of(journal, &selected.indexes),
            keys: WriteReport::default(),
            remainders: remainders.into_iter().flatten().collect(),
            upgrades: selected.upgrades,
            created: set.created.clone(),
            older_versions: set
                .compacted
                .iter()
                .filter_map(|(key, gap)| self.older_version(past, key, *gap))
                .collect(),
            program: self.program.clone(),
            dry_run: self.arguments.dry_run,
            is_confirmed: false,
        }
    }

    /// Says when and by whom changes were made.
    fn origin_of(&self, journal: &Journal, indexes: &ChangeSet) -> Option<String> {
        let changes = || {
            indexes.iter().map(|index| &journal.changes[*index]).filter(|change| !is_useless(journal, change))
        };
        let first = changes().next()?;
        let writers: BTreeSet<String> = changes().filter_map(|change| change.writer_text()).collect();

        let by = if writers.is_empty() { "-".to_owned() } else { Vec::from_iter(writers).join(", ") };
        Some(format!("Revision: {}  Time: {}  By: {by}", first.revision, when(first.time, self.now_s)))
    }

    async fn write(
        &self,
        past: &Past<'_>,
        spool: &Spool,
        set: UndoSet,
        mut report: UndoReport,
    ) -> CommandResult {
        let Undo { dry_run, overwrite, force, values, consent, .. } = *self.arguments;
        let UndoSet { mut versions, edits, compacted, .. } = set;
        let root = &past.journal.root;
        let names = past.journal.changes.iter().filter_map(|change| root.name_of(&change.key));
        let definitions: HashSet<String> =
            names.filter(ObjectKey::is_definition).map(|name| name.name.to_owned()).collect();
        let encryption_keys = if force { EncryptionKeys::Vouched } else { EncryptionKeys::OfThisCluster };

        let mut reverts =
            Reverts { session: &self.session, root, edits, values: SecretValues::of_flag(values) };
        if overwrite {
            versions.extend(reverts.take_for_overwrite().await?);
        }
        let whole_values: BTreeMap<Bytes, SpooledValue> =
            versions.iter().map(|(key, wanted)| (key.clone(), wanted.value.clone())).collect();
        let mut write = LiveWrite::new(&self.session, spool, root.clone(), definitions, encryption_keys);
        write.set_young_definitions(self.young_definitions(&past.journal));
        for (key, wanted) in versions {
            write.add(&key, wanted)?;
        }

        report.keys = write.compare(overwrite).await?;
        for (key, value) in &whole_values {
            reverts.explain_replacement(key, value, &mut report.keys).await?;
        }
        let kubectl = reverts.compare(&mut report.keys).await?;

        if !dry_run && report.keys.has_writes() {
            consent.confirm_interruptibly(report.question()).await?;
            report.is_confirmed = true;

            if !consent.is_given() {
                // The cluster has gone on while the owner was reading.
                report.keys.update(write.compare(false).await?);
            }
            write.carry_out(&mut report.keys).await?;
            if let Some(kubectl) = kubectl {
                reverts.carry_out(kubectl, &mut report.keys).await?;
            }
        }
        report
            .keys
            .steps
            .extend(compacted.into_keys().map(|key| (key, KeyStep::Skip(SkipReason::VersionCompacted))));
        done(report)
    }

    /// Returns the CRDs that were created or restored so recently that the garbage collector may not watch their objects yet.
    fn young_definitions(&self, journal: &Journal) -> HashSet<String> {
        let since_s = self.now_s.saturating_sub(DISCOVERY.as_secs());
        let created = journal
            .changes
            .iter()
            .filter(|change| change.verb == ChangeVerb::Create && change.time.may_be_from(since_s));
        let names = created.filter_map(|change| journal.root.name_of(&change.key));
        names.filter(ObjectKey::is_definition).map(|name| name.name.to_owned()).collect()
    }

    /// Returns the command that restores a key from the last state before a gap.
    fn older_version(&self, past: &Past, key: &[u8], gap: usize) -> Option<String> {
        let root = &past.journal.root;
        let selection =
            match root.name_of(key).filter(|name| name.is_namespace() && !past.journal.exists(key)) {
                Some(namespace) => {
                    shell::command("--namespace={}", &[&namespace.name]) + &root.flag() + " --only-missing"
                }
                None => shell::command("--exact-key={} --overwrite", &[&std::str::from_utf8(key).ok()?]),
            };
        Some(format!(
            "{} snapshot restore {} --live {selection}",
            self.program,
            past.states_before.get(&gap)?
        ))
    }
}
