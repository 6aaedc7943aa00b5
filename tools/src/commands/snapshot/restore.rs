//! `snapshot restore`: creates a data directory from an image or an etcd snapshot.
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, UNIX_EPOCH};

use bramble_health::text::count;
use bramble_machine::clock::SET_FROM_S;
use bramble_setup::layout;
use bramble_setup::service::ServiceSettings;
use bramble_store::data_dir::member_restore::MemberRestore;
use bramble_store::data_dir::peers::PeerNote;
use bramble_store::data_dir::replacement::Replacement;
use bramble_store::data_dir::{DirectoryState, Interrupted, member_folder};
use bramble_store::disk::real::RealDisk;
use bramble_store::shell;
use bramble_store::snapshot::etcd::{Given, Imported};
use bramble_store::snapshot::image::open_image;
use bramble_store::snapshot::image::{Restored, build_from_image, open_image_as};
use clap::{ArgGroup, Args};
use serde_json::{Value, json};

use super::OnDisk;
use super::former_members::ClusterFate;
use super::kubernetes::restore_namespace;
use super::live_restore::{LiveRestore, OnConflict};
use super::new_card::{NewCard, former_peers};
use super::restored_trust::RestoredTrust;
use crate::cli::interruption::{Interruption, ReadMonitor, length};
use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;
use crate::client::session::Session;
use crate::commands::command_line::USAGE_ERROR;
use crate::commands::etcdutl_flags::EtcdutlFlags;
use crate::commands::import::{self, RAISE};
use crate::commands::migrate::keep_k3s_token;
use crate::files::{account, former_witness, installation};
use crate::repository::LocalImage;
use crate::repository::{ImageOrigin, InheritedHistory};

/// Arguments of `snapshot restore`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("selection").args(["prefix", "namespace"]).multiple(true))]
pub struct Restore {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The data directory to create; an existing store is moved to DIR.old-1 or DIR/old-1 [default: with sudo on a new
    /// card, the service's; else NAME.etcd with --name, or default.etcd]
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
    /// Restores the keys of --prefix or --namespace into the running cluster; skips keys that are modified concurrently
    #[arg(long, requires = "selection", conflicts_with_all = ["bump_revision", "keep_revisions", "if_empty"])]
    live: bool,
    /// Prefix of the keys to restore; "" means all keys
    #[arg(long, requires = "live")]
    prefix: Option<String>,
    /// The Kubernetes namespace to restore, with its objects; --prefix selects among clusters, or limits the keys
    #[arg(long, value_name = "NAME", requires = "live")]
    namespace: Option<String>,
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
    #[arg(long, requires = "namespace")]
    force: bool,
    /// For a cluster from `bramble init`: creates new CAs, so that no old certificate or card works
    #[arg(long, conflicts_with = "live")]
    new_ca: bool,
}

struct Outcome {
    data_dir: PathBuf,
    restored: Restored,
    trust: RestoredTrust,
    /// Set for a new card.
    fate: Option<ClusterFate>,
    /// Reports the restored settings.
    notes: Vec<String>,
}

impl Restore {
    pub(super) fn data_dir(&self) -> Option<&Path> {
        let default = || self.default_dir.get_or_init(|| self.choose_default_dir()).as_path();
        (!self.live).then(|| self.data_dir.as_deref().unwrap_or_else(default))
    }

    /// Returns the service if a restore that names no directory is meant for it.
    fn default_service(&self) -> Result<Option<&'static ServiceSettings>, Failure> {
        let names_none = self.data_dir.is_none() && self.etcdutl.default_dir() == Path::new("default.etcd");
        let is_plain = names_none && !stands_in_for_etcd() && !self.keep_revisions;
        if is_plain && rustix::process::getuid().is_root() { installation::settings() } else { Ok(None) }
    }

    /// Only a service that has no data is given any without being named.
    fn choose_default_dir(&self) -> PathBuf {
        let as_in_etcd = self.etcdutl.default_dir();
        let Ok(Some(service)) = self.default_service() else { return as_in_etcd };

        let dir = service.data_dir();
        match DirectoryState::inspect(&RealDisk, dir) {
            Ok(
                DirectoryState::Blank
                | DirectoryState::Restored
                | DirectoryState::Unfinished(Interrupted::Restore),
            ) => dir.to_owned(),
            _ => {
                let flag = shell::command("--data-dir {}", &[&dir]);
                eprintln!(
                    "Note: the service has a store already. To replace that one, stop the service and add {flag}"
                );
                as_in_etcd
            }
        }
    }

