//! Runs one row: samples every board's page, doctor and client from before the fault until its cause is named.
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::rig::Rig;
use super::terminal::Terminal;
use super::{Cause, Row, Victim};

/// How long clients may fail before "All is well" is a lie. Members check themselves every 10 s, and cache the page
/// for 2 s.
const DETECTION: Duration = Duration::from_secs(15);
/// How long the right reports must last without a break, so that a finding that comes and goes fails its row.
const STABLE_FOR: Duration = Duration::from_secs(4);
/// How long a busy machine may take to get there. Over a slow link, one round of samples takes many seconds.
const PATIENCE: Duration = Duration::from_secs(180);
/// The pause between two puts of a client, and between two samples.
const PAUSE: Duration = Duration::from_millis(500);
/// No row loses data or a member for good.
const DESTRUCTIVE: [&str; 3] = ["bramblectl recover", "member remove", "force-new-cluster"];

/// These checks may rightly complain about the machine that runs the tests.
const BUSY_HOST: [&str; 2] = ["processor", "throttling"];
/// The boards' disks are in memory, so that a row can fill them.
const OF_THE_RIG: &str = "in memory";

/// A problem on the page, or a fact of the doctor that is not ok.
#[derive(Debug)]
struct Finding {
    check: String,
    text: String,
    advice: String,
}

impl Finding {
    fn read(json: &Value, check: &str, text: &str) -> Finding {
        let field = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
        Finding { check: field(check), text: field(text), advice: field("advice") }
    }
}

/// What one board reports at one time.
#[derive(Debug)]
struct Sample {
    begun: Instant,
    /// `None` if there is no page.
    page: Option<Vec<Finding>>,
    tolerates: Option<u64>,
    doctor: Vec<Finding>,
}

impl Sample {
    fn take(terminal: &Terminal) -> Sample {
        let begun = Instant::now();
        let page = terminal.page();
        let problems = page.as_ref().map(|page| {
            let problems = page["problems"].as_array().expect("problems");
            assert_eq!(page["verdict"]["text"] == "All is well", problems.is_empty(), "{page:#}");
            let of_row = problems.iter().filter(|problem| problem["check"] != OF_THE_RIG);
            of_row.map(|problem| Finding::read(problem, "check", "text")).collect()
        });

        let facts =
            terminal.doctor().into_iter().filter(|fact| fact["state"] != "ok" && fact["fact"] != OF_THE_RIG);
        Sample {
            begun,
            page: problems,
            tolerates: page.and_then(|page| page["tolerated_failures"].as_u64()),
            doctor: facts.map(|fact| Finding::read(&fact, "fact", "value")).collect(),
        }
    }

    fn says_all_is_well(&self) -> bool {
        self.page.as_ref().is_some_and(Vec::is_empty) || self.doctor.is_empty()
    }
}

/// A time in which all puts on one board failed.
#[derive(Debug)]
struct Outage {
    board: usize,
    /// The end of the first put that failed.
    from: Instant,
    /// The start of the last one.
    to: Instant,
}

/// Sets its flag when it is dropped, also by a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs a row, and panics if it fails.
pub fn run(row: &Row) {
    let begun = Instant::now();
    let Some(mut rig) = Rig::start(row.build) else { return };
    let terminals = rig.terminals.clone();
    let stop = AtomicBool::new(false);
    let mut all_is_well = Vec::new();

    let outages: Vec<Outage> = scope(|scope| {
        let stop = &stop;
        let client = |(board, terminal)| scope.spawn(move || work(board, terminal, stop));
        let clients: Vec<_> = terminals.iter().enumerate().map(client).collect();
        let stop = Stop(stop);
        (row.inject)(&mut rig);
        all_is_well = observe(row, &rig);
        drop(stop);
        clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect()
    });

    for at in all_is_well {
        let denied = outages.iter().find(|outage| outage.from + DETECTION < at && at < outage.to);
        if let Some(Outage { board, from, .. }) = denied {
            panic!("\"All is well\" after the client on b{board} had failed for {:?}", at - *from);
        }
    }
    println!("{}: {:.0?}", row.name, begun.elapsed());
}

