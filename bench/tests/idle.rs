//! Runs simulated Kubernetes clusters on Bramble: an idle one at a hundred times the normal speed, and days of a year.
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_bench::load::idle::{self, IdleSummary, Plan, RESOURCES, RequestSet};
use bramble_bench::load::year::Year;
use bramble_bench::versus::{Programs, Rival, Running};
use bramble_proto::etcdserverpb::RangeRequest;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use tonic::Code;
use tonic::transport::Channel;

/// Fast enough that the compaction, every five minutes, happens twice.
const SPEED: f64 = 100.0;
const MEASURED: Duration = Duration::from_secs(7);

/// Uses the server from `BRAMBLE_BIN`, or the one built with this test.
pub fn programs() -> Programs {
    let beside = || Path::new(env!("CARGO_BIN_EXE_load")).with_file_name("bramble");
    let bramble = std::env::var_os("BRAMBLE_BIN").map_or_else(beside, PathBuf::from);
    let bramble_flags = vec!["--media=ssd".to_owned()];
    Programs { bramble, bramble_flags, ..Programs::default() }
}

pub async fn revision(channel: &Channel) -> i64 {
    let get = RangeRequest { key: "any".into(), ..RangeRequest::default() };
    let answer = KvClient::new(channel.clone()).range(get).await.expect("an answer").into_inner();
    answer.header.expect("a header").revision
}

/// Runs the simulation. Returns its results, the number of new revisions, and the result of a read at the first one.
async fn played(asks: RequestSet) -> (IdleSummary, i64, Result<(), Code>) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let server = Running::start(Rival::Bramble, &programs(), dir.path()).await.expect("it serves");
    let mut channels = Vec::new();
    for _ in 0..RESOURCES.len() {
        channels.push(server.connect().await.expect("a connection"));
    }

    let plan = Plan { asks, speed: SPEED, measured: MEASURED, seed: 7 };
    idle::fill(&channels, &plan).await.expect("the objects are put");
    let before = revision(&channels[0]).await;
    let played = idle::play(&channels, &plan).await.expect("it is played");
    let now = revision(&channels[0]).await;
    let first = RangeRequest { key: "any".into(), revision: before, ..RangeRequest::default() };
    let first = KvClient::new(channels[0].clone()).range(first).await;
    (played, now - before, first.map(drop).map_err(|status| status.code()))
}

/// Checks that there are as many revisions as writes. On a busy machine, some writes have no answer yet at the end, and are
/// not counted.
fn assert_one_revision_each(revisions: i64, played: &IdleSummary) {
    let answered = i64::try_from(played.writes.requests.count).expect("few");
    assert!((answered..=answered + answered / 50).contains(&revisions), "{revisions} revisions: {played}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_is_one_revision_that_watches_are_told_and_history_is_compacted() {
    let (played, revisions, first) = played(RequestSet::All).await;
    assert_eq!(played.failed(), 0, "{played}");
    let writes = played.writes.requests.count;
    assert_one_revision_each(revisions, &played);

    // 1.42 writes per second. No watch covers the API server's own leases, 0.2 per second, and the compaction key.
    let expected = MEASURED.as_secs_f64() * SPEED;
    assert!((1.40 * expected..1.45 * expected).contains(&(writes as f64)), "{played}");
    let unwatched = (writes - played.events()) as f64;
    assert!((0.19 * expected..0.22 * expected).contains(&unwatched), "{played}");
    assert!(played.reads.requests.count as f64 > 2.0 * expected, "{played}");
    assert_eq!(first, Err(Code::OutOfRange), "{played}");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_who_knows_puts_alone_nothing_else_is_asked() {
    let (played, revisions, first) = played(RequestSet::PutsAlone).await;
    assert_eq!((played.failed(), played.events()), (0, 0), "{played}");
    assert_one_revision_each(revisions, &played);
    assert_eq!(first, Ok(()), "{played}");
}

/// Each day checks the objects that it finds. Months can only be compared if all days do the same work.
#[tokio::test]
async fn all_days_of_a_year_have_the_same_requests() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let server = Running::start(Rival::Bramble, &programs(), dir.path()).await.expect("it serves");
    let mut year = Year::begin(server.connect().await.expect("a connection")).await.expect("the first days");
    for has_backup in [false, true] {
        if has_backup {
            year.day_with_backup(server.connect().await.expect("a connection")).await.expect("a day");
        } else {
            year.day().await.expect("a day");
        }
        let tally = year.take_tally();
        assert_eq!((tally.latencies_us.len(), tally.writes), (574, 548));
    }
}
