//! Measures a member's device, machine, certificates and backups.
use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirEntry};
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_health::{BackupFacts, DeviceFacts, DeviceSetting, Resources, Usage};
use bramble_machine::throttling::{Reading, Throttling};

use super::api_servers::ApiServerActivity;
use crate::client::Services;
use crate::cluster::Cluster;
use crate::metrics::{Latency, open_descriptors, resident_bytes};
use crate::tls::validities;
use crate::upkeep::device_probe::DeviceSettings;
use crate::upkeep::disk_usage::bytes_below;
use crate::wear::{OTHER_KEYS, Prefixes};
use bramble_machine::media::MediaSource;
use bramble_setup::startup::new_card::card_plan::CardPlan;

/// A mean over fewer flushes is not meaningful.
const RECENT_FLUSHES_MIN: u64 = 3;
/// The number of counter samples to keep as baselines for computing rates.
const MARKS: usize = 2;

/// Baselines for the measurements.
pub(crate) struct Sensors {
    /// `None` if the embedder provides the disk.
    settings: Option<DeviceSettings>,
    throttling: OnceCell<Throttling>,
    /// Oldest first.
    marks: VecDeque<SensorMark>,
    api_servers: ApiServerActivity,
}

/// The counters at one moment.
struct SensorMark {
    throttling: Reading,
    flushes: Latency,
    log_bytes: u64,
    prefixes: Prefixes,
}

impl Sensors {
    pub(crate) fn new(settings: Option<DeviceSettings>) -> Sensors {
        Sensors {
            settings,
            throttling: OnceCell::new(),
            marks: VecDeque::new(),
            api_servers: ApiServerActivity::default(),
        }
    }

    fn throttling(&self) -> &Throttling {
        self.throttling.get_or_init(Throttling::find_files)
    }

    /// Samples the counters. Call this at regular intervals rather than for each request, so that frequent requests do
    /// not shorten the window over which rates are measured.
    pub(crate) fn mark(&mut self, services: &Services) {
        self.api_servers.sample(&services.replica);

        let mark = SensorMark {
            throttling: self.throttling().look(),
            flushes: services.replica.metrics.log.latency(),
            log_bytes: services.replica.metrics.log.flushed_bytes(),
            prefixes: services.wear.prefixes(),
        };
        self.marks.push_back(mark);
        if self.marks.len() > MARKS {
            self.marks.pop_front();
        }
    }

    /// Collects all measurements. This reads files, so it may block.
    pub(crate) fn measure(&self, services: &Services) -> Resources {
        let Services { replica, config, environment, .. } = services;
        let sensors = self.throttling();
        let throttled =
            self.marks.front().map(|mark| mark.throttling.held_back(&sensors.look())).unwrap_or_default();
        let (used, limit) = open_descriptors();
        self.observe(services);

        Resources {
            device: self.device(services),
            data: Usage {
                used: replica.db_bytes(),
                limit: u64::try_from(services.quota_bytes()).unwrap_or_default(),
            },
            free_bytes: environment.disk.free_bytes(&config.data_dir).ok(),
            // Without --memory-max, the process may be a program that embeds the member and needs memory of its own.
            memory: Usage {
                used: resident_bytes().unwrap_or_default(),
                limit: config.memory_max_bytes.unwrap_or_default(),
            },
            descriptors: Usage { used: used.unwrap_or_default(), limit: limit.unwrap_or_default() },
            throttled: throttled.into_iter().map(str::to_owned).collect(),
            celsius: sensors.vitals().celsius,
            certificates: validities(config),
            backups: Some(backups(services)),
        }
    }