/// Writes until `stop`, and returns when that failed.
fn work(board: usize, terminal: &Terminal, stop: &AtomicBool) -> Vec<Outage> {
    let mut outages = Vec::new();
    let mut current = None;
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        if terminal.put(&format!("client/{board}"), "v") {
            outages.extend(current.take());
        } else {
            current.get_or_insert_with(|| Outage { board, from: Instant::now(), to: begun }).to = begun;
        }
        sleep(PAUSE);
    }
    outages.extend(current);
    outages
}

/// Samples all boards until they report what the row expects. Returns the times at which one found nothing wrong.
fn observe(row: &Row, rig: &Rig) -> Vec<Instant> {
    let begun = Instant::now();
    let mut right_since = None;
    let mut all_is_well = Vec::new();
    loop {
        let samples: Vec<Sample> = scope(|scope| {
            let threads: Vec<_> = rig.terminals.iter().map(|it| scope.spawn(|| Sample::take(it))).collect();
            threads.into_iter().map(|thread| thread.join().expect("a sample")).collect()
        });
        all_is_well.extend(samples.iter().filter(|it| it.says_all_is_well()).map(|it| it.begun));
        for finding in samples.iter().flat_map(|it| it.page.iter().flatten().chain(&it.doctor)) {
            let is_said = |word: &&&str| finding.text.contains(**word) || finding.advice.contains(**word);
            assert_eq!(DESTRUCTIVE.iter().chain(row.never).find(is_said), None, "{finding:#?}");
        }

        let lack = samples.iter().enumerate().find_map(|(at, sample)| {
            Some(format!("on b{at}, {}: {sample:#?}", lacks(row, rig, at, sample)?))
        });
        if let Some(lack) = lack {
            assert!(begun.elapsed() < PATIENCE, "the victim is b{}; {lack}", rig.victim);
            right_since = None;
        } else if right_since.get_or_insert_with(Instant::now).elapsed() >= STABLE_FOR {
            return all_is_well;
        }
        sleep(PAUSE);
    }
}

/// Says what is missing from a board's reports; `None` if they are as the row expects.
fn lacks(row: &Row, rig: &Rig, at: usize, sample: &Sample) -> Option<String> {
    let victim = if at == rig.victim { row.victim } else { Victim::Reports };
    if let Victim::Gone(reason) | Victim::RefusesClients(reason) = victim
        && !sample.doctor.iter().any(|it| it.text.contains(reason) || it.advice.contains(reason))
    {
        return Some(format!("the doctor does not say {reason:?}"));
    }

    if matches!(victim, Victim::Gone(_)) {
        return None;
    }

    let Some(page) = &sample.page else { return Some("there is no page".to_owned()) };
    // A member without a leader gives no number.
    let may_not_know = at == rig.victim && row.tolerates == Some(0) && row.cause.is_some();
    if row.tolerates.is_some() && row.tolerates != sample.tolerates.or(may_not_know.then_some(0)) {
        return Some(format!("the page does not tolerate {:?} failures", row.tolerates));
    }

    let Some(cause) = row.cause else {
        let is_healthy = page.iter().chain(&sample.doctor).all(|it| BUSY_HOST.contains(&it.check.as_str()))
            && rig.terminals[at].put("k", "v");
        return (!is_healthy).then(|| "there is a finding, or a put fails".to_owned());
    };
    let name = format!("b{}", rig.victim);
    let Some(found) = find(page, cause, &name) else { return Some(format!("the page lacks {cause:?}")) };
    if matches!(victim, Victim::RefusesClients(_)) {
        return None;
    }

    if find(&sample.doctor, cause, &name).is_none() {
        return Some(format!("the doctor lacks {cause:?}"));
    }
    if sample.tolerates == Some(0) && !sample.doctor.iter().any(|it| it.check == "quorum") {
        return Some("the doctor does not say that no member may fail".to_owned());
    }

    // The figures and errors after the colon change from one report to the next.
    let headline = found.text.split(": ").next().unwrap_or_default();
    let status = rig.terminals[at].status();
    (!status.contains(headline)).then(|| format!("the status lacks {found:?}:\n{status}"))
}

fn find<'a>(findings: &'a [Finding], cause: Cause, victim: &str) -> Option<&'a Finding> {
    findings.iter().find(|finding| {
        finding.check == cause.check
            && cause.words.iter().all(|word| finding.text.contains(&word.replace("VICTIM", victim)))
    })
}
