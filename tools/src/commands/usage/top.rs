//! `top`: watches a running store, and shows what is written to it.
use std::cell::RefCell;
use std::io::{IsTerminal, stdout};
use std::time::Duration;

use bramble_core::types::KeyRange;
use bramble_health::text::count;
use bramble_proto::mvccpb::Event;
use clap::Args;
use futures_util::future::select_all;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::breakdown::{Breakdown, Columns, UsageCell, parse_limit};
use super::card_share::{CardShare, FLUSH_BYTES};
use super::readable::{ReadableKeys, first_key};
use super::tally::{Amount, Occurs};
use crate::cli::bytes::human;
use crate::cli::duration;
use crate::cli::interruption::Interruption;
use crate::cli::report::{CommandResult, Failure, Output};
use crate::client::Connection;
use crate::client::changes::{RangeUpdate, ResumingWatch};
use crate::client::long_session::LongSession;
use crate::client::session::Session;
use crate::commands::status::wear::{self, Wear};

/// How long the command watches if it has neither `--for` nor a terminal.
const DEFAULT_DURATION: Duration = Duration::from_secs(30);
const REFRESH_EVERY: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Arguments of `top`.
#[derive(Debug, Args)]
pub struct Top {
    /// Only keys with this prefix, such as /registry/leases/
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// How long to watch [default: until interrupted on a terminal, otherwise 30s]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Rows in each table
    #[arg(long, default_value = "5", value_name = "ROWS", value_parser = parse_limit)]
    limit: usize,
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration = duration::parse(text).ok().filter(|duration| !duration.is_zero());
    duration.ok_or("expected a time above zero, such as 30s or 5m")
}

impl Top {
    /// Runs the command, and prints its result. An interruption only ends the watch early.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub async fn run(&self, connection: &Connection, output: Output) -> CommandResult {
        let mut session = LongSession::open(connection).await?;
        let keys = ReadableKeys::find(&session.current(), connection, &self.prefix).await?;
        let mut interruption = Interruption::catch("the watch has ended")?;
        let observation = Observation {
            begun: Instant::now(),
            breakdown: RefCell::new(Breakdown::new(&keys.root, &self.prefix, Occurs::Repeatedly)),
            member: session.current(),
            first_wear: wear::fetch(session.current().channel()).await,
            is_restricted: keys.is_restricted,
            limit: self.limit,
        };

        let refreshes = output == Output::Text && stdout().is_terminal();
        let duration = self.duration.unwrap_or(if refreshes { Duration::MAX } else { DEFAULT_DURATION });
        if !refreshes && self.duration.is_none() {
            eprintln!("Watching for {}; --for sets another time.", duration::text(duration));
        }

        let watch = |range| Box::pin(observation.count_writes(session.clone(), range, keys.revision + 1));
        let watches = select_all(keys.ranges.iter().map(watch));
        let until_end = async {
            sleep(duration.saturating_sub(observation.begun.elapsed())).await;
            Ok(())
        };
        tokio::select! {
            (Err(failure), ..) = watches => return Err(failure),
            () = observation.keep_refreshing(), if refreshes => {}
            _ = interruption.run(until_end) => {}
        }

        let rates = observation.rates().await;
        match output {
            Output::Text if refreshes => print!("{CLEAR_SCREEN}{}", observation.text(&rates)),
            Output::Text => print!("{}", observation.text(&rates)),
            Output::Json => println!("{}", observation.json(&rates)),
        }

        // A watch waits for a cluster that is down, whose silence must not pass for a store without writes.
        let range = &keys.ranges[0];
        let answer = session.call(|session| async move { first_key(&session, range).await });
        match timeout(connection.command_timeout, answer).await {
            Ok(answer) => answer.map(|_| None),
            Err(_) => Err(Failure::new(
                "the cluster no longer answers, so these figures may lack writes; `bramblectl status` shows why",
            )),
        }
    }
}

/// The writes since the command began.
struct Observation {
    begun: Instant,
    breakdown: RefCell<Breakdown>,
    /// The member whose device the estimates are for.
    member: Session,
    /// `None` for etcd.
    first_wear: Option<Wear>,
    is_restricted: bool,
    limit: usize,
}

