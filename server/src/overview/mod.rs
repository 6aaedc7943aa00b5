//! What the status page shows: how the cluster fares, what is wrong, and what has happened.
//!
//! ```text
//! every 10 s ─► counters, members, alarms ─► the last hour, and events      in memory only
//! a request  ─► the other members are asked ─► facts ─► problems ─► JSON    at most one in two seconds
//! ```
mod changes;
mod facts;
mod problems;
mod report;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bramble_store::members::Members;
use bytes::Bytes;
use tokio::time::timeout_at;

use crate::client::Services;
use crate::cluster::{health, members};
use crate::error::NotNow;
use crate::media::MediaSource;
use crate::metrics::SAMPLE_EVERY;
use crate::peer::words as pb;
use crate::raft::Standing;
use crate::replica::View;
use crate::threads::locked;
use crate::version;
use crate::wear::Prefixes;
pub(crate) use changes::Earlier;
use facts::{Names, RaisedAlarm};

/// All requests in this time get the same answer.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// The writes by prefix are kept at every 60th sample, six times: for the last hour.
const PREFIXES_STEP: usize = 60;
const PREFIXES_MAX: usize = 6;

/// See the module.
pub(crate) struct Overview {
    services: Arc<Services>,
    begun: Instant,
    /// Whether this member started without data.
    is_new: bool,
    /// Since when this member knows no leader.
    leaderless: Mutex<Option<Instant>>,
    /// When each member last answered this one.
    answered: Mutex<BTreeMap<u64, Instant>>,
    /// Earlier counts, oldest first, each with its time.
    prefixes: Mutex<VecDeque<(Instant, Prefixes)>>,
    /// The latest sample.
    sampled: Mutex<Option<Sampled>>,
    /// The latest answer.
    latest: tokio::sync::Mutex<Option<(Instant, Bytes)>>,
}

/// What one sample found, for comparison with the next one.
struct Sampled {
    members: Members,
    names: Names,
    alarms: Vec<RaisedAlarm>,
    /// The members that this leader does not hear from; `None` if it does not lead.
    silent: Option<BTreeSet<u64>>,
    /// Whether there was a leader since the start. Before, the applied membership may be an old one.
    has_had_leader: bool,
}

impl Overview {
    /// Begins with the start of this member. `earlier` says how its data were left.
    pub(crate) fn new(services: Arc<Services>, earlier: Earlier) -> Arc<Overview> {
        let booted_s = rustix::system::sysinfo().uptime;
        let start =
            changes::of_start(&services.config.name, earlier, u64::try_from(booted_s).unwrap_or_default());
        services.replica.metrics.recent.note(&start);
        let begun = Instant::now();
        Arc::new(Overview {
            services,
            begun,
            is_new: earlier == Earlier::None,
            leaderless: Mutex::new(Some(begun)),
            answered: Mutex::default(),
            prefixes: Mutex::default(),
            sampled: Mutex::default(),
            latest: tokio::sync::Mutex::default(),
        })
    }

    /// Returns what the page shows, as JSON.
    ///
    /// # Errors
    /// The member stops.
    pub(crate) async fn json(self: &Arc<Overview>) -> Result<Bytes, NotNow> {
        // Requests that arrive meanwhile wait for this answer, too, and cause no work of their own.
        let mut latest = self.latest.lock().await;
        if let Some((at, json)) = &*latest
            && at.elapsed() < FRESH_FOR
        {
            return Ok(json.clone());
        }
        let Services { replica, cluster, .. } = &*self.services;
        let known = replica.raft.members();
        let others: Vec<u64> = known.peers.into_keys().filter(|id| *id != replica.ids.member).collect();
        let answers = health::of_others(cluster, &others).await;
        let now = Instant::now();
        locked(&self.answered)
            .extend(answers.iter().filter(|(_, answer)| answer.is_some()).map(|(id, _)| (*id, now)));
        let this = self.clone();
        let made = replica.reads.run(replica.deadline(), move || report::make(&this, answers)).await?;
        let json = Bytes::from(made?.to_string());
        *latest = Some((Instant::now(), json.clone()));
        Ok(json)
    }

    /// After this silence, a member counts as missing.
    fn patience(&self) -> Duration {
        2 * self.services.replica.timing.election
    }

    /// Notes since when there is no leader.
    fn has_leader(&self, is_there: bool) {
        let mut leaderless = locked(&self.leaderless);
        *leaderless = if is_there { None } else { leaderless.or_else(|| Some(Instant::now())) };
    }

