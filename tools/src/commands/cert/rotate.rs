//! `cert rotate-ca`: replaces both CAs of a running cluster.
use std::time::Duration;

use bramble_proto::bramblepb::{RotateRequest, RotateResponse};
use serde_json::{Value, json};

use super::call::call;
use super::list::member_json;
use crate::cli::report::{Failure, Report};
use crate::client::session::Session;

/// A rotation exchanges messages with every member several times, and each time waits for those that are down.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(30);

pub(super) struct RotateReport {
    is_finished: bool,
    answer: RotateResponse,
}

pub(super) async fn run(session: &Session, finish: bool) -> Result<RotateReport, Failure> {
    let mut request = RotateRequest::default();
    request.finish = finish;
    let answer = call(session, session.trust().rotate(session.request(request))).await?;
    Ok(RotateReport { is_finished: finish, answer })
}

/// Returns nothing if there are no items.
fn section(heading: &str, items: impl Iterator<Item = String>) -> String {
    let lines: String = items.map(|item| format!("  {item}\n")).collect();
    if lines.is_empty() { lines } else { format!("\n{heading}\n{lines}") }
}

impl Report for RotateReport {
    fn text(&self) -> String {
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
            "The old CAs are withdrawn. Clients keep trusting the old one until their next `bramblectl cert renew`.\n"
        } else {
            "The last rotation was finished already. `bramblectl cert rotate-ca` begins another.\n"
        };
        headline.to_owned()
            + &section(
                "These clients still used the old CA. Run `bramblectl cert renew` for each, and restart it:",
                clients,
            )
            + &section(
                "These members have not confirmed, and may still accept old certificates. One that has missed the whole\n\
                 rotation needs `bramblectl member invite`:",
                members,
            )
    }

    fn json(&self) -> Value {
        json!({
            "generation": self.answer.generation,
            "finished": self.is_finished,
            "old_clients": self.answer.old_clients,
            "unconfirmed": self.answer.unconfirmed.iter().map(member_json).collect::<Vec<_>>(),
        })
    }

    fn code(&self) -> u8 {
        u8::from(self.is_finished && !self.answer.unconfirmed.is_empty())
    }
}
