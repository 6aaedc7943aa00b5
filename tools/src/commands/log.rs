//! `bramblectl log`: lists the entries in the write-ahead log of a stopped server.
//!
//! It reads, prints and frees one frame at a time, so memory does not grow with the log.
use std::fmt::Write as _;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use bramble_core::command::{Action, Entry, Payload};
use bramble_core::repair::HeldLog;
use bramble_core::types::{KeyRange, Op, PutRequest, RangeEnd, TxnRequest};
use bramble_core::{codec, shell};
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use crate::cli::jsonl::text_or_base64;
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Output, printable};

/// Commands that read the log.
#[derive(Debug, Subcommand)]
pub enum LogVerb {
    /// Lists the entries of the log, oldest first: index, term, kind, and the keys that it may write
    Dump(Dump),
}

/// Arguments of `log dump`.
#[derive(Debug, Args)]
pub struct Dump {
    /// The data directory of a stopped server
    #[arg(long, env = "ETCD_DATA_DIR")]
    data_dir: PathBuf,
    /// The partition that holds the log, if the server runs with this flag
    #[arg(long, env = "ETCD_LOG_PARTITION")]
    log_partition: Option<PathBuf>,
    /// Index of the first entry to list
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Lists at most this many entries
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true)]
    limit: u64,
    /// Also shows values
    #[arg(long)]
    values: bool,
}

/// A key or range that an entry may write, and the value of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyWrite {
    range: KeyRange,
    value: Option<Bytes>,
}

impl LogVerb {
    /// Returns the data directory that the command works on.
    pub fn data_dir(&self) -> &Path {
        let LogVerb::Dump(dump) = self;
        &dump.data_dir
    }

    /// Returns the partition that holds the log.
    pub fn log_partition(&self) -> Option<&Path> {
        let LogVerb::Dump(dump) = self;
        dump.log_partition.as_deref()
    }

    /// Runs the command, which prints its own output.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub fn run(&self, output: Output) -> CommandResult {
        match self {
            LogVerb::Dump(dump) => dump.run(output),
        }
    }
}

impl Dump {
    fn run(&self, output: Output) -> CommandResult {
        let held = HeldLog::take(&self.data_dir, self.log_partition.as_deref())?;
        let log = held.log();
        let mut out = BufWriter::new(Stdout);
        let mut next = log.next(self.from);
        let mut left = self.limit;
        while let Some(first) = next.filter(|_| left > 0) {
            let entries = log.entries_from(first)?;
            let behind = entries.last().map_or(first, |entry| entry.id.index) + 1;
            for entry in entries.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
                self.print(entry, output, &mut out)?;
                left -= 1;
            }
            next = log.next(behind);
            if let Some(next) = next.filter(|next| *next > behind && left > 0) {
                print_gap(behind, next - 1, output, &mut out)?;
            }
        }

        out.flush()?;
        match log.damage() {
            None => Ok(None),
            Some(damage) => Err(Failure::new(format!(
                "{damage}; only the readable entries were listed. To see what a repair would recover, run: {}",
                shell::command("bramblectl repair --data-dir {}", &[&self.data_dir])
            ))),
        }
    }

    fn print(&self, entry: &Entry, output: Output, out: &mut dyn Write) -> io::Result<()> {
        let (kind, writes) = self.read(entry);
        let index = entry.id.index;
        let term = entry.id.term;
        match output {
            Output::Text => {
                let writes: Vec<String> = writes.iter().map(text).collect();
                writeln!(out, "{}", format!("{index}\t{term}\t{kind}\t{}", writes.join(", ")).trim_end())?;
            }
            Output::Json => {
                let keys: Vec<Value> = writes.iter().map(to_json).collect();
                writeln!(out, "{}", json!({ "index": index, "term": term, "kind": kind, "keys": keys }))?;
            }
        }
        Ok(())
    }

    /// Returns the entry's type, using etcd's name where one exists, and the keys that the entry may write.
    fn read(&self, entry: &Entry) -> (&'static str, Vec<KeyWrite>) {
        let command = match &entry.payload {
            Payload::Blank => return ("Blank", Vec::new()),
            Payload::Membership(_) => return ("Membership", Vec::new()),
            Payload::Command(bytes) => match codec::decode_entry(bytes.clone()) {
                Ok((_, command)) => command,
                // This entry was written by a newer version of Bramble; the remaining entries can still be read.
                Err(_) => return ("Unknown", Vec::new()),
            },
        };

        let mut writes = Vec::new();
        match &command.action {
            Action::Put(put) => self.put(put, &mut writes),
            Action::Delete(delete) => self.add(delete.range.clone(), None, &mut writes),
            Action::Txn(txn) => self.txn(txn, &mut writes),
            Action::Compact { .. }
            | Action::LeaseGrant { .. }
            | Action::LeaseRevoke { .. }
            | Action::LeaseCheckpoint { .. }
            | Action::Auth(_)
            | Action::Alarm(_)
            | Action::Downgrade(_) => {}
        }
        (command.action.op(), writes)
    }

    /// Adds the keys of both branches, because the log does not record which branch ran.
    fn txn(&self, txn: &TxnRequest, writes: &mut Vec<KeyWrite>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(_) => {}
                Op::Put(put) => self.put(put, writes),
                Op::Delete(delete) => self.add(delete.range.clone(), None, writes),
                Op::Txn(txn) => self.txn(txn, writes),
            }
        }
    }

    fn put(&self, put: &PutRequest, writes: &mut Vec<KeyWrite>) {
        let value = (self.values && !put.ignore_value).then(|| put.value.clone());
        self.add(KeyRange::of_key(&put.key), value, writes);
    }

    fn add(&self, range: KeyRange, value: Option<Bytes>, writes: &mut Vec<KeyWrite>) {
        let one = KeyWrite { range, value };
        if !writes.contains(&one) {
            writes.push(one);
        }
    }
}

fn print_gap(first: u64, last: u64, output: Output, out: &mut dyn Write) -> io::Result<()> {
    match output {
        Output::Text => writeln!(out, "entries {first} to {last} are unreadable"),
        Output::Json => writeln!(out, "{}", json!({ "missing": { "first": first, "last": last } })),
    }
}

fn text(writes: &KeyWrite) -> String {
    let mut text = printable(&writes.range.start);
    match &writes.range.end {
        RangeEnd::Single => {}
        // Writing to a string cannot fail.
        RangeEnd::Before(end) => drop(write!(text, " up to {} (exclusive)", printable(end))),
        RangeEnd::Open => text.push_str(" and all later keys"),
    }

    if let Some(value) = &writes.value {
        let _ = write!(text, " = {}", printable(value));
    }
    text
}

fn to_json(writes: &KeyWrite) -> Value {
    let mut fields = Map::new();
    fields.insert("key".into(), text_or_base64(&writes.range.start));
    match &writes.range.end {
        RangeEnd::Single => {}
        RangeEnd::Before(end) => drop(fields.insert("end".into(), text_or_base64(end))),
        RangeEnd::Open => drop(fields.insert("end".into(), Value::Null)),
    }

    if let Some(value) = &writes.value {
        fields.insert("value".into(), text_or_base64(value));
    }
    fields.into()
}
