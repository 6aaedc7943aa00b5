//! `snapshot restore`: creates a data directory from an image or an etcd snapshot.
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;

use bramble_core::data_dir::member_restore::MemberRestore;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::replacement::Replacement;
use bramble_core::data_dir::{DirectoryState, Interrupted, member_folder};
use bramble_core::disk::real::RealDisk;
use bramble_core::shell;
use bramble_core::snapshot::etcd::Given;
use bramble_proto::etcdserverpb::StatusRequest;
use bramble_setup::layout;
use bramble_setup::service::ServiceSettings;
use bramble_setup::startup::StoreSummary;
use clap::{ArgGroup, Args};

use super::job::{RestoreJob, open_and_announce};
use super::new_card::former_peers;
use super::report::LeftAlone;
use super::{control_plane, target};
use crate::cli::confirm::Consent;
use crate::cli::interruption::Interruption;
use crate::cli::point_in_time::{seconds, show};
use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::client::session::Session;
use crate::commands::command_line::USAGE_ERROR;
use crate::commands::etcdutl_flags::EtcdutlFlags;
use crate::commands::import::{Options, RAISE};
use crate::commands::undo::deletion::warn_of_mass_deletions;
use crate::commands::undo::live_restore::{LiveRestore, OnConflict};
use crate::commands::undo::live_state::{self, Wanted};
use crate::context::{Context, EtcdInstallation};
use crate::files::handover::is_same_path;
use crate::files::{account, former_witness, new_store};
use crate::machine::{has_data, image, local_member};
use crate::repository::ImageOrigin;

/// The age of the moment that is suggested if the newest state undoes nothing.
const SUGGESTED_AGE_S: u64 = 10 * 60;

/// Arguments of `snapshot restore`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("selection").args(["prefix", "namespace", "exact_key"]).multiple(true))]
#[command(group = ArgGroup::new("objects").args(["namespace", "exact_key"]))]
pub struct Restore {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The data directory to create; an existing store is moved to DIR.old-1 or DIR/old-1 [default: with sudo on a new
    /// card, the service's; in the image, the member's; else NAME.bramble if that has a store, or NAME.etcd]
    // This flag is not declared as conflicting with --live, because its environment variable is set system-wide.
    #[arg(long, env = "ETCD_DATA_DIR")]
    data_dir: Option<PathBuf>,
    #[arg(skip)]
    default_dir: OnceLock<PathBuf>,
    /// Bumps the revision by this amount and compacts all history, so that clients must list and watch again
    #[arg(long, default_value_t = RAISE, value_parser = clap::value_parser!(i64).range(0..))]
    bump_revision: i64,
    /// Keeps revisions and history: use this for a copy of the cluster, never for its replacement
    #[arg(long, conflicts_with = "bump_revision")]
    keep_revisions: bool,
    /// Does nothing, with exit code 0, if the directory already contains a store: for startup scripts
    #[arg(long)]
    if_empty: bool,
    /// Restores the keys of --prefix, --namespace or --exact-key into the running cluster; skips keys that are modified concurrently
    #[arg(long, requires = "selection", conflicts_with_all = ["bump_revision", "keep_revisions", "if_empty"])]
    live: bool,
    /// Prefix of the keys to restore; "" means all keys
    #[arg(long, requires = "live")]
    prefix: Option<String>,
    /// The Kubernetes namespace to restore, with its objects; --prefix selects among clusters, or limits the keys
    #[arg(short, long, value_name = "NAME", requires = "live")]
    namespace: Option<String>,
    /// The one key to restore
    #[arg(long, value_name = "KEY", requires = "live", conflicts_with = "prefix")]
    exact_key: Option<String>,
    /// Restores the key's value at this revision, as listed by `history`
    #[arg(long, requires = "exact_key", conflicts_with_all = ["prefix", "namespace"], value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
    /// Shows what would be written, and writes nothing
    #[arg(long, requires = "live")]
    dry_run: bool,
    /// Accepts a file that does not end with its SHA-256, such as a copy of etcd's own (member/snap/db)
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    etcdutl: EtcdutlFlags,
    /// Keeps keys that have a different value in the cluster
    #[arg(long, requires = "live", conflicts_with = "overwrite")]
    only_missing: bool,
    /// Overwrites keys that have a different value in the cluster
    #[arg(long, requires = "live")]
    overwrite: bool,
    /// Also restores values that are encrypted with a key that the cluster may not have
    #[arg(long, requires = "live")]
    force: bool,
    /// Creates new CAs, so that no old certificate or card works. In a new directory, makes a separate copy for a drill
    #[arg(long, conflicts_with = "live")]
    new_ca: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Restore {
    pub(crate) fn data_dir(&self, context: Context) -> Option<&Path> {
        let default = || self.default_dir.get_or_init(|| self.choose_default_dir(context)).as_path();
        (!self.live).then(|| self.data_dir.as_deref().unwrap_or_else(default))
    }

    /// Returns whether the restore names no directory, and is meant for the server of this machine.
    fn is_for_installed_server(&self) -> bool {
        let names_none = self.data_dir.is_none() && self.etcdutl.default_dir() == Path::new("default.etcd");
        names_none && !stands_in_for_etcd() && !self.keep_revisions && rustix::process::getuid().is_root()
    }

    fn default_service(&self, context: Context) -> Result<Option<&'static ServiceSettings>, Failure> {
        if self.is_for_installed_server() { context.service() } else { Ok(None) }
    }

    fn default_etcd(&self, context: Context) -> Option<&'static EtcdInstallation> {
        if self.is_for_installed_server() { target::instead_of_service(context) } else { None }
    }

