//! `cert rotate-ca`: replaces both CAs of a running cluster.
use std::time::Duration;

use bramble_proto::bramblepb::{RotateRequest, RotateResponse};
use serde_json::{Value, json};

use super::call::call;
use super::list::member_json;
use crate::cli::confirm::Consent;
use crate::cli::report::{Failure, Report};
use crate::client::session::Session;
use crate::client::survey::facts_over;

/// A rotation exchanges messages with every member several times, and each time waits for those that are down.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(30);

pub(super) struct RotateReport {
    is_finished: bool,
    answer: RotateResponse,
    /// Whether a card that has left the cluster has the new CAs.
    is_exposed: bool,
}

const BACKUP_SECRETS: &str = "Encrypted backups get the new CAs at once, so whoever knows their login and passphrase gets the new \
     CAs too. A lost card has both.\nUnless you have done so, first change the login with `sudo bramblectl backup setup`, and the \
     passphrase with `sudo bramblectl backup passwd`.";

pub(super) async fn run(session: &Session, finish: bool, consent: Consent) -> Result<RotateReport, Failure> {
    let facts = facts_over(session).await.unwrap_or_default();
    let open: Vec<_> = facts.observations.values().filter_map(|seen| seen.rotation.as_ref()).collect();
    let mut is_exposed = open.iter().any(|rotation| rotation.is_exposed);

    let mut backups =
        facts.members.iter().filter_map(|member| member.report.as_ref()?.resources.backups.as_ref());
    let connected = open.iter().flat_map(|rotation| rotation.old_connections.clone());
    let cut_off = section("These clients lose their connections:", connected);
    if finish && !cut_off.is_empty() {
        consent.confirm(cut_off.trim())?;
    } else if !finish && (open.is_empty() || is_exposed) && backups.any(|backups| backups.url.is_some()) {
        consent.confirm(BACKUP_SECRETS)?;
    }

    let mut answer = rotate(session, finish).await?;
    is_exposed &= finish || answer.was_in_progress;
    // Only one old CA is trusted at a time, so the open rotation must end before the next begins.
    if is_exposed && !finish && answer.old_clients.is_empty() && answer.unconfirmed.is_empty() {
        rotate(session, true).await?;
        answer = rotate(session, false).await?;
        is_exposed = false;
    }
    Ok(RotateReport { is_finished: finish, answer, is_exposed })
}

async fn rotate(session: &Session, finish: bool) -> Result<RotateResponse, Failure> {
    call(session, session.trust().rotate(session.request(RotateRequest { finish }))).await
}

/// Returns nothing if there are no items.
fn section(heading: &str, items: impl Iterator<Item = String>) -> String {
    let lines: String = items.map(|item| format!("  {item}\n")).collect();
    if lines.is_empty() { lines } else { format!("\n{heading}\n{lines}") }
}

impl RotateReport {
    fn progress(&self) -> String {
        let clients = self.answer.old_clients.iter().cloned();
        let members =
            self.answer.unconfirmed.iter().map(|member| format!("{}: {}", member.name, member.reason));

        if !self.is_finished {
            return format!(
                "The cluster has new CAs. Old client certificates, also those on a lost card, still work.
{}{}
1. For each client, run `bramblectl cert renew --dir DIR`, and restart the client.
2. Run this command again to see who is left.
3. Run `bramblectl cert rotate-ca --finish`.
",
                section("These clients use the old CA:", clients),
                section(
                    "These members lack the new CAs, and get them when they return. Remove each whose card is lost:",
                    members
                ),
            );
        }

        let headline = if self.answer.was_in_progress {
            "The old CAs are withdrawn. Each client keeps trusting the old CA until its next `bramblectl cert renew`.\n"
        } else {
            "The last rotation was finished already. `bramblectl cert rotate-ca` begins another.\n"
        };
        headline.to_owned()
            + &section(
                "These clients still used the old CA. Run `bramblectl cert renew --dir DIR` for each, and restart it:",
                clients,
            )
            + &section(
                "These members have not confirmed the withdrawal, and may still accept old certificates. A member that has missed\n\
                 the whole rotation must join again, with the command that `bramblectl member invite` prints:",
                members,
            )
    }
}

impl Report for RotateReport {
    fn text(&self) -> String {
        let caveat = if self.is_exposed {
            "\nA card that has left the cluster has these CAs too, and keeps its access. Once this rotation is finished,\n\
             begin another rotation with `bramblectl cert rotate-ca`.\n"
        } else if self.answer.was_in_progress && !self.is_finished {
            "\nThis rotation was in progress already. It does not lock out a card that was lost since it began.\n"
        } else {
            ""
        };
        self.progress() + caveat
    }

    fn json(&self) -> Value {
        json!({
            "needs_another": self.is_exposed,
            "generation": self.answer.generation,
            "finished": self.is_finished,
            "old_clients": self.answer.old_clients,
            "unconfirmed": self.answer.unconfirmed.iter().map(member_json).collect::<Vec<_>>(),
        })
    }

    fn code(&self) -> u8 {
        u8::from(self.is_exposed || self.is_finished && !self.answer.unconfirmed.is_empty())
    }
}
