//! Cuts a procedure of real processes after each write that changes the data directory, and starts the service.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bramble_core::disk::real::RealDisk;
use bramble_tests::isolated::isolated;
use bramble_tests::tools;
use tokio::time::sleep;

use crate::client::Client;
use crate::listing::{Listing, is_temporary};
use crate::oracle::{Expected, Findings, Ledger, Outcome};
use crate::service::{PAUSE, Service};
use crate::site::{Member, Site, Step};

/// No procedure has fewer. A sweep that finds fewer has missed the writes.
const CUTS_MIN: usize = 4;
/// A first start is over when it has acknowledged a write, and has not changed its directory for this long.
const QUIET: Duration = Duration::from_millis(700);
const PATIENCE: Duration = Duration::from_secs(90);

pub struct Procedure {
    /// Makes the state before the procedure.
    pub prepare: &'static [&'static [Step]],
    /// The members that run beside the one under test.
    pub others: &'static [&'static str],
    /// The command line that is cut.
    pub command: &'static str,
    /// The command line of the service.
    pub service: &'static str,
    pub expected: Expected,
}

impl Procedure {
    fn site(&self) -> Site {
        Site::prepare(self.prepare.iter().copied().flatten().copied())
    }

    fn start_others(&self, site: &Site) -> Vec<Member> {
        self.others.iter().map(|line| site.start(line)).collect()
    }

    /// Returns whether the command is a member, which does not end by itself.
    fn is_start(&self) -> bool {
        self.command.split_whitespace().any(|word| word == "bramble")
    }
}

/// Where a run was cut.
struct Cut {
    /// What the last write has changed; `None` if the procedure has finished first.
    changes: Option<Vec<String>>,
    ledger: Ledger,
}

/// Tries every cut of a procedure, or only the one in `BRAMBLE_CUT`.
pub fn cut_everywhere(procedure: &'static Procedure) {
    let Some(strace) = tools::strace() else { return };
    let only = std::env::var("BRAMBLE_CUT").ok().map(|number| number.parse().expect("the number of a cut"));
    // Cargo must not run in the test's namespace.
    tools::bramble();

    isolated(async move || {
        let site = procedure.site();
        let mut findings = Findings::default();

        for number in only.map_or(1..=usize::MAX, |number| number..=number) {
            site.reset();
            let _others = procedure.start_others(&site);
            let Cut { changes, mut ledger } = run_until(number, procedure, &site, &strace).await;

            let is_finished = changes.is_none() || ledger.has_answered;
            let expected = if is_finished { procedure.expected.finished() } else { procedure.expected };
            let outcome = start_again(procedure, &site, expected, &mut ledger).await;

            let place = changes.as_ref().map_or("the end".to_owned(), |changes| summary(changes));
            println!("cut {number}, after {place}: {outcome:?} {:?}", ledger.faults);
            findings.add(&format!("cut {number}, after {place}"), ledger);
            if changes.is_none() {
                break;
            }
        }
        findings.assert_none(if only.is_some() { 1 } else { CUTS_MIN });
    });
}

/// Names the changed paths, without those in a changed directory.
fn summary(changes: &[String]) -> String {
    let is_within = |path: &String, dir: &String| dir.ends_with('/') && path != dir && path.starts_with(dir);
    let outermost = changes.iter().filter(|path| !changes.iter().any(|dir| is_within(path, dir)));
    outermost.map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Runs a whole procedure while the service waits, and leaves the rest to the service.
pub fn run_beside_waiting_member(procedure: &'static Procedure) {
    tools::bramble();

    isolated(async move || {
        let site = procedure.site();
        site.reset();
        let _others = procedure.start_others(&site);
        let mut service = Service::start(&site, procedure.service);
        service.until_it_waits();

        site.run(procedure.command).unwrap_or_else(|output| panic!("{}: {output}", procedure.command));
        service.skip_log();

        let mut ledger = Ledger::default();
        service.settle(procedure.expected, &mut ledger).await;
        assert_eq!(ledger.faults, Vec::<String>::new());
    });
}

/// Runs the command, and kills it after its write with this number. Writes count if they change the directory. Except for
/// the first, they do not if they change only temporary files, which are all removed or overwritten in the same way.
async fn run_until(number: usize, procedure: &Procedure, site: &Site, strace: &Path) -> Cut {
    let line = site.with_invitation(procedure.command);
    let mut listing = Listing::of(&site.data());
    let mut writes = 0;
    let mut last_write = Instant::now();

    let is_cut = Arc::new(AtomicBool::new(!procedure.is_start()));
    let client = tokio::spawn(use_store(site.data(), procedure.expected.finished(), is_cut.clone()));
    let mut traced = site.trace(strace, &line);

    let changes = loop {
        if let Some(stopped) = traced.next_stop() {
            let current = Listing::of(&site.data());
            let mut changes = current.changes_since(&listing);
            changes.retain(|path| writes == 0 || !is_temporary(path));
            listing = current;

            if !changes.is_empty() {
                writes += 1;
                last_write = Instant::now();
            }
            if writes == number {
                break Some(changes);
            }
            stopped.resume();
        } else if let Some(status) = traced.strace.exit_status() {
            assert!(status.success() && !procedure.is_start(), "{line}: {status}\n{}", traced.strace.log());
            break None;
        } else if procedure.is_start() && client.is_finished() && last_write.elapsed() > QUIET {
            break None;
        } else {
            assert!(last_write.elapsed() < PATIENCE, "{line} does not finish");
            sleep(Duration::from_millis(1)).await;
        }
    };

    drop(traced);
    is_cut.store(true, Ordering::Relaxed);
    Cut { changes, ledger: client.await.expect("the client does not panic") }
}

/// Reads and writes as early as the member allows. Ends with the first acknowledgement, a wrong store, or the cut.
async fn use_store(dir: PathBuf, expected: Expected, is_cut: Arc<AtomicBool>) -> Ledger {
    let mut ledger = Ledger::default();

    while !is_cut.load(Ordering::Relaxed) {
        if let Some(client) = Client::connect(&dir).await
            && let Some(answer) = client.read().await
        {
            if !ledger.check(answer, expected, &RealDisk, &dir) {
                break;
            }
            ledger.has_acknowledged = answer.is_current && client.write().await;
            if ledger.has_acknowledged {
                break;
            }
        }
        sleep(PAUSE).await;
    }
    ledger
}

/// Starts the service, and returns its outcome. If that is not the state after, repeating the procedure must lead there.
async fn start_again(
    procedure: &Procedure,
    site: &Site,
    expected: Expected,
    ledger: &mut Ledger,
) -> Option<Outcome> {
    ledger.check_incarnation(&RealDisk, &site.data());
    let outcome = Service::start(site, procedure.service).settle(expected, ledger).await?;
    if outcome == expected.after {
        return Some(outcome);
    }

    ledger.forget_store();
    let line = site.with_invitation(procedure.command);
    if procedure.is_start() {
        Service::start(site, &line).settle(expected.finished(), ledger).await;
    } else if let Err(output) = site.run(&line) {
        ledger.fault(format!("the repeated command fails: {}", output.trim()));
    } else {
        Service::start(site, procedure.service).settle(expected.finished(), ledger).await;
    }
    Some(outcome)
}
