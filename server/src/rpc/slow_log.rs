//! Log lines for slow unary requests: the client, the request, its size, and where the time was spent. The lines use
//! etcd's messages and field names, so people and pipelines that read etcd's log can also read Bramble's:
//!
//! | message | when |
//! |---|---|
//! | `request stats` | longer than `--warning-unary-request-duration` |
//! | `trace[…]` | longer than 100 ms: the steps |
//! | `apply request took too long` | a read longer than `--warning-apply-duration`; for writes the apply thread logs it |
//!
//! Only the sizes of values are logged, never the values. For a fast request, the overhead is a few clones of
//! reference-counted bytes.
use std::cell::RefCell;
use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bramble_proto::etcdserverpb as pb;
use bytes::Bytes;
use prost::Message;

use super::Remote;
use crate::trace::{self, Trace};

/// Requests that take longer than this are logged with a trace of their steps. etcd uses the same threshold.
const TRACE_AFTER: Duration = Duration::from_millis(100);
/// Maximum number of compares, and of operations per branch, that are logged for a transaction.
const OPS_SHOWN: usize = 16;
/// Maximum number of key bytes that are logged. A key can be as large as a whole request, and such keys must not flood
/// the log.
const KEY_SHOWN: usize = 256;

tokio::task_local! {
    static CURRENT: RefCell<Option<Request>>;
}

/// Durations above which a request is considered slow; zero disables a threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Any unary request.
    pub request: Duration,
    /// A read.
    pub apply: Duration,
}

impl Default for Thresholds {
    fn default() -> Self {
        Thresholds { request: Duration::from_millis(300), apply: Duration::from_millis(100) }
    }
}

impl Thresholds {
    /// Returns the lowest threshold that is enabled.
    fn least(&self) -> Duration {
        let set = [self.request, self.apply, TRACE_AFTER].into_iter().filter(|after| !after.is_zero());
        set.min().unwrap_or(TRACE_AFTER)
    }
}

/// A summary of a request, without its values.
#[derive(Clone, Debug)]
struct Request {
    what: What,
    bytes: usize,
    /// Number of records returned or deleted; -1 if unknown.
    records: i64,
}

#[derive(Clone, Debug)]
enum What {
    Range { key: Bytes, range_end: Bytes, limit: i64, revision: i64, serializable: bool },
    Put { key: Bytes, value_bytes: usize, lease: i64 },
    Delete { key: Bytes, range_end: Bytes },
    Txn(Box<TxnSummary>, bool),
    Other,
}

/// What the log shows of a transaction.
#[derive(Clone, Debug)]
pub(super) struct TxnSummary {
    bytes: usize,
    compare: Shown<pb::Compare>,
    success: Shown<pb::RequestOp>,
    failure: Shown<pb::RequestOp>,
}

/// The beginning of a list.
#[derive(Clone, Debug)]
struct Shown<T> {
    first: Vec<T>,
    count: usize,
}

impl<T> Shown<T> {
    fn of(all: &[T], copy: impl Fn(&T) -> T) -> Shown<T> {
        Shown { first: all.iter().take(OPS_SHOWN).map(copy).collect(), count: all.len() }
    }
}

impl TxnSummary {
    pub(super) fn of(txn: &pb::TxnRequest) -> TxnSummary {
        use pb::request_op::Request::RequestTxn;
        let without_nested = |op: &pb::RequestOp| match op.request {
            Some(RequestTxn(_)) => pb::RequestOp { request: Some(RequestTxn(pb::TxnRequest::default())) },
            _ => op.clone(),
        };
        TxnSummary {
            bytes: txn.encoded_len(),
            compare: Shown::of(&txn.compare, Clone::clone),
            success: Shown::of(&txn.success, without_nested),
            failure: Shown::of(&txn.failure, without_nested),
        }
    }
}

/// Records that the current request is a range request.
pub(super) fn note_range(request: &pb::RangeRequest) {
    let key = request.key.clone();
    let range_end = request.range_end.clone();
    let pb::RangeRequest { limit, revision, serializable, .. } = *request;
    note(request.encoded_len(), || What::Range { key, range_end, limit, revision, serializable });
}

/// Records that the current request is a put.
pub(super) fn note_put(request: &pb::PutRequest) {
    let key = request.key.clone();
    let value_bytes = request.value.len();
    let lease = request.lease;
    note(request.encoded_len(), || What::Put { key, value_bytes, lease });
}

/// Records that the current request is a delete.
pub(super) fn note_delete(request: &pb::DeleteRangeRequest) {
    let key = request.key.clone();
    let range_end = request.range_end.clone();
    note(request.encoded_len(), || What::Delete { key, range_end });
}

/// Records that the current request is a transaction.
pub(super) fn note_txn(summary: TxnSummary, read_only: bool) {
    note(summary.bytes, || What::Txn(Box::new(summary), read_only));
}

