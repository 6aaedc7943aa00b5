//! Monitors cluster health and reports it on the status page, in the log and as metrics.
//!
//! ```text
//! every 10 s ─► counters, members, alarms ─► the last hour, and events      in memory only
//!            └► facts ─► findings ─► log, metrics
//! a request  ─► facts ─► findings ─► JSON                                   at most one in two seconds
//! ```
mod board;
mod changes;
mod findings;
mod outages;
mod report;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble_core::members::Members;
use bramble_health::{AlarmFacts, Assessment};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use crate::client::Services;
use crate::client::health::{Names, Sensors, alarms};
use crate::cluster::state::rows;
use crate::error::NotNow;
use crate::metrics::SAMPLE_EVERY;
use crate::upkeep::device_probe::DeviceSettings;
use crate::wear::Prefixes;
pub(crate) use changes::Earlier;
use findings::FindingsLog;
use outages::Outages;

/// How long a report is cached.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// The per-prefix write counts are saved at every 60th sample. Six copies are kept, which covers the last hour.
const PREFIXES_STEP: usize = 60;
const PREFIXES_MAX: usize = 6;

/// The health monitor of one member.
pub(crate) struct Overview {
    services: Arc<Services>,
    begun: Instant,
    /// How the previous run ended.
    earlier: Earlier,
    sensors: Mutex<Sensors>,
    /// The findings of the latest sample.
    assessment: Mutex<Option<Assessment>>,
    /// Earlier per-prefix write counts, oldest first, each with the time at which it was saved.
    prefixes: Mutex<VecDeque<(Instant, Prefixes)>>,
    /// The latest sample.
    sampled: Mutex<Option<Sampled>>,
    outages: Mutex<Outages>,
    /// The latest answer.
    latest: tokio::sync::Mutex<Option<(Instant, Bytes)>>,
}

/// The results of one sample, kept for comparison with the next sample.
struct Sampled {
    members: Members,
    names: Names,
    alarms: Vec<AlarmFacts>,
    /// Whether a leader has been seen since startup. Until then, the applied membership may be stale.
    has_had_leader: bool,
}

impl Overview {
    /// Creates the monitor and records this member's startup. `earlier` describes how the previous run ended.
    pub(crate) fn new(
        services: Arc<Services>,
        earlier: Earlier,
        settings: Option<DeviceSettings>,
    ) -> Arc<Overview> {
        let booted_s = rustix::system::sysinfo().uptime;
        let start =
            changes::of_start(&services.config.name, earlier, u64::try_from(booted_s).unwrap_or_default());
        services.replica.metrics.recent.note(&start);

        let overview = Arc::new(Overview {
            services,
            begun: Instant::now(),
            earlier,
            sensors: Mutex::new(Sensors::new(settings)),
            assessment: Mutex::default(),
            prefixes: Mutex::default(),
            sampled: Mutex::default(),
            outages: Mutex::default(),
            latest: tokio::sync::Mutex::default(),
        });

        let weak = Arc::downgrade(&overview);
        overview.services.replica.metrics.add_source(move |scrape| {
            let Some(overview) = weak.upgrade() else { return };
            findings::export_observations(&overview.services.cluster, scrape);
            if let Some(assessment) = overview.assessment.lock().clone() {
                findings::export_metrics(&assessment, scrape);
            }
        });
        overview
    }

    /// Returns the content of the status page as JSON.
    ///
    /// # Errors
    /// The member stops.
    pub(crate) async fn json(self: &Arc<Overview>) -> Result<Bytes, NotNow> {
        // Concurrent requests wait for this report instead of building their own.
        let mut latest = self.latest.lock().await;
        if let Some((at, json)) = &*latest
            && at.elapsed() < FRESH_FOR
        {
            return Ok(json.clone());
        }

        let replica = &self.services.replica;
        let this = self.clone();
        let facts = self.services.facts().await?;
        let made = replica.reads.run(replica.deadline(), move || report::make(&this, &facts)).await?;
        let json = Bytes::from(made?.to_string());
        *latest = Some((Instant::now(), json.clone()));
        Ok(json)
    }

    /// Returns how long a member may be unresponsive before it is considered missing.
    fn patience(&self) -> Duration {
        2 * self.services.replica.timing.election
    }

