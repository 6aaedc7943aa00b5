//! Opens the data directory, the engine and the log.
use super::admission::Admitted;
use super::context::{StartContext, Storage};
use super::described_store::StoreStamp;
use super::devices::{device, devices, log_place};
use super::start_error::StartError;
use super::{ballast, space};
use crate::backups::{Backups, FolderError, check_unless_hung};
use crate::cluster::bootstrap::force_new;
use crate::cluster::bootstrap::starting_member::continue_after;
use crate::cluster::identity::boot::{self, SinceLastStart};
use crate::cluster::identity::former_peers;
use crate::cluster::origin::restored;
use crate::cluster::state::shared_settings::SharedSettings;
use crate::config::Settings;
use crate::limits::budget;
use crate::limits::memory::{Memory, engine_profile};
use crate::metrics::{ApplyMeter, Device, MeteredDisk, Metrics};
use crate::peer::proto as pb;
use crate::threads::run_blocking;
use crate::upkeep::device_probe::{self, FoundDevice};
use crate::{overview, replica};
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::{FORMER, PEERS, PeerNote};
use bramble_core::data_dir::start::Starts;
use bramble_core::data_dir::{DataDir, DataDirError, DirectoryState, Ids, etcd_guard, note};
use bramble_core::disk::Disk;
use bramble_core::engine::home::EngineHome;
use bramble_core::engine::rocks::RocksOptions;
use bramble_core::{members, store};
use bramble_machine::media::Media;
use bramble_setup::startup::evidence::{last_write, start_facts};
use bramble_setup::startup::{Situation, clear_records, consent};
use bramble_setup::store_terms::StoreTerms;
use bramble_setup::{layout, printed};
use std::sync::Arc;

/// The opened data directory, with the detected device properties and the memory limits.
pub(super) struct OpenedDirectory {
    pub(super) dir: DataDir,
    pub(super) starts: Starts,
    pub(super) situation: Situation,
    pub(super) media: FoundDevice,
    pub(super) device: Option<Device>,
    pub(super) memory: Memory,
    pub(super) backups: Option<Arc<Backups>>,
    pub(super) shared_settings: Arc<SharedSettings>,
    /// How an earlier run of this member ended.
    pub(super) earlier: overview::Earlier,
    /// How the directory changed since the last startup. `None` = the data is in memory, or peers cannot connect.
    pub(super) since: Option<SinceLastStart>,
}

/// Reads the description of this machine's restored data, for comparison with the other initial members.
pub(super) async fn read_restored(context: &StartContext) -> Result<pb::Restored, StartError> {
    let config = &context.settings;
    let dir = DataDir::open(context.disk_in(context.hold()?), &config.data_dir, Ids::UNCLAIMED)?;
    let memory = Memory::within(config.profile, config.memory_max_bytes);
    let home = engine_home(context, &dir, &memory, config.media.unwrap_or_default());
    let read = run_blocking(&*context.threads, move || {
        let _locked = dir;
        restored::summary(home.open()?)
    });
    Ok(read.await.ok_or_else(panicked)??)
}

pub(super) fn panicked() -> StartError {
    StartError::Thread(std::io::Error::other("the thread that opens the data directory panicked"))
}

/// Opens the data directory outside the async threads, because opening blocks.
pub(super) async fn open_store(
    context: StartContext,
    admitted: Admitted,
    metrics: Arc<Metrics>,
    apply_meter: ApplyMeter,
) -> Result<(OpenedDirectory, replica::OpenedStore, StartContext), StartError> {
    let threads = context.threads.clone();
    let opening = run_blocking(&*threads, move || match open(&context, &admitted, &metrics, apply_meter) {
        Ok((opened, data)) => Ok((opened, data, context)),
        Err(error) => {
            if let (StartError::Fatal(fatal), Storage::Directory) = (&error, &context.storage)
                && fatal.is_damage()
            {
                // For the doctor. The next start finds this damage again anyway.
                let _ = note::record_fatal(&*context.disk(), &context.settings.data_dir, fatal);
            }
            Err(error.advised(&context.settings))
        }
    });
    opening.await.ok_or_else(panicked)?
}