fn note(bytes: usize, what: impl FnOnce() -> What) {
    let _ = CURRENT.try_with(|request| {
        *request.borrow_mut() = Some(Request { what: what(), bytes, records: 0 });
    });
}

/// Stores the number of records that the current request returned or deleted.
pub(super) fn note_records(records: i64) {
    let _ = CURRENT.try_with(|request| {
        if let Some(request) = request.borrow_mut().as_mut() {
            request.records = records;
        }
    });
}

impl What {
    fn kind(&self) -> &'static str {
        match self {
            What::Range { .. } => "range",
            What::Put { .. } => "put",
            What::Delete { .. } => "delete_range",
            What::Txn(_, true) => "read-only-txn",
            What::Txn(_, false) => "transaction",
            What::Other => "request",
        }
    }

    /// Returns etcd's log prefix for a slow read.
    fn read_prefix(&self) -> Option<&'static str> {
        match self {
            What::Range { .. } => Some("read-only range "),
            What::Txn(_, true) => Some("read-only txn "),
            What::Put { .. } | What::Delete { .. } | What::Txn(_, false) | What::Other => None,
        }
    }

    /// The number of requested changes; -1 if the request is unknown.
    fn count(&self) -> i64 {
        match self {
            What::Range { .. } | What::Delete { .. } => 0,
            What::Put { .. } => 1,
            What::Txn(txn, _) => txn.success.count.max(txn.failure.count) as i64,
            What::Other => -1,
        }
    }
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            What::Range { key, range_end, limit, revision, serializable } => {
                write_keys(f, key, range_end)?;
                write_unless_zero(f, "limit", *limit)?;
                write_unless_zero(f, "revision", *revision)?;
                if *serializable { f.write_str("serializable:true ") } else { Ok(()) }
            }
            What::Put { key, value_bytes, lease } => {
                write!(f, "key:\"{}\" value_size:{value_bytes} ", Key(key))?;
                write_unless_zero(f, "lease", *lease)
            }
            What::Delete { key, range_end } => write_keys(f, key, range_end),
            What::Txn(txn, _) => write_txn(f, txn),
            What::Other => Ok(()),
        }
    }
}

/// A key, escaped for the log. A long key is truncated and followed by its length.
struct Key<'a>(&'a [u8]);

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(KEY_SHOWN)];
        write!(f, "{}", shown.escape_ascii())?;
        if shown.len() < self.0.len() { write!(f, "… ({} bytes)", self.0.len()) } else { Ok(()) }
    }
}

fn write_keys(f: &mut impl fmt::Write, key: &[u8], range_end: &[u8]) -> fmt::Result {
    write!(f, "key:\"{}\" ", Key(key))?;
    if range_end.is_empty() { Ok(()) } else { write!(f, "range_end:\"{}\" ", Key(range_end)) }
}

fn write_rest(f: &mut impl fmt::Write, count: usize) -> fmt::Result {
    if count > OPS_SHOWN { write!(f, "and {} more ", count - OPS_SHOWN) } else { Ok(()) }
}

fn write_unless_zero(f: &mut impl fmt::Write, name: &str, number: i64) -> fmt::Result {
    if number == 0 { Ok(()) } else { write!(f, "{name}:{number} ") }
}

/// Formats a transaction. Shows the keys of comparisons and the keys and sizes of operations, but omits the contents of
/// nested transactions.
fn write_txn(f: &mut impl fmt::Write, txn: &TxnSummary) -> fmt::Result {
    f.write_str("compare:<")?;
    for compare in &txn.compare.first {
        write_keys(f, &compare.key, &compare.range_end)?;
    }

    write_rest(f, txn.compare.count)?;
    for (branch, ops) in [("success", &txn.success), ("failure", &txn.failure)] {
        write!(f, "> {branch}:<")?;
        ops.first.iter().try_for_each(|op| write_op(f, op))?;
        write_rest(f, ops.count)?;
    }
    f.write_str(">")
}

fn write_op(f: &mut impl fmt::Write, op: &pb::RequestOp) -> fmt::Result {
    use pb::request_op::Request;
    match &op.request {
        Some(Request::RequestRange(range)) => {
            f.write_str("request_range:<")?;
            write_keys(f, &range.key, &range.range_end)?;
        }
        Some(Request::RequestPut(put)) => {
            let key = Key(&put.key);
            let value_bytes = put.value.len();
            write!(f, "request_put:<key:\"{key}\" value_size:{value_bytes} ")?;
        }
        Some(Request::RequestDeleteRange(delete)) => {
            f.write_str("request_delete_range:<")?;
            write_keys(f, &delete.key, &delete.range_end)?;
        }
        Some(Request::RequestTxn(_)) => f.write_str("request_txn:<…")?,
        None => f.write_str("<")?,
    }
    f.write_str("> ")
}