    /// Returns the directories that a restore in the container image may mean if it names none. A container would serve
    /// no other directory.
    fn defaults_of_image(&self) -> Vec<PathBuf> {
        if self.data_dir.is_some() || stands_in_for_etcd() { Vec::new() } else { image::data_dirs() }
    }

    /// Chooses the directory if the command names none. The service's directory is chosen only if it has no data.
    fn choose_default_dir(&self, context: Context) -> PathBuf {
        if let Some(dir) = self.defaults_of_image().into_iter().next() {
            return dir;
        }

        if let Some(server) = self.default_etcd(context).filter(|server| server.is_bramble) {
            return server.data_dir.clone();
        }

        let here = self.dir_in_working_directory();
        let Ok(Some(service)) = self.default_service(context) else { return here };

        let dir = service.data_dir();
        match DirectoryState::inspect(&RealDisk, dir) {
            Ok(
                DirectoryState::Blank
                | DirectoryState::Restored
                | DirectoryState::Unfinished(Interrupted::Restore),
            ) => dir.to_owned(),
            _ => here,
        }
    }

    /// Returns etcdutl's default directory, unless `bramble` would go on serving a store in its own default directory.
    /// A copy never replaces that store.
    fn dir_in_working_directory(&self) -> PathBuf {
        let served = self.etcdutl.served_dir();
        let has_store = DirectoryState::inspect(&RealDisk, &served).is_ok_and(|state| state.has_store());
        let is_copy = self.keep_revisions || self.new_ca;
        if has_store && !is_copy && !stands_in_for_etcd() && layout::may_be_found(&served) {
            served
        } else {
            self.etcdutl.default_dir()
        }
    }

    /// Checks a directory that the owner has not named. Such an owner means the service's directory, unless that has
    /// data.
    async fn check_default_dir(
        &self,
        data_dir: &Path,
        connection: &Connection,
        context: Context,
    ) -> Result<(), Failure> {
        match &self.defaults_of_image()[..] {
            [first, second, ..] => {
                return Err(Failure::new(format!(
                    "both {} and {} hold data: add --data-dir with the one that the container serves",
                    first.display(),
                    second.display()
                )));
            }
            [dir] if self.keep_revisions && !self.if_empty && has_data(dir) => {
                return Err(Failure::new(
                    "--keep-revisions makes a copy, which must not replace the container's store: add --data-dir with a new \
                     directory",
                ));
            }
            _ => {}
        }

        match self.default_etcd(context) {
            Some(server) if server.is_bramble && self.if_empty => return Ok(()),
            Some(server) => return target::check_unnamed(server, &self.origin.file),
            None => {}
        }

        // Settings that cannot be read must not divert the restore to ./default.etcd.
        let Some(dir) =
            self.default_service(context)?.map(ServiceSettings::data_dir).filter(|dir| *dir != data_dir)
        else {
            return Ok(());
        };

        let flag = shell::command("--data-dir {}", &[&dir]);
        if revision_of_member(dir, connection, context).await.is_some_and(|revision| revision <= 1) {
            return Err(Failure::new(format!(
                "the service was started before the restore, and has created an empty store. To replace that store, run \
                 `sudo systemctl stop bramble`, and repeat this command with {flag}"
            )));
        }
        eprintln!(
            "Note: the service has a store already, so this restore goes to another directory. To replace \
             the service's store, stop the service and add {flag}"
        );
        Ok(())
    }