impl Observation {
    /// Counts the writes to a range, until an error that a new session cannot mend.
    async fn count_writes(
        &self,
        mut session: LongSession,
        range: &KeyRange,
        start_revision: i64,
    ) -> Result<!, Failure> {
        let (key, range_end) = range.to_wire();
        let mut watch = ResumingWatch::new(key.clone(), range_end.clone(), start_revision);
        loop {
            match watch.next(&mut session).await? {
                RangeUpdate::Events(events) => self.add(&events),
                RangeUpdate::Compacted(revision) => {
                    eprintln!(
                        "Warning: writes before revision {revision} were compacted before they were counted"
                    );
                    watch = ResumingWatch::new(key.clone(), range_end.clone(), revision);
                }
            }
        }
    }

    fn add(&self, events: &[Event]) {
        let changes: Vec<_> = events.iter().filter_map(|event| event.kv.as_ref()).collect();
        let mut breakdown = self.breakdown.borrow_mut();

        for revision in changes.chunk_by(|one, next| one.mod_revision == next.mod_revision) {
            // The changes of a transaction share one flush.
            let overhead_bytes = FLUSH_BYTES / revision.len() as u64;
            for kv in revision {
                let bytes = (kv.key.len() + kv.value.len()) as u64;
                breakdown.add(&kv.key, Amount { count: 1, bytes, overhead_bytes });
            }
        }
    }

    async fn keep_refreshing(&self) {
        println!("{CLEAR_SCREEN}Watching; Ctrl-C ends it.");
        loop {
            sleep(REFRESH_EVERY).await;
            let rates = self.rates().await;
            print!("{CLEAR_SCREEN}{}", self.text(&rates));
        }
    }

    async fn rates(&self) -> WriteRates {
        let seconds = self.begun.elapsed().as_secs_f64();
        let Some(first) = &self.first_wear else { return WriteRates { seconds, card: None } };

        let last = wear::fetch(self.member.channel()).await;
        let watched_cost = self.breakdown.borrow().total.weight();
        WriteRates { seconds, card: last.and_then(|last| CardShare::between(first, &last, watched_cost)) }
    }

    fn text(&self, rates: &WriteRates) -> String {
        let breakdown = self.breakdown.borrow();
        let total = breakdown.total;
        let whose = if self.is_restricted { " to keys that this user may read" } else { "" };
        let summary = format!(
            "{}{whose} in {:.0} s: {:.2} writes and {} per second\n",
            count(total.count, "write"),
            rates.seconds,
            total.count as f64 / rates.seconds,
            human((total.bytes as f64 / rates.seconds) as u64),
        );

        let legend = if rates.card.is_some() && total.count > 0 {
            format!("CARD/DAY and SHARE estimate what {} writes to its device.\n", self.member.endpoint())
        } else {
            String::new()
        };
        summary + &legend + &breakdown.text(self.limit, rates)
    }

    fn json(&self, rates: &WriteRates) -> Value {
        let mut json = self.breakdown.borrow().json(self.limit, rates);
        json.insert("seconds".into(), rates.seconds.into());
        json.insert("restricted".into(), self.is_restricted.into());
        json.into()
    }
}

/// Turns amounts into rates.
struct WriteRates {
    seconds: f64,
    card: Option<CardShare>,
}

impl Columns for WriteRates {
    fn cells(&self, amount: Amount, _is_group: bool) -> Vec<UsageCell> {
        let cell = |heading, text, json_name, json| UsageCell { heading, text, json_name, json };
        let writes = amount.count as f64 / self.seconds;
        let bytes = amount.bytes as f64 / self.seconds;
        let mut cells = vec![
            cell("WRITES", amount.count.to_string(), "writes", amount.count.into()),
            cell("WRITES/S", format!("{writes:.2}"), "writes_per_second", writes.into()),
            cell("BYTES/S", human(bytes as u64), "bytes_per_second", bytes.into()),
        ];

        if let Some(card) = &self.card {
            let per_day = card.bytes_per_day(amount.weight(), self.seconds);
            let share = card.share(amount.weight());
            cells.push(cell("CARD/DAY", human(per_day), "card_bytes_per_day", per_day.into()));
            cells.push(cell("SHARE", format!("{:.0} %", 100.0 * share), "card_share", share.into()));
        }
        cells
    }
}
