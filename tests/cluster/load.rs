//! The load generator makes the load that it reports, against a real server.
use std::time::{Duration, Instant};

use bramble_bench::load::{Data, Plan, Summary, Work, fill, run};
use bramble_tests::process::Setup;
use tonic::transport::{Channel, Endpoint};

/// How long a busy machine may stall in every run.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a plan with three watchers, and checks that each put is counted as three events. Events count only if
/// they arrive in the measured time, so a stall spoils a run, but it never adds events.
async fn counts_events(channels: &[Channel], plan: &Plan, mut report: Summary) {
    let begun = Instant::now();
    loop {
        let events = report.events.as_ref().map_or(0, |events| events.count);
        // Events at the beginning and the end of the measured time may be counted on one side only.
        assert!(events < 3 * report.requests.count + 60, "{report}");
        if events + 60 > 3 * report.requests.count {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "{report}");
        report = run(channels, plan).await.expect("nothing stands in its way");
        assert!(report.failed.is_empty(), "{report}");
    }
}

#[tokio::test]
async fn every_kind_of_work_is_done_and_counted() {
    let server = Setup::bramble().in_memory().start();
    let endpoint = Endpoint::from_shared(server.url.clone()).expect("a URL the harness made");
    let channels = [endpoint.connect().await.expect("the server was ready")];
    let data = Data { keys: 50, value_bytes: 256, noise_percent: 50, mixed: false };
    fill(&channels, &data, 1).await.expect("filled");

    let works = [
        Work::Put,
        Work::Get,
        Work::SerializableGet,
        Work::Update,
        Work::List { limit: 10 },
        Work::Watch { watchers: 3 },
        Work::Lease,
    ];

    for work in works {
        let measured = Duration::from_millis(300);
        let warm_up = Duration::from_millis(50);
        let plan =
            Plan { work, data: data.clone(), clients: 4, rate: Some(200.0), measured, warm_up, seed: 1 };
        let report = run(&channels, &plan).await.expect("nothing stands in its way");
        let requests = &report.requests;
        // 200 requests a second for 0.3 s, whether or not some are late.
        assert!((55..=65).contains(&requests.count), "{work:?}: {report}");
        assert!(report.failed.is_empty() && requests.max_us > 0, "{work:?}: {report}");
        assert_eq!(requests.bytes_per_s > 0.0, work != Work::Lease, "{work:?}: {report}");

        match work {
            Work::Watch { .. } => counts_events(&channels, &plan, report).await,
            _ => assert!(report.events.is_none(), "{work:?}: {report}"),
        }
    }

    let mut nobody = Plan {
        work: Work::Put,
        data,
        clients: 2,
        rate: None,
        measured: Duration::from_millis(200),
        warm_up: Duration::ZERO,
        seed: 1,
    };

    drop(server);
    loop {
        let report = run(&channels, &nobody).await.expect("failures are counted");
        assert_eq!(report.requests.count, 0, "{report}");
        if report.failed.values().sum::<u64>() > 0 {
            break;
        }
        // Clients that wake up after the measured time count nothing.
        nobody.measured *= 2;
        assert!(nobody.measured < PATIENCE, "{report}");
    }
}
