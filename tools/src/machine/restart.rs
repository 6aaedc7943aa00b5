//! Changes the service's settings, and restarts the member if that is safe.
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bramble_health::{Assessment, MemberRole, MemberState};
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};
use bramble_setup::startup::HELD_UP_STATUS;

use super::local_member;
use super::running_member::RunningMember;
use super::settings_file::{self, FormerSettings, SettingsChange, Variables};
use super::systemd::{has_systemd, is_started, systemctl};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::survey::survey;
use crate::files::account;
use crate::files::unit::BRAMBLE as UNIT;

/// The board that was set up just before may still count as down for a few seconds.
const OBSTACLE_WAIT: Duration = Duration::from_secs(15);
const RESTART_TIMEOUT: Duration = Duration::from_secs(180);
/// A member locks its data directory early in its start. If no process has kept the lock for this long, the starts fail.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn by_owner() -> String {
    format!("systemd does not run the member. Stop it, and run `sudo systemctl enable --now {UNIT}`.")
}

pub(crate) fn is_active() -> bool {
    systemctl(&["is-active", UNIT]).is_ok()
}

/// A service that systemd keeps restarting is neither active nor stopped.
pub(super) fn is_stopped() -> bool {
    has_systemd() && !is_started(UNIT)
}

/// Changes the service's settings, unless the server would not start with the result.
pub(crate) fn change_settings(comment: &str, change: &SettingsChange) -> Result<FormerSettings, Failure> {
    settings_file::replace(SETTINGS_FILE.as_ref(), comment, change, || {
        check_settings()?;
        settings_file::of_service()
    })
}

/// Adds variables to the service's settings, and restarts a running member as [`restart_if_safe`] does.
pub(crate) async fn with_added_settings(
    service: &ServiceSettings,
    connection: &Connection,
    comment: &str,
    variables: &Variables,
) -> Result<Option<String>, Failure> {
    check_settings()?;
    let former = settings_file::append(comment, variables)?;
    if is_active() { restart_if_safe(service, connection, &former).await } else { Ok(Some(by_owner())) }
}

/// Runs the server's own check on the service's settings as they are now. The owner may have edited them since its start.
pub(crate) fn check_settings() -> Result<(), Failure> {
    let Some(service) = ServiceSettings::read()? else { return Ok(()) };
    let Some(problems) = settings_problems(&service)? else { return Ok(()) };
    Err(Failure::new(format!(
        "the member cannot start with its settings: {problems}. Correct that in {SETTINGS_FILE} before its next restart"
    )))
}

/// Returns what `bramble --check-config` finds wrong with the service.
pub(crate) fn settings_problems(service: &ServiceSettings) -> Result<Option<String>, Failure> {
    let sibling = std::env::current_exe()?.with_file_name("bramble");
    let mut command = Command::new(if sibling.is_file() { sibling } else { "bramble".into() });
    command.args(service.unit().arguments()).arg("--check-config").current_dir(service.path("."));
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .envs(service.unit().variables());

    let output = command
        .output()
        .map_err(|error| Failure::new(format!("cannot run `bramble --check-config`: {error}")))?;
    if output.status.success() || output.status.code() == Some(HELD_UP_STATUS.into()) {
        return Ok(None);
    }

    let printed = String::from_utf8_lossy(&output.stderr);
    let problems: Vec<_> = printed.lines().map(|line| line.trim_start_matches("bramble: ")).collect();
    Ok(Some(problems.join("; ")))
}