    /// Measures what [`Resources`] has no field for.
    fn observe(&self, services: &Services) {
        let health = &services.cluster.health;
        health.lock().observations.client_failures = services.budget.refusals.failures.sustained();
        health.lock().observations.log_bytes_per_s = self.log_bytes_per_s(services);
        health.lock().observations.quickest_flush_s = self.quickest_flush_s(services);

        let kubernetes_idle_s = self.api_servers.idle_s(&services.replica);
        health.lock().observations.kubernetes_idle_s = kubernetes_idle_s;

        let names = services.key_names();
        let busiest = self
            .marks
            .front()
            .and_then(|mark| services.wear.prefixes().top_since(&mark.prefixes, 1, names).pop());
        health.lock().busiest_prefix =
            busiest.map(|(prefix, _)| prefix).filter(|prefix| prefix != OTHER_KEYS);

        let folder = services.folder_backups().into_iter().map(|backups| backups.details());
        let url = services.remote_backups().into_iter().map(|backups| {
            let (place, mut details) =
                backups.details(services.replica.ids.cluster, services.cluster.pki.is_some());
            details.is_check_partial =
                services.backup_checks().is_some_and(|checks| checks.only_compared_checksums("url"));
            (place, details)
        });
        health.lock().observations.backups = folder.chain(url).collect();
        if self.settings.is_none() {
            return;
        }

        let dir = &services.config.data_dir;
        let free_inodes =
            rustix::fs::statvfs(dir).ok().filter(|stat| stat.f_files > 0).map(|stat| stat.f_favail);
        let lacks_space =
            services.replica.raft.is_withdrawn() || health.lock().snapshot_needs_bytes().is_some();
        let replaced_stores = if lacks_space { replaced_stores(dir) } else { BTreeMap::new() };
        let rollback = crate::backups::rollback::unaccepted(&services.cluster);
        let copy_of = copy_of(&services.cluster);
        let needs_backups = Marker::NeedsBackups.exists(&*services.cluster.environment.disk, dir);

        let seen = &mut health.lock().observations;
        seen.rollback = rollback;
        seen.copy_of = copy_of;
        seen.needs_backups = needs_backups;
        seen.is_in_image = bramble_setup::host::container::volume().is_some();
        seen.is_in_pod = bramble_setup::host::container::is_pod();
        seen.free_inodes = free_inodes;
        seen.replaced_stores = replaced_stores;
    }

    fn log_bytes_per_s(&self, services: &Services) -> Option<u64> {
        let mark = self.marks.front()?;
        let log = &services.replica.metrics.log;
        let seconds = log.latency().sum_seconds - mark.flushes.sum_seconds;
        (seconds > 0.0).then(|| ((log.flushed_bytes() - mark.log_bytes) as f64 / seconds) as u64)
    }

    fn quickest_flush_s(&self, services: &Services) -> Option<f64> {
        services.replica.metrics.log.latency().since(&self.marks.front()?.flushes).within(0.0)
    }

    fn device(&self, services: &Services) -> DeviceFacts {
        let metrics = &services.replica.metrics;
        let media = services.media;
        let (flushes, flush_p99) = metrics.history.flushes();
        let all = metrics.log.latency();
        let mean_s = |SensorMark { flushes: before, .. }: &SensorMark| {
            let count = all.count.saturating_sub(before.count);
            (count >= RECENT_FLUSHES_MIN).then(|| (all.sum_seconds - before.sum_seconds) / count as f64)
        };

        let settings = self.settings.iter().flat_map(DeviceSettings::checks);
        DeviceFacts {
            media: if media.source == MediaSource::Default {
                String::new()
            } else {
                media.kind.word().to_owned()
            },
            flushes,
            flush_p99_s: flush_p99.as_secs_f64(),
            flush_recent_s: self.marks.iter().filter_map(mean_s).reduce(f64::max),
            settings: settings
                .map(|(check, problem)| DeviceSetting { name: check.word().to_owned(), problem })
                .collect(),
            ..services.wear().device_facts()
        }
    }
}

/// Describes the backup that the store is a copy of. The operator may run `keep` at any time.
fn copy_of(cluster: &Cluster) -> Option<String> {
    let at_start = cluster.situation.copy_of()?;
    match CardPlan::read(&*cluster.environment.disk, &cluster.config.data_dir) {
        Ok(plan) => plan?.copy_of().map(str::to_owned),
        Err(_) => Some(at_start.to_owned()),
    }
}

fn replaced_stores(data_dir: &Path) -> BTreeMap<String, u64> {
    let measure = |entry: DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let is_replaced =
            ["aside-", "old-", "damaged-", "etcd-"].iter().any(|prefix| name.starts_with(prefix));
        is_replaced.then(|| (name, bytes_below(&entry.path())))
    };
    fs::read_dir(data_dir).into_iter().flatten().flatten().filter_map(measure).collect()
}

fn backups(services: &Services) -> BackupFacts {
    let with_check = |place, target| match services.backup_checks() {
        Some(checks) => checks.added_to(place, target),
        None => target,
    };
    BackupFacts {
        folder: services.folder_backups().map(|backups| with_check("folder", backups.facts())),
        url: services.remote_backups().map(|backups| with_check("url", backups.facts())),
        is_beside_data: services.folder_backups().is_some_and(|backups| backups.is_beside_data()),
    }
}