    /// Takes sample number `count`, and records the changes since the previous sample.
    fn sample(&self, count: usize) {
        let Services { replica, config, wear, .. } = &*self.services;
        replica.metrics.sample(self.begun.elapsed());
        self.sensors.lock().mark(&self.services);
        if count.is_multiple_of(PREFIXES_STEP) {
            let mut prefixes = self.prefixes.lock();
            prefixes.push_back((Instant::now(), wear.prefixes()));
            if prefixes.len() > PREFIXES_MAX {
                prefixes.pop_front();
            }
        }

        let Ok(view) = replica.view() else { return };
        let members = rows::committed(&view).unwrap_or_default();
        let names = Names::of(&members, (replica.ids.member, &config.name));
        self.note_outages(&members, &names);

        let mut sampled = self.sampled.lock();
        // Just after startup, the previous leader may still be reported briefly.
        let has_leader = count > 0 && replica.raft.status().leader.is_some();
        let has_had_leader = has_leader || sampled.as_ref().is_some_and(|before| before.has_had_leader);
        let now = Sampled { members, names, alarms: alarms(&view), has_had_leader };

        match sampled.as_ref() {
            Some(before) if !before.members.peers.is_empty() => self.note_changes(before, &now),
            // Alarms that a new member received from its peers may be old; only its own alarms are new events.
            _ if self.earlier == Earlier::None => self.note_own_alarms(&now),
            // Just after startup, this member may not have applied a membership yet.
            _ => {}
        }
        *sampled = Some(now);
    }

    fn note_changes(&self, before: &Sampled, now: &Sampled) {
        let own = self.services.replica.ids.member;
        let mut texts = changes::of_alarms(&before.alarms, &now.alarms, &now.names);
        // Membership changes that are replayed at startup are not new events.
        if before.has_had_leader {
            texts.extend(changes::of_members(&before.members, &now.members, &now.names, own));
            texts.extend(changes::removed(&before.members, &now.members, &before.names));
        }
        let recent = &self.services.replica.metrics.recent;
        texts.iter().for_each(|text| recent.note(text));
    }

    fn note_own_alarms(&self, now: &Sampled) {
        let replica = &self.services.replica;
        let own: Vec<_> =
            now.alarms.iter().copied().filter(|alarm| alarm.member == replica.ids.member).collect();
        changes::of_alarms(&[], &own, &now.names).iter().for_each(|text| replica.metrics.recent.note(text));
    }

    /// A member that was added and has never started has no outage.
    fn note_outages(&self, members: &Members, names: &Names) {
        let Services { replica, cluster, .. } = &*self.services;
        let mut links = cluster.contacts.book().links(tokio::time::Instant::now());
        links.retain(|link| members.peers.get(&link.to).is_some_and(|peer| peer.instance != 0));

        let events = self.outages.lock().update(&links, self.patience(), |id| names.get(id));
        events.iter().for_each(|event| replica.metrics.recent.note_late(event.ago, &event.text));
    }
}

/// Takes samples for as long as the member runs.
pub(crate) async fn run(overview: Arc<Overview>) {
    tokio::select! {
        () = follow_elections(&overview.services) => {}
        () = measure_on_request(&overview) => {}
        () = take_samples(&overview) => {}
        () = board::watch(&overview.services.cluster, overview.earlier) => {}
    }
}

async fn follow_elections(Services { replica, cluster, .. }: &Services) {
    let mut standing = Some(replica.raft.status());
    while let Some(now) = standing {
        cluster.health.lock().note_standing(now);
        standing = replica.raft.standing_change(now).await;
    }
}

async fn measure_on_request(overview: &Arc<Overview>) {
    let Services { replica, cluster, .. } = &*overview.services;
    loop {
        cluster.measuring.wanted.notified().await;
        let this = overview.clone();
        let measure = move || this.sensors.lock().measure(&this.services);
        if let Ok(resources) = replica.reads.run(replica.deadline(), measure).await {
            cluster.health.lock().resources = resources;
            cluster.measuring.done.notify_waiters();
        }
    }
}

/// Keeps peers from reporting a failure that has ended. Never returns.
async fn repeat_failed_read(services: &Services) {
    while services.cluster.health.lock().read_error.is_some() {
        tokio::time::sleep(services.replica.timing.heartbeat).await;
        services.probe_read().await;
    }
    std::future::pending().await
}

async fn take_samples(overview: &Arc<Overview>) {
    let replica = &overview.services.replica;
    let mut log = FindingsLog::default();
    let mut count = 0;
    let mut due = interval(SAMPLE_EVERY);
    due.set_missed_tick_behavior(MissedTickBehavior::Skip);

    loop {
        tokio::select! {
            biased;
            _ = due.tick() => {}
            () = repeat_failed_read(&overview.services) => {}
        }

        let this = overview.clone();
        // If no thread is free, the member is busy with reads. The next sample then also covers this interval.
        if replica.reads.run(replica.deadline(), move || this.sample(count)).await.is_ok() {
            count += 1;
        }

        if overview.services.has_slow_reads() {
            overview.services.probe_read().await;
        }
        let Ok(facts) = overview.services.facts().await else { return };
        if let Some(backups) = overview.services.remote_backups() {
            backups.retry_if_overtaken(&facts);
        }

        let assessment = facts.assess();
        log.log(&facts, &assessment);
        log.note_quorum(&facts, &assessment, &replica.metrics);
        *overview.assessment.lock() = Some(assessment);
    }
}