/// Returns the obstacle to a restart, if it lasts.
async fn wait_until_safe(connection: &Connection) -> Option<&'static str> {
    let begun = Instant::now();
    loop {
        let why = match survey(connection).await.facts {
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

/// Restarts the member, and goes back to the former settings if it does not start. Returns what the owner must do if it was
/// not restarted.
async fn restart_if_safe(
    service: &ServiceSettings,
    connection: &Connection,
    former: &FormerSettings,
) -> Result<Option<String>, Failure> {
    if let Some(why) = wait_until_safe(connection).await {
        return Ok(Some(format!(
            "The member was not restarted, because {why}. Once that is fixed, run `sudo systemctl restart {UNIT}`."
        )));
    }

    let running = RunningMember::in_dir(service.data_dir()).map(|member| member.settings.variable_names);
    eprintln!("Restarting the member");
    let problem = match restart(service.data_dir(), connection).await? {
        RestartOutcome::Serves => {
            eprintln!("The member was restarted, and serves");
            return Ok(None);
        }
        RestartOutcome::Runs => format!(
            "the member runs with the new settings, but does not serve {} s after its restart",
            RESTART_TIMEOUT.as_secs()
        ),
        RestartOutcome::Fails => go_back(service, connection, former, running).await?,
    };
    Err(Failure::new(format!("{problem}: see `sudo journalctl -u {UNIT}`")))
}

/// The cause may be a line that the owner has added since the member's last start, so those are left out too. `running`
/// has the names of the variables that it ran with. Returns what has happened.
async fn go_back(
    service: &ServiceSettings,
    connection: &Connection,
    former: &FormerSettings,
    running: Option<BTreeSet<String>>,
) -> Result<String, Failure> {
    let is_untried = |name: &&String| running.as_ref().is_some_and(|running| !running.contains(*name));
    let untried: Vec<_> = service.unit().variables().keys().filter(is_untried).cloned().collect();
    former.put_back(&untried)?;

    let mut text = format!("the member did not start, so {SETTINGS_FILE} has its former settings again");
    if !untried.is_empty() {
        text += &format!(". What the member had not run with is now a comment ({})", untried.join(", "));
    }
    let state = match restart(service.data_dir(), connection).await? {
        RestartOutcome::Serves => "The member serves again",
        RestartOutcome::Runs => "The member runs, but does not serve yet",
        RestartOutcome::Fails => "The member is DOWN, because it does not start with those either",
    };
    Ok(format!("{text}. {state}"))
}

enum RestartOutcome {
    Serves,
    Runs,
    Fails,
}

/// The service is ready only with a quorum, so `systemctl` would wait without a limit.
async fn restart(data_dir: &Path, connection: &Connection) -> Result<RestartOutcome, Failure> {
    let stopped = lock_holder(data_dir);
    systemctl(&["restart", "--no-block", UNIT])?;

    let begun = Instant::now();
    let mut last_holder = None;
    let mut held_at = begun;
    while begun.elapsed() < RESTART_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        let holder = lock_holder(data_dir);
        if holder.is_some() && holder != stopped && is_active() && survey(connection).await.facts.is_some() {
            return Ok(RestartOutcome::Serves);
        }

        if holder.is_some() && holder == last_holder {
            held_at = Instant::now();
        }
        last_holder = holder;
        if has_exited() || held_at.elapsed() > START_TIMEOUT {
            return Ok(RestartOutcome::Fails);
        }
    }
    Ok(RestartOutcome::Runs)
}

/// Identifies the process that has the data directory.
fn lock_holder(data_dir: &Path) -> Option<String> {
    local_member::is_running(data_dir).then(|| account::read_found(&data_dir.join("LOCK")).ok())?
}

/// Until systemd has done the job, the state is that from before it.
fn has_exited() -> bool {
    let property = |name| systemctl(&["show", "--value", "--property", name, UNIT]).unwrap_or_default();
    has_systemd()
        && property("Job").trim().is_empty()
        && ["auto-restart", "failed"].contains(&property("SubState").trim())
}

#[cfg(test)]
mod tests {
    use bramble_health::MemberState::{Healthy, NotStarted, Unreachable};
    use bramble_health::{Facts, MemberStatus};

    use super::*;

    fn is_safe(members: &[(MemberRole, MemberState)], tolerated_failures: usize) -> bool {
        let mut assessment = Facts::default().assess();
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