    pub(super) async fn run(&self, connection: &Connection) -> CommandResult {
        // clap accepts --live=false, and does not enforce `requires` if a flag that conflicts with --live is present.
        if self.namespace.is_some() && !self.live {
            let text = "--namespace needs --live: a data directory is always restored in full".into();
            return Err(Failure { code: USAGE_ERROR, text });
        }
        let Some(data_dir) = self.data_dir().map(Path::to_owned) else {
            let mut interruption =
                Interruption::catch("the keys written so far remain; run the command again to finish")?;
            return interruption.run(self.live(connection)).await;
        };

        // Settings that cannot be read must not divert the restore to ./default.etcd.
        self.default_service()?;
        let raise = if self.keep_revisions { 0 } else { self.bump_revision };
        self.etcdutl.check(raise, &data_dir)?;

        let has_store = DirectoryState::inspect(&RealDisk, &data_dir)?.has_store();
        if self.if_empty && (has_store || stands_in_for_etcd() && member_folder::has_data(&data_dir)) {
            let trust = RestoredTrust::None;
            return done(Outcome {
                data_dir,
                restored: Restored::LeftAlone,
                trust,
                fate: None,
                notes: Vec::new(),
            });
        }

        if stands_in_for_etcd() {
            self.restore_member_folder(&data_dir, Given { raise }, connection).await
        } else {
            self.replace_store(&data_dir, Given { raise }, connection).await
        }
    }

    async fn replace_store(&self, data_dir: &Path, given: Given, connection: &Connection) -> CommandResult {
        let unknown_witness = former_witness::unknown_witness(data_dir);
        let mut former = former_peers(data_dir);
        let named = self.etcdutl.cluster().ok().flatten();
        former.add_machines(named.into_iter().flat_map(|cluster| cluster.peer_urls.into_iter().skip(1)));

        let report = self.restore(data_dir, data_dir, given, former, connection).await?;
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
    ) -> CommandResult {
        let cluster = self.etcdutl.cluster()?;
        let former = former_peers(data_dir);
        let member = MemberRestore::begin(data_dir)?;
        let result = self.restore(data_dir, &member.path(), given, former, connection).await;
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
        mut former: PeerNote,
        connection: &Connection,
    ) -> CommandResult {
        let from = &self.origin.file;
        let mut interruption = Interruption::catch(format!("{} is unchanged", data_dir.display()))?;
        let replacement = Replacement::for_restore(into)?;

        let input = account::read_input(from)?;
        let local = interruption.run(self.origin.unpacked(&replacement.scratch_dir())).await?;
        let credentials = local.credentials.clone();
        let k3s_token = local.settings.as_ref().and_then(|settings| settings.k3s_token.clone());
        let prepare_trust =
            || RestoredTrust::prepare(data_dir, &replacement.store_dir(), credentials, self.new_ca);

        if local.is_of_etcd() {
            let options = import::Options {
                raise: given.increased_by(former.revision).raise,
                skip_hash_check: self.skip_hash_check,
            };
            let imported =
                import::build(local.path(), &replacement, options, connection, &mut interruption).await;
            let imported = imported.map_err(|failure| local.blame(failure))?;
            announce(&local, local.modified_s(), imported.file_revision, imported.keys);
            drop((local, input));
            match prepare_trust()? {
                RestoredTrust::None => {}
                trust => eprint!("{}", trust.text()),
            }
            return done(import::ImportReport::new(data_dir, imported, replacement.commit(Some(&former))?));
        }

        former.revision =
            local.replaced.iter().map(|(_, revision)| *revision).fold(former.revision, i64::max);
        let image = open_and_announce(&local)?;
        let history = InheritedHistory::of(data_dir, &image, &local.replaced);
        let had_tls = self.new_ca || layout::has_tls(&image.ended().label.version);

        let is_own_store = self.new_ca || self.keep_revisions || stands_in_for_etcd();
        let mut new_card = None;
        if !is_own_store && former.others.is_empty() {
            let scratch = replacement.scratch_dir();
            new_card =
                interruption.run(NewCard::survey(&local, &image, data_dir, &scratch, connection)).await?;
        }
        new_card.iter().for_each(|card| card.record_in(&mut former));
        drop(image);

        let work = (format!("restoring {}", from.display()), length(local.path()));
        let store_dir = replacement.store_dir();
        let replaced = former.clone();
        let build = move |reading: &ReadMonitor| {
            let image = open_image_as(local.path(), |file| reading.of(file))?;
            Ok(build_from_image(&image, &local.source, &store_dir, given, &replaced)?)
        };
        let made = interruption.run_reading(work, build).await?;
        drop(input);

        // With --keep-revisions, the result is a copy of the cluster and does not supersede any backups.
        if !self.keep_revisions {
            history.write(&replacement.store_dir());
        }
        let mut trust = prepare_trust()?;
        if had_tls {
            trust = trust.requiring_tls(&replacement.store_dir())?;
        }

        // A service that is being restarted must find its settings together with the store.
        let mut notes =
            new_card.as_ref().map(|card| card.restore_settings(data_dir)).transpose()?.unwrap_or_default();
        let restored = Restored::Made(made, replacement.commit(Some(&former))?);

        if let Some(token) = k3s_token.filter(|_| !data_dir.join(layout::K3S_TOKEN).exists()) {
            keep_k3s_token(data_dir, &token)?;
            notes.push(
                "The backup has k3s's token. After the start, run `sudo bramblectl connect k3s`, and only then install k3s."
                    .to_owned(),
            );
        }
        done(Outcome {
            data_dir: data_dir.to_owned(),
            restored,
            trust,
            fate: new_card.map(|card| card.fate),
            notes,
        })
    }