/// Runs a unary call. Returns a report for the log if it was slow.
pub(super) async fn observe<T>(
    serving: impl Future<Output = T>,
    path: &'static str,
    remote: Option<Remote>,
    thresholds: Thresholds,
) -> (T, Option<Box<SlowCallReport>>) {
    let noted = async move {
        let response = serving.await;
        (response, CURRENT.with(|request| request.borrow_mut().take()))
    };
    let ((response, request), trace) = trace::record(CURRENT.scope(RefCell::new(None), noted)).await;
    let took = trace.elapsed();
    if took < thresholds.least() {
        return (response, None);
    }

    let request = request.unwrap_or(Request { what: What::Other, bytes: 0, records: -1 });
    let report = SlowCallReport { path, remote, request, took, trace, thresholds, response_bytes: 0 };
    (response, Some(Box::new(report)))
}

/// The log lines for a slow request. They are written on drop, which happens when the response is complete or the
/// client has stopped waiting for it.
pub(super) struct SlowCallReport {
    path: &'static str,
    remote: Option<Remote>,
    request: Request,
    took: Duration,
    trace: Trace,
    thresholds: Thresholds,
    /// Bytes of the response so far.
    pub(super) response_bytes: u64,
}

impl Drop for SlowCallReport {
    fn drop(&mut self) {
        self.write();
    }
}

impl SlowCallReport {
    fn write(&self) {
        let began = SystemTime::now().checked_sub(self.took).unwrap_or(SystemTime::UNIX_EPOCH);
        let start = humantime::format_rfc3339_micros(began);
        let took = self.took;
        let what = &self.request.what;
        let exceeds = |after: Duration| !after.is_zero() && took > after;
        if exceeds(self.thresholds.request) {
            let remote = self.remote.as_ref().map(ToString::to_string).unwrap_or_default();
            tracing::warn!(
                "start time" = %start,
                "time spent" = ?took,
                "remote" = remote,
                "response type" = self.path,
                "request count" = what.count(),
                "request size" = self.request.bytes,
                "response count" = self.request.records,
                "response size" = self.response_bytes,
                "request content" = %what,
                "request stats"
            );
        }

        if let Some(prefix) = what.read_prefix().filter(|_| exceeds(self.thresholds.apply)) {
            tracing::warn!(
                "took" = ?took,
                "expected-duration" = ?self.thresholds.apply,
                "prefix" = prefix,
                "request" = %what,
                "response" = format!("range_response_count:{} size:{}", self.request.records, self.response_bytes),
                "apply request took too long"
            );
        }

        if took > TRACE_AFTER || exceeds(self.thresholds.request) {
            self.write_trace(&start.to_string());
        }
    }

    fn write_trace(&self, start: &str) {
        /// Assigns each trace in this process a number, so that the log lines for one trace can be found.
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let mut detail = String::new();

        // Writing to a string cannot fail.
        let _ = write!(
            detail,
            "{{{} response_count:{}; response_size:{}; }}",
            self.request.what, self.request.records, self.response_bytes
        );

        tracing::info!(
            "detail" = detail,
            "duration" = ?self.took,
            "start" = start,
            "steps" = %self.trace,
            "step_count" = self.trace.steps().count(),
            "trace[{number}] {}",
            self.request.what.kind()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_requests_are_not_written_out() {
        let key = Bytes::from(vec![0xff; 1 << 20]);
        let shown = format!("{}… (1048576 bytes)", "\\xff".repeat(KEY_SHOWN));
        let what = What::Put { key: key.clone(), value_bytes: 7, lease: 0 };
        assert_eq!(what.to_string(), format!("key:\"{shown}\" value_size:7 "));

        let what = What::Delete { key: key.clone(), range_end: key.clone() };
        assert_eq!(what.to_string(), format!("key:\"{shown}\" range_end:\"{shown}\" "));
        let compare = pb::Compare { key: key.clone(), range_end: key.clone(), ..Default::default() };
        let put = pb::PutRequest { key, ..Default::default() };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        let txn = pb::TxnRequest {
            compare: vec![compare; 1000],
            success: vec![op.clone(); 1000],
            failure: vec![op; 17],
        };

        let written = What::Txn(Box::new(TxnSummary::of(&txn)), false).to_string();
        let keys_shown = 4 * OPS_SHOWN;
        assert!(written.len() < keys_shown * (shown.len() + 100), "{} bytes", written.len());
        assert_eq!(written.matches("and 984 more ").count(), 2, "compares and operations");
        assert!(written.ends_with("and 1 more >"));
    }

    #[test]
    fn an_ordinary_key_is_written_whole() {
        let key = "k".repeat(KEY_SHOWN);
        let what = What::Delete { key: key.clone().into(), range_end: Bytes::new() };
        assert_eq!(what.to_string(), format!("key:\"{key}\" "));
    }
}
