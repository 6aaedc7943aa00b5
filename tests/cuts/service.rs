//! Runs the member under test as systemd does, until a client or the owner can tell what has become of it.
use std::time::{Duration, Instant};

use bramble_core::disk::real::RealDisk;
use bramble_tests::wait::until;

use crate::client::Client;
use crate::oracle::{Expected, Ledger, Outcome};
use crate::site::{Member, Site, WAITING};

/// The unit's `RestartPreventExitStatus`.
const EXCLUDED: i32 = 4;
/// One exit may be a step on the way, such as a start that reads its settings again.
const EXITS_OF_A_WAIT: usize = 2;
const PATIENCE: Duration = Duration::from_secs(60);
pub const PAUSE: Duration = Duration::from_millis(30);

pub struct Service<'a> {
    site: &'a Site,
    line: String,
    member: Member,
    /// The length of the member's log when the directory was last changed by somebody else.
    log_bytes: usize,
}

impl<'a> Service<'a> {
    pub fn start(site: &'a Site, line: &str) -> Service<'a> {
        Service { site, line: line.to_owned(), member: site.start(line), log_bytes: 0 }
    }

    pub fn until_it_waits(&self) {
        until("the member waits", || self.member.0.log().contains(WAITING));
    }

    /// Ignores the waits that the member has logged so far.
    pub fn skip_log(&mut self) {
        self.log_bytes = self.member.0.log().len();
    }

    /// Returns the outcome if it is allowed. Otherwise the ledger has the fault.
    pub async fn settle(&mut self, expected: Expected, ledger: &mut Ledger) -> Option<Outcome> {
        let dir = self.site.data();
        let begun = Instant::now();
        let mut exits = 0;

        while begun.elapsed() < PATIENCE {
            // A client comes first, so that no wait hides an answer that was given during it.
            let has_logged_wait = self.member.0.log()[self.log_bytes..].contains(WAITING);
            if let Some(client) = Client::connect(&dir).await
                && let Some(answer) = client.read().await
            {
                if !ledger.check(answer, expected, &RealDisk, &dir) {
                    return None;
                }
                // The state before a recovery has no quorum.
                let outcome = Outcome::Serves(answer.store);
                if expected.unfinished.contains(&outcome) || answer.is_current && client.write().await {
                    return Some(outcome);
                }
            } else if has_logged_wait && expected.allows(Outcome::Waits) {
                return Some(Outcome::Waits);
            }

            if let Some(status) = self.member.0.exit_status() {
                exits += 1;
                if status.code() == Some(EXCLUDED) || exits == EXITS_OF_A_WAIT {
                    if expected.allows(Outcome::Waits) {
                        return Some(Outcome::Waits);
                    }
                    break;
                }
                self.member = self.site.start(&self.line);
                self.log_bytes = 0;
            }
            tokio::time::sleep(PAUSE).await;
        }

        let log = self.member.0.log();
        ledger.fault(format!(
            "it does not serve, and has last said: {}",
            log.lines().last().unwrap_or_default()
        ));
        None
    }
}