/// A missing backup disk must not stop a member that has its data. The status reports it.
pub(super) fn check_backup_dir(config: &Settings, has_run: bool) -> Result<(), StartError> {
    let Some(backup) = config.backup.as_ref().filter(|_| !has_run) else { return Ok(()) };
    match check_unless_hung(&backup.dir) {
        // That is no mistake in the settings, and a restored store has its data too.
        Err(FolderError::Hung { .. }) => Ok(()),
        checked => Ok(checked?),
    }
}

fn open(
    context: &StartContext,
    admission: &Admitted,
    metrics: &Metrics,
    apply_meter: ApplyMeter,
) -> Result<(OpenedDirectory, replica::OpenedStore), StartError> {
    let Admitted { placement, situation: admitted, .. } = admission;
    let config = &context.settings;
    check_backup_dir(config, admitted.state.has_run())?;

    let disk: Arc<dyn Disk> = Arc::new(MeteredDisk { disk: context.disk(), meter: metrics.disk.clone() });
    let has_starts = matches!(context.storage, Storage::Directory) && context.has_peers();
    // `boot::since_last_start` must run before anything is written to the directory.
    let since = has_starts.then(|| boot::since_last_start(&context.dir()));

    let is_given = matches!(context.storage, Storage::Custom { .. });
    if !is_given {
        context.disk_budget.place_in(context.dir());
        ballast::drop_if_needed(&context.dir());
    }

    let dir = open_directory(context, admission, disk.clone())?;
    if has_starts && !admitted.cluster.others.is_empty() && last_write::recorded(&*disk, dir.path()).is_none()
    {
        last_write::record(&*disk, dir.path(), last_write::read(&*disk, dir.path()));
    }

    let starts = if context.has_peers() {
        Starts::next(&*disk, &config.data_dir, context.entropy.next_u64())?
    } else {
        Starts::default()
    };
    if since == Some(SinceLastStart::Unchanged) {
        // The START file was changed only by this startup. Record that now, so that the next startup can also skip
        // waiting for other members if this startup is interrupted.
        boot::record(dir.held());
    }

    let media =
        device_probe::find(config, context.kernel.clone(), &*context.disk(), &*context.clock, is_given);
    let memory = Memory::within(config.profile, config.memory_max_bytes);

    // The log's location is checked before the engine is created, so that no engine is created in a directory that does
    // not match the partition.
    let log_place = log_place(context, disk.clone(), &dir, media.choice.kind)?;
    if !is_given {
        space::report(config, &*context.disk(), &log_place, context.disk_budget.limits());
        ballast::refill(dir.held(), context.disk_budget.limits().floor_bytes);
    }

    let home = engine_home(context, &dir, &memory, media.choice.kind);
    let (mut writer, reader) = store::open(home.open()?)?;
    // Limit the responses for a batch of commands: they are built before the budget can account for their memory.
    writer.keep_answers(memory.clients[budget::Kind::AnswerBytes as usize].all / 4);
    writer.keep_changes(memory.feed_bytes);

    let (mut log, mut recovered) = log_place.open(&dir, writer.applied())?;
    let disk_budget = context.disk_budget.clone();
    log.set_spare_reserve(move || disk_budget.limits().optional_bytes);
    dir.record_log(&*disk)?;
    if recovered.torn_frames > 0 {
        tracing::warn!(frames = recovered.torn_frames, "truncated a torn write at the end of the Raft log");
    }
    let earlier = match (dir.fresh(), log.is_sealed()) {
        (true, _) => overview::Earlier::None,
        (false, true) => overview::Earlier::Quiet,
        (false, false) => overview::Earlier::Sudden,
    };

    if config.cluster.forced {
        if let Some(etcd) = &placement.etcd
            && writer.membership().is_none()
        {
            continue_after(etcd.last, dir.ids().member, &mut writer, &mut log, &mut recovered)?;
        }

        let left = force_new::force_new_cluster(
            config,
            dir.ids(),
            &starts,
            context.entropy.next_u64(),
            &mut writer,
            &mut log,
            &mut recovered,
        )?;

        PeerNote::after_replacement(&*context.disk(), dir.path(), left)?.write(
            &*context.disk(),
            dir.path(),
            FORMER,
        )?;
    }

    let known = writer.membership().and_then(|row| members::decode(&row).ok()).unwrap_or_default();
    if config.cluster.forced && !known.peers.is_empty() {
        let clients = PeerNote::recorded_access(&*context.disk(), dir.path());
        let alone = PeerNote { clients, ..PeerNote::of(&known, None, dir.ids().member) };
        alone.write(&*context.disk(), dir.path(), PEERS)?;
    }
    let situation = record_admission(&*context.disk(), admitted)?;

    let device = device(context);
    let devices = devices(device.as_ref(), config);
    metrics.add_source(move |scrape| Device::export_metrics(&devices, scrape));
    if let Some(settings) = media.settings(&config.data_dir) {
        metrics.add_source(move |scrape| settings.export_metrics(scrape));
    }

    let backups = open_backups(context, dir.ids(), known.incarnation().id)?;
    let shared_settings = open_shared_settings(context);

    let data = replica::OpenedStore { writer, home, reader, log, recovered, apply_meter };
    Ok((
        OpenedDirectory {
            dir,
            starts,
            situation,
            media,
            device,
            memory,
            backups,
            shared_settings,
            earlier,
            since,
        },
        data,
    ))
}

