//! Puts the settings into effect: restarts the member if that is safe, or enables the timer.
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_health::{Assessment, ClusterReport, MemberRole, MemberState};
use bramble_setup::internal::backup_url::BackupUrl;

use super::programs::systemctl;
use super::saver::{Saver, TIMER};
use super::settings::URL;
use crate::cli::report::Failure;
use crate::client::survey::survey;
use crate::machine::backup_settings::running_settings;
use crate::machine::settings_file::{SettingsChange, Variables};

const UNIT: &str = "bramble";
/// The board that was set up just before may still count as down for a few seconds.
const OBSTACLE_WAIT: Duration = Duration::from_secs(15);
const RESTART_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) enum Activation {
    /// The member runs with these settings.
    NotNeeded,
    Restart,
    /// systemd does not run the member.
    ByOwner,
    EnableTimer,
}

impl Activation {
    pub(super) fn needed(saver: &Saver, wanted: &Variables, change: &SettingsChange) -> Activation {
        let Some(service) = saver.service else { return Activation::EnableTimer };
        if systemctl(&["is-active", UNIT]).is_ok() {
            let is_current = change.is_empty() && runs_with(service.data_dir(), wanted);
            return if is_current { Activation::NotNeeded } else { Activation::Restart };
        }

        // `sudo bramble init` reads the settings without having them in its environment.
        let is_current = change.is_empty() && observer_saves_to(&saver.cluster, &wanted[URL]);
        if is_current { Activation::NotNeeded } else { Activation::ByOwner }
    }

    pub(super) fn describe(&self) -> Option<String> {
        match self {
            Activation::NotNeeded | Activation::ByOwner => None,
            Activation::Restart => {
                Some("Restart the member, unless a voter is down and the cluster needs this one".to_owned())
            }
            Activation::EnableTimer => Some(format!("Run {TIMER}.service once, and enable {TIMER}.timer")),
        }
    }

    /// Returns what the owner must still do before backups are scheduled, if anything.
    pub(super) async fn perform(&self, saver: &Saver, wanted: &Variables) -> Result<Option<String>, Failure> {
        self.describe().iter().for_each(|step| eprintln!("{step}"));
        match self {
            Activation::NotNeeded => Ok(None),
            Activation::ByOwner => Ok(Some(format!(
                "systemd does not run the member. Stop it, and run `sudo systemctl enable --now {UNIT}`."
            ))),
            Activation::Restart => match wait_until_safe(saver).await {
                Some(why) => Ok(Some(format!(
                    "The member was not restarted, because {why}. Once that is fixed, run `sudo systemctl restart {UNIT}`."
                ))),
                None => restart(saver, wanted).await.map(|()| None),
            },
            Activation::EnableTimer => enable_timer().map(|()| None),
        }
    }
}

/// Only the unit itself shows that it reaches etcd from its sandbox.
fn enable_timer() -> Result<(), Failure> {
    systemctl(&["start", &format!("{TIMER}.service")])
        .map_err(|_| Failure::new(format!("{TIMER}.service failed: see `sudo journalctl -u {TIMER}`")))?;
    systemctl(&["enable", "--now", &format!("{TIMER}.timer")]).map(drop)
}

fn runs_with(data_dir: &Path, wanted: &Variables) -> bool {
    let running = running_settings(data_dir).unwrap_or_default();
    wanted.iter().all(|(name, value)| running.get(name) == Some(value))
}

pub(super) fn saves_to(cluster: &ClusterReport, member: u64, url: &str) -> bool {
    let backups =
        cluster.member(member).and_then(|member| member.report.as_ref()?.resources.backups.as_ref());
    backups
        .and_then(|backups| backups.url.as_ref())
        .is_some_and(|target| target.place == BackupUrl(url).place())
}

fn observer_saves_to(cluster: &ClusterReport, url: &str) -> bool {
    cluster.observer.is_some_and(|own| saves_to(cluster, own, url))
}

/// Returns the obstacle to a restart, if it lasts.
async fn wait_until_safe(saver: &Saver) -> Option<&'static str> {
    let begun = Instant::now();
    loop {
        let why = match survey(&saver.connection).await.facts {
            Some(cluster) => obstacle(&cluster.assess())?,
            None => "it does not answer",
        };
        if begun.elapsed() > OBSTACLE_WAIT {
            return Some(why);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// With one or two voters, every restart pauses writes, and no better time will come. But a cluster that has lost a voter
/// must not risk its quorum.
fn obstacle(assessment: &Assessment) -> Option<&'static str> {
    if assessment.leader.is_none() {
        return Some("the cluster has no leader");
    }

    let mut voters =
        assessment.members.values().filter(|it| matches!(it.role, MemberRole::Leader | MemberRole::Follower));
    let is_whole = voters.all(|voter| matches!(voter.state, MemberState::Healthy | MemberState::Warning));
    let can_spare_one = assessment.tolerated_failures.is_some_and(|failures| failures > 0);
    (!is_whole && !can_spare_one).then_some("a voter is down, and the cluster would lose its quorum")
}

/// The service is ready only with a quorum, so `systemctl` would wait without a limit.
async fn restart(saver: &Saver, wanted: &Variables) -> Result<(), Failure> {
    systemctl(&["try-restart", "--no-block", UNIT])?;

    let begun = Instant::now();
    while begun.elapsed() < RESTART_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if runs_with(saver.data_dir(), wanted)
            && systemctl(&["is-active", UNIT]).is_ok()
            && survey(&saver.connection).await.facts.is_some_and(|it| observer_saves_to(&it, &wanted[URL]))
        {
            return Ok(());
        }
    }
    Err(Failure::new(format!(
        "the member does not serve with them {} s after its restart: see `sudo journalctl -u {UNIT}`",
        RESTART_TIMEOUT.as_secs()
    )))
}

#[cfg(test)]
mod tests {
    use bramble_health::MemberState::{Healthy, NotStarted, Unreachable};
    use bramble_health::{Facts, MemberStatus, assess};

    use super::*;

    fn is_safe(members: &[(MemberRole, MemberState)], tolerated_failures: usize) -> bool {
        let mut assessment = assess(&Facts::default());
        assessment.leader = members.iter().any(|(role, _)| *role == MemberRole::Leader).then_some(0);
        assessment.tolerated_failures = Some(tolerated_failures);
        for (&(role, state), id) in members.iter().zip(0..) {
            let status = MemberStatus { role, state, lag: None, seen_s: None, cannot_reach: Vec::new() };
            assessment.members.insert(id, status);
        }
        obstacle(&assessment).is_none()
    }

    #[test]
    fn a_restart_waits_only_while_a_lost_voter_has_used_up_the_reserve() {
        let leader = (MemberRole::Leader, Healthy);
        let follower = (MemberRole::Follower, Healthy);
        let dead = (MemberRole::Follower, Unreachable);

        assert!(is_safe(&[leader], 0));
        assert!(is_safe(&[leader, (MemberRole::Learner, NotStarted)], 0));
        assert!(is_safe(&[leader, follower], 0));
        assert!(is_safe(&[leader, follower, follower, follower, dead], 1));
        assert!(!is_safe(&[leader, follower, dead], 0));
        assert!(!is_safe(&[follower, follower], 0));
    }
}