    pub(crate) async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        // clap accepts --live=false, and does not enforce `requires` if a flag that conflicts with --live is present.
        if (self.namespace.is_some() || self.exact_key.is_some()) && !self.live {
            let text = "--namespace and --exact-key need --live: a data directory is always restored in full";
            return Err(Failure::with_code(USAGE_ERROR, text));
        }
        let Some(data_dir) = self.data_dir(context).map(Path::to_owned) else {
            let mut interruption =
                Interruption::catch("the keys written so far remain; run the command again to finish")?;
            return interruption.run(self.live(connection, context)).await;
        };

        self.check_default_dir(&data_dir, connection, context).await?;
        let raise = if self.keep_revisions { 0 } else { self.bump_revision };
        self.etcdutl.check(raise, &data_dir)?;

        let has_store = DirectoryState::inspect(&RealDisk, &data_dir)?.has_store();
        if self.if_empty && (has_store || stands_in_for_etcd() && member_folder::has_data(&data_dir)) {
            return done(LeftAlone { data_dir });
        }

        if is_same_path(&self.origin.file, &data_dir) && self.origin.is_data_dir() {
            return Err(Failure::new(format!(
                "{} is both the source and the target: name a backup as the source, or a new directory with --data-dir",
                data_dir.display()
            )));
        }