    /// Returns how this member fares.
    fn condition(&self) -> pb::Condition {
        let Services { replica, config, environment, media, .. } = &*self.services;
        let is_known = media.source != MediaSource::Default;
        let (flushes, flush_p99) = replica.metrics.history.flushes();
        pb::Condition {
            version: version::BRAMBLE.to_owned(),
            media: if is_known { media.kind.word().to_owned() } else { String::new() },
            flushes,
            flush_p99_us: u64::try_from(flush_p99.as_micros()).unwrap_or(u64::MAX),
            data_bytes: replica.db_bytes(),
            quota_bytes: u64::try_from(config.quota_bytes).unwrap_or_default(),
            free_bytes: environment.disk.free_bytes(&config.data_dir).unwrap_or(u64::MAX),
            life_left_days: self.services.wear().settled_life_left_days(),
            ..pb::Condition::default()
        }
    }

    /// Takes sample number `count`, and notes what has changed since the one before.
    fn sample(&self, count: usize) {
        let Services { replica, cluster, config, wear, .. } = &*self.services;
        replica.metrics.sample(self.begun.elapsed());
        cluster.set_condition(self.condition());
        if count.is_multiple_of(PREFIXES_STEP) {
            let mut prefixes = locked(&self.prefixes);
            prefixes.push_back((Instant::now(), wear.prefixes()));
            if prefixes.len() > PREFIXES_MAX {
                prefixes.pop_front();
            }
        }
        let Ok(view) = replica.view() else { return };
        let members = members::agreed(&view).unwrap_or_default();
        let names = Names::of(&members, (replica.ids.member, &config.name));
        let mut sampled = locked(&self.sampled);
        let before = sampled.as_ref().and_then(|before| before.silent.as_ref());
        let silent = self.silent(before, &members, &names);
        // Just after the start, the leader from before it counts for a moment.
        let has_leader = count > 0 && replica.raft.standing().leader.is_some();
        let has_had_leader = has_leader || sampled.as_ref().is_some_and(|before| before.has_had_leader);
        let now = Sampled { members, names, alarms: alarms(&view), silent, has_had_leader };
        match sampled.as_ref() {
            Some(before) if !before.members.peers.is_empty() => self.note_changes(before, &now),
            // What a new member has received from others may be old, but its own alarms are news.
            _ if self.is_new => self.note_own_alarms(&now),
            // Just after the start, this member may not have applied a membership yet.
            _ => {}
        }
        *sampled = Some(now);
    }

    fn note_changes(&self, before: &Sampled, now: &Sampled) {
        let own = self.services.replica.ids.member;
        let mut texts = changes::of_alarms(&before.alarms, &now.alarms, &now.names);
        // The entries that this member applies again after a start are older than that start.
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

    /// Returns the members that do not answer this leader, and notes who fell silent or is back. `before` is the result
    /// of the last sample: a new leader has not heard from anybody yet.
    fn silent(
        &self,
        before: Option<&BTreeSet<u64>>,
        members: &Members,
        names: &Names,
    ) -> Option<BTreeSet<u64>> {
        let replica = &self.services.replica;
        if !replica.leads() {
            return None;
        }
        let Some(before) = before else { return Some(BTreeSet::new()) };
        let recent = &replica.metrics.recent;
        let mut silent = BTreeSet::new();
        let has_started = |id: &u64| members.peers.get(id).is_some_and(|peer| peer.instance != 0);
        for (id, heard) in replica.raft.last_heard().into_iter().filter(|(id, _)| has_started(id)) {
            if heard.is_some_and(|ago| ago < self.patience()) {
                if before.contains(&id) {
                    recent.note(&format!("{} answers again.", names.get(id)));
                }
                continue;
            }
            silent.insert(id);
            if !before.contains(&id) {
                let text = format!("{} stopped answering.", names.get(id));
                recent.note_late(heard.unwrap_or_default(), &text);
            }
        }
        Some(silent)
    }
}

/// Returns the raised alarms.
fn alarms(view: &View) -> Vec<RaisedAlarm> {
    let alarm = |(member, kind): &(u64, _)| RaisedAlarm {
        member: *member,
        kind: *kind,
        by_quota: view.over_quota(*member),
    };
    view.alarms().iter().map(alarm).collect()
}

/// Takes samples for as long as the member runs.
pub(crate) async fn run(overview: Arc<Overview>) {
    let replica = &overview.services.replica;
    let (mut standing, mut count) = (Standing::default(), 0);
    let mut due = tokio::time::Instant::now();
    while replica.alive().is_ok() {
        match timeout_at(due, replica.raft.standing_change(standing)).await {
            Ok(None) => return,
            Ok(Some(now)) => {
                overview.has_leader(now.leader.is_some());
                standing = now;
            }
            Err(_) => {
                due += SAMPLE_EVERY;
                let this = overview.clone();
                // A member that has no thread for it now is busy with reads. The next sample covers this time, too.
                if replica.reads.run(replica.deadline(), move || this.sample(count)).await.is_ok() {
                    count += 1;
                }
            }
        }
    }
}