    async fn live(&self, connection: &Connection) -> CommandResult {
        let local = self.origin.local(&std::env::temp_dir()).await?;
        let image = &open_and_announce(&local)?;
        let path = &local.source;

        let on_conflict = match (self.only_missing, self.overwrite) {
            (true, _) => OnConflict::Keep,
            (_, true) => OnConflict::Overwrite,
            (false, false) => OnConflict::Refuse,
        };
        let session = Session::open(connection, &connection.endpoints).await?;
        let prefix = self.prefix.clone().unwrap_or_default();
        let live = LiveRestore { image, path, prefix, on_conflict, dry_run: self.dry_run };
        match &self.namespace {
            Some(name) => restore_namespace(&live, &session, name, self.force).await,
            None => live.run(&session).await,
        }
    }
}

fn open_and_announce(local: &LocalImage) -> Result<OnDisk, Failure> {
    let image = open_image(local.path()).map_err(|error| local.blame(error.into()))?;
    announce(local, image.ended().label.made_at_s, image.head().revision, image.ended().totals.keys);
    Ok(image)
}

/// Says which backup was chosen.
fn announce(local: &LocalImage, made_at_s: u64, revision: i64, keys: u64) {
    let made_at = UNIX_EPOCH.checked_add(Duration::from_secs(made_at_s)).filter(|_| made_at_s >= SET_FROM_S);
    let date = match made_at.map(|at| (at, at.elapsed())) {
        Some((at, Ok(age))) => format!(
            "{} ({} ago)",
            humantime::format_rfc3339_seconds(at),
            bramble_health::text::duration(age.as_secs())
        ),
        Some((_, Err(_))) => "a date that is ahead of this machine's clock".to_owned(),
        None => "an unknown date".to_owned(),
    };
    eprintln!(
        "Using {}: the backup of {date}, revision {revision}, {}",
        local.source.display(),
        count(keys, "key")
    );
}

impl Outcome {
    /// A board that rejoins gets the CAs of its cluster.
    fn advice_on_tls(&self) -> String {
        let dir = &self.data_dir;
        if matches!(self.fate, Some(ClusterFate::Awaits { .. } | ClusterFate::Unverified { .. })) {
            return String::new();
        }

        let mut text = String::new();
        if !layout::has_settings(dir) && !layout::is_restored_with_tls(dir) {
            let init = shell::command("bramble init --data-dir {}", &[&dir]);
            text = format!("Or start a cluster with TLS: {}{init}\n", layout::sudo(dir));
        }
        text + &self.trust.text()
    }

    fn with_new_card(&self, mut json: Value) -> Value {
        if let Some(fate) = &self.fate {
            json["former_cluster"] = json!(fate);
            json["notes"] = json!(self.notes);
        }
        json
    }
}

impl Report for Outcome {
    fn text(&self) -> String {
        let dir = self.data_dir.display();
        match &self.restored {
            Restored::LeftAlone => format!("{dir}: already contains a store; nothing was restored\n"),
            Restored::Made(made, old) => {
                let mut lines = vec![format!("{dir}: restored")];
                lines.extend(contents_lines(made));
                lines.extend(self.notes.iter().cloned());
                lines.extend(self.fate.iter().filter_map(|fate| fate.outlook(&self.data_dir)));
                lines.extend(import::next_steps(&self.data_dir, old));
                lines.join("\n") + "\n" + &self.advice_on_tls()
            }
        }
    }

    fn json(&self) -> Value {
        match &self.restored {
            Restored::LeftAlone => json!({ "data_dir": self.data_dir, "restored": false }),
            Restored::Made(made, old) => self.with_new_card(json!({
                "data_dir": self.data_dir,
                "restored": true,
                "ca": self.trust,
                "old": old.last(),
                "file_revision": made.file_revision,
                "revision": made.revision,
                "compacted": made.compacted,
                "keys": made.keys,
                "versions": made.versions,
                "leases": made.leases,
                "users": made.users,
                "roles": made.roles,
                "auth_enabled": made.auth_enabled,
            })),
        }
    }
}

fn contents_lines(made: &Imported) -> Vec<String> {
    let Imported { file_revision, revision, .. } = made;
    let mut lines = vec![import::contents_line(made)];
    lines.push(if revision == file_revision {
        format!("  revision {revision}, history kept")
    } else {
        format!("  revision {file_revision}, bumped to {revision}; earlier history is compacted")
    });

    if made.auth_enabled {
        lines.push("  authentication is enabled, with the users and passwords from the image".into());
    }
    lines
}