/// Records what later starts must know about this one. Returns the situation of the opened store.
fn record_admission(disk: &dyn Disk, admitted: &Situation) -> Result<Situation, DataDirError> {
    let dir = &admitted.dir;
    consent::use_up(disk, dir)?;
    if admitted.yielded.is_some() || admitted.may_set_aside {
        clear_records(disk, dir)?;
    }

    let lacks_origin = admitted.made_at.is_none() && !admitted.incarnation.is_original();
    if admitted.state.has_run() && !admitted.own_urls.is_empty() && (lacks_origin || admitted.forces()) {
        // A member must be able to start on a full disk.
        match note::write(disk, dir, note::ORIGIN, &origin_text(admitted)) {
            Err(DataDirError::Full { .. }) => {}
            written => written?,
        }
    }

    if admitted.has_spent_flag() {
        tracing::warn!(
            "--force-new-cluster has acted at an earlier start, and is ignored. To leave the cluster again, stop \
             this member, and run `{} --single`",
            printed::command("recover", dir)
        );
    }
    if admitted.is_forced && !Marker::Forced.exists(disk, dir) {
        note::write(disk, dir, note::FORCED, "")?;
    } else if !admitted.is_forced && admitted.was_forced {
        note::remove(disk, dir, note::FORCED)?;
    }

    let mut situation = Situation::of_directory(disk, dir)?;
    start_facts::add_admission(&mut situation, admitted);
    Ok(situation)
}

/// Locks the data directory, and creates it at the first start.
fn open_directory(
    context: &StartContext,
    admission: &Admitted,
    disk: Arc<dyn Disk>,
) -> Result<DataDir, DataDirError> {
    let Admitted { placement, situation, store } = admission;
    let config = &context.settings;
    // 0 means that the instance id is unknown.
    let instance = context.entropy.next_u64().max(1);
    let new_ids = Ids { cluster: placement.cluster, member: placement.member, instance };

    let prepare = || {
        // A restore may have ended since the admission. Now that the directory is locked, no other can.
        if StoreStamp::of(&config.data_dir) != *store || config.are_outdated() {
            return Err(DataDirError::Replaced { path: config.data_dir.clone() });
        }

        // The settings of an earlier cluster must not replace those of the one that this machine joins.
        if placement.is_joined {
            note::remove(&*disk, &config.data_dir.join(layout::FIXTURES), layout::SHARED_SETTINGS_NAME)?;
        }

        let mut notes = placement.notes(config, &*disk)?;
        notes.extend(super::blank_card::marker(config, &*disk));
        notes.extend(former_peers::youth_marker(config, &*disk, context.calendar.now_s()));
        if situation.state == DirectoryState::Restored && !situation.own_urls.is_empty() {
            notes.push((note::ORIGIN, origin_text(situation)));
        }
        notes.push((PEERS, founding_record(config, situation).text()));
        Ok(notes)
    };
    let dir = DataDir::open_with_notes(disk.clone(), &config.data_dir, new_ids, prepare)?;
    if matches!(context.storage, Storage::Directory) {
        guard_against_etcd(&dir, config)?;
    }
    if dir.fresh() {
        let path = config.data_dir.display();
        tracing::info!(%path, "no existing data; creating a new store in this directory");
    }
    Ok(dir)
}