        if stands_in_for_etcd() {
            self.restore_member_folder(&data_dir, Given { raise }, connection, context).await
        } else {
            self.replace_store(&data_dir, Given { raise }, connection, context).await
        }
    }

    async fn replace_store(
        &self,
        data_dir: &Path,
        given: Given,
        connection: &Connection,
        context: Context,
    ) -> CommandResult {
        target::refuse_running(data_dir, context)?;
        let unknown_witness = former_witness::unknown_witness(data_dir);
        let mut former = former_peers(data_dir)?;
        let named = self.etcdutl.cluster().ok().flatten();
        former.add_machines(named.into_iter().flat_map(|cluster| cluster.peer_urls.into_iter().skip(1)));

        let report = self.restore(data_dir, data_dir, given, former, connection, context).await?;
        former_witness::announce_fence(data_dir)
            .or(unknown_witness)
            .iter()
            .for_each(|text| eprintln!("{text}"));
        Ok(report)
    }

    /// Restores into `member/`, as etcdutl does. The old store is replaced at the next start.
    async fn restore_member_folder(
        &self,
        data_dir: &Path,
        given: Given,
        connection: &Connection,
        context: Context,
    ) -> CommandResult {
        let cluster = self.etcdutl.cluster()?;
        let former = former_peers(data_dir)?;
        let member = MemberRestore::begin(data_dir)?;
        let result = self.restore(data_dir, &member.path(), given, former, connection, context).await;
        let result =
            result.and_then(|report| new_store::guard_enclosing(data_dir, &member.path()).map(|()| report));
        match result {
            Ok(_) => member.finish(cluster.as_ref())?,
            Err(_) => member.clear(),
        }
        result
    }

    /// Creates the store in the directory `into`, for a server whose data directory is `data_dir`.
    async fn restore(
        &self,
        data_dir: &Path,
        into: &Path,
        given: Given,
        former: PeerNote,
        connection: &Connection,
        context: Context,
    ) -> CommandResult {
        let mut interruption = Interruption::catch(format!("{} is unchanged", data_dir.display()))?;
        let replaces_store = DirectoryState::inspect(&RealDisk, data_dir)?.has_store();
        let replacement = Replacement::for_restore(into)?;

        let input = account::read_input(&self.origin.file)?;
        // The newest secrets are not needed with `--new-ca`: new CAs withdraw every certificate, and a copy gets no
        // settings.
        let origin = if self.new_ca { self.origin.clone() } else { self.origin.with_newest_secrets() };
        let local = interruption.run(origin.unpacked(&replacement.scratch_dir(), context)).await?;
        if replaces_store {
            control_plane::check_stopped(data_dir, &local, context)?;
        }
        interruption.run(warn_of_mass_deletions(&self.origin, &local)).await?;
        let job = RestoreJob {
            data_dir: data_dir.to_owned(),
            source: self.origin.file.clone(),
            replaces_store,
            wants_new_ca: self.new_ca,
            keeps_revisions: self.keep_revisions,
            consent: self.consent,
            options: Options {
                raise: given.raise,
                skip_hash_check: self.skip_hash_check,
                accepts_loss: self.origin.accept_loss,
            },
            former,
            replacement,
            interruption,
            context,
        };
        job.run(local, input, connection).await
    }

    async fn live(&self, connection: &Connection, context: Context) -> CommandResult {
        live_state::wait_for_shipping(&self.origin, connection, context).await?;
        let local = live_state::read(&self.origin, connection, context).await?;
        let session = Session::open(connection, &connection.endpoints).await?;
        let prefix = self.prefix.clone().unwrap_or_default();

        let wanted = match (&self.namespace, &self.exact_key, self.rev) {
            (Some(name), ..) => Wanted::Namespace { name, prefix: &prefix },
            (None, Some(key), None) => Wanted::Key(key),
            _ => Wanted::AsSaved,
        };
        let first_revision = local.open()?.head().revision;
        let local = live_state::choose(&self.origin, local, wanted, &session, context).await?;
        let image = &open_and_announce(&local)?;
        let path = &local.source;

        let is_newest =
            !self.origin.has_moment() && self.rev.is_none() && image.head().revision == first_revision;
        let earlier_advice = match local.oldest_backup_s {
            Some(oldest_s) if is_newest => Some(self.earlier_advice(oldest_s, connection, context)),
            _ => None,
        };

        let on_conflict = match (self.only_missing, self.overwrite) {
            (true, _) => OnConflict::Keep,
            (_, true) => OnConflict::Overwrite,
            (false, false) => OnConflict::Refuse,
        };
        let live = LiveRestore {
            image,
            path,
            session: &session,
            program: bramblectl_with(connection, context),
            prefix,
            is_forced: self.force,
            on_conflict,
            dry_run: self.dry_run,
            earlier_advice,
        };
        match (&self.namespace, &self.exact_key) {
            (Some(name), _) => live.restore_namespace(name).await,
            (None, Some(key)) => live.restore_key(key, self.rev).await,
            (None, None) => live.restore_prefix().await,
        }
    }

    /// Returns the commands that find the owner's mistake, and that repeat this live restore for a moment before it.
    fn earlier_advice(&self, oldest_backup_s: u64, connection: &Connection, context: Context) -> String {
        let program = bramblectl_with(connection, context);
        let place = self.origin.place_arguments();
        let flag = |template, value: &Option<String>| {
            value.as_ref().map(|value| shell::command(template, &[value])).unwrap_or_default()
        };
        let selection = flag(" --namespace {}", &self.namespace) + &flag(" --prefix={}", &self.prefix);
        let key_as_prefix = flag(" --prefix={}", &self.exact_key);

        let mut flags = flag(" --exact-key={}", &self.exact_key);
        for (is_set, switch) in [
            (self.only_missing, " --only-missing"),
            (self.overwrite, " --overwrite"),
            (self.force, " --force"),
        ] {
            if is_set {
                flags += switch;
            }
        }

        // The moment is a guess, so the command is a dry run. It would fail with a moment before the oldest backup.
        let at_s = seconds(SystemTime::now()).saturating_sub(SUGGESTED_AGE_S).max(oldest_backup_s);
        let source = self.origin.arguments(&format!("--at {}", show(at_s)));
        format!(
            "If the mistake was saved already, it is part of the newest state. To see when it happened:\n  \
             {program} changes {place} --since 1h{selection}{key_as_prefix}\n\
             Then restore a moment before it, such as:\n  \
             {program} snapshot restore {source} --live{selection}{flags} --dry-run"
        )
    }
}

/// Returns the revision of the store in `dir`, whether its member runs or not.
async fn revision_of_member(dir: &Path, given: &Connection, context: Context) -> Option<i64> {
    let stopped = account::act_for_data_dir(dir, None).ok().and_then(|_owner| StoreSummary::read(dir, None));
    if let Some(summary) = stopped {
        return Some(summary.revision);
    }

    let mut connection = given.clone();
    local_member::complete(&mut connection, context).ok()?;
    let session = Session::open(&connection, &connection.endpoints).await.ok()?;
    let status = session.step(session.maintenance().status(session.request(StatusRequest {}))).await.ok()?;
    Some(status.into_inner().header?.revision)
}