/// Returns all that is known of a store's identity when it gets its IDs.
fn founding_record(config: &Settings, admitted: &Situation) -> PeerNote {
    let mut record = PeerNote {
        is_founding: true,
        clients: config.client_access().unwrap_or_else(|| StoreTerms::of(&config.data_dir).clients),
        own_urls: admitted.own_urls.clone(),
        ..PeerNote::default()
    };
    if admitted.state.has_store() {
        record.incarnation = admitted.incarnation;
    }
    if !config.cluster.joining {
        record.others.clone_from(&admitted.cluster.others);
        record.voters = record.others.len() + 1;
    }
    record
}

fn origin_text(admitted: &Situation) -> String {
    admitted.own_urls.iter().map(|url| format!("{url}\n")).collect()
}

fn guard_against_etcd(dir: &DataDir, config: &Settings) -> Result<(), DataDirError> {
    if etcd_guard::is_member_mounted(dir.path()) {
        tracing::error!("{}", etcd_guard::PlaceholderError::MountPoint(dir.path().to_owned()));
    }

    match dir.guard_against_etcd(config.called_etcd()) {
        Ok(Some(kept)) => tracing::warn!(
            kept = %kept.display(),
            "moved etcd's files. member/ holds no data from now on: change jobs that copy it to `etcdctl snapshot save`"
        ),
        Ok(None) => {}
        // A member must be able to start on a full disk, where it accepts no writes.
        Err(error @ DataDirError::Full { .. }) => {
            tracing::warn!(%error, "cannot keep etcd from starting on this directory")
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

fn engine_home(context: &StartContext, dir: &DataDir, memory: &Memory, media: Media) -> EngineHome {
    match &context.storage {
        Storage::Custom { engine, .. } => EngineHome::mem(engine.clone()),
        Storage::Directory => {
            let settings = media.settings();
            let options = RocksOptions {
                profile: engine_profile(context.settings.profile),
                memory: Some(memory.engine),
                rate_bytes_max: None,
                step_bytes: Some(settings.step_bytes),
            };
            EngineHome::rocks_in(dir.held().clone(), &dir.engine_path(), options)
        }
    }
}

/// Opens the directory for scheduled backups, if one is configured.
fn open_backups(
    context: &StartContext,
    ids: Ids,
    incarnation: u64,
) -> Result<Option<Arc<Backups>>, StartError> {
    let Some(settings) = context.settings.backup.clone() else { return Ok(None) };
    let data_dir = &context.dir();
    let calendar = context.calendar.clone();

    let opened = Backups::open(
        settings,
        ids,
        incarnation,
        data_dir,
        context.disk_budget.clone(),
        calendar,
        &*context.threads,
    );
    Ok(Some(Arc::new(opened.map_err(StartError::Thread)?)))
}

fn open_shared_settings(context: &StartContext) -> Arc<SharedSettings> {
    let dir = match context.storage {
        Storage::Directory => Some(context.dir().resolve(&context.settings.data_dir)),
        Storage::Custom { .. } => None,
    };
    Arc::new(SharedSettings::open(Arc::new(context.settings.clone()), dir, context.threads.clone()))
}
