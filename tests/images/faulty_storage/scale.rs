//! The readers' time and memory grow linearly with the keys that were deleted, and with the files of changes.
use std::io::Cursor;
use std::path::Path;

use bramble_core::codec;
use bramble_core::command::{Action, Command, Entry, Origin, Payload, RequestId};
use bramble_core::engine::mem::Mem;
use bramble_core::snapshot::Export;
use bramble_core::snapshot::image::{ApplyNotes, ChangeCollector, ImageExport, Label};
use bramble_core::store::{self, Writer};
use bramble_core::types::{DeleteRequest, KeyRange, LogId, PutRequest};
use bramble_setup::backups::backup_call::ShipRequest;
use bramble_tests::rng::Rng;
use bramble_tests::{child, tools};
use bramble_tools::testing::repository::{ClusterFolder, Recipients, SaveOptions, ship};

use super::storage::{Client, Files, Kind};
use super::{CLUSTER, opened};
use crate::tools::{EXAMPLE_RECIPIENT, example_key};

const RUNS: usize = 3;
/// At ten times the size, a command may take this many times as much.
const FACTOR_MAX: f64 = 15.0;
const COMMANDS: [&str; 3] = [
    "snapshot restore $URL --data-dir $(mktemp -u -p .)",
    "changes $URL --since 30d --endpoints 127.0.0.1:1 --dial-timeout 1ms --command-timeout 1ms",
    "history $URL app/0000000",
];

fn apply(writer: &mut Writer<Mem>, action: Action) {
    let index = writer.applied().map_or(0, |id| id.index + 1);
    let request = RequestId { member: 7, counter: index };
    let command =
        Command { request, origin: Origin::default(), required_version: 1, fence_term: None, action };
    let payload = Payload::Command(codec::encode(&command));
    writer.apply(&[Entry { id: LogId { term: 1, index }, payload }]).expect("memory");
}

fn put(number: u64) -> Action {
    Action::Put(PutRequest {
        key: format!("app/{number:07}").into(),
        value: vec![b'v'; 100].into(),
        ..PutRequest::default()
    })
}

/// Writes an encrypted backup of `keys` keys into `dir`, and one file of changes for each of `files`.
async fn write_repository(dir: &Path, keys: u64, files: impl Iterator<Item = Vec<Action>>) {
    let (mut writer, reader) = store::open(Mem::new()).expect("memory");
    (0..keys).for_each(|number| apply(&mut writer, put(number)));

    let made_at_s = std::time::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() - 20 * 86_400;
    let mut image = Vec::new();
    let label = Label { made_at_s, cluster: CLUSTER.id, member: 9, version: "1.2.3".into() };
    ImageExport::of(reader.view(), label).write_to(&mut image).expect("memory");

    let client = Client::new(Rng::from_seed(1), Kind::Objects, Files::new());
    let mut options = SaveOptions::default();
    options.recipients = Recipients::read(&[EXAMPLE_RECIPIENT.to_owned()], None).expect("a key");
    options.begins_chain = true;
    let saved = ClusterFolder::of(&opened(&client), CLUSTER).save(CLUSTER, Cursor::new(image), options).await;
    let ticket = saved.expect("saved").chain.expect("a ticket");

    let mut collector = ChangeCollector::after(reader.view());
    for (number, actions) in (1..).zip(files) {
        actions.into_iter().for_each(|action| apply(&mut writer, action));
        let now_s = made_at_s + 60 * number;
        collector.collect(&reader.view(), &ApplyNotes::default(), now_s).expect("memory");
        let file = collector.seal(now_s).expect("memory").expect("a change");
        ship(&opened(&client), &ShipRequest { ticket: ticket.clone(), number, span_s: 60 }, &file)
            .await
            .expect("shipped");

        // Each file goes to the disk at once, so that the listings of the storage in memory stay short.
        client.state().files.retain(|path, (bytes, _)| {
            write_file(&dir.join(path), bytes);
            !path.contains("/pieces/") && path.matches('.').count() <= 2
        });
    }
}

fn write_file(path: &Path, bytes: &[u8]) {
    std::fs::create_dir_all(path.parent().expect("a directory"))
        .and_then(|()| std::fs::write(path, bytes))
        .expect("written");
}

/// The median of a command's runs.
struct Cost {
    cpu_s: f64,
    peak_mb: f64,
}

fn measure(time: &Path, dir: &Path, case: &str, words: &str) -> Cost {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        let line = format!(
            "{} -o cost -f '%U %S %M' {} {words} >/dev/null",
            time.display(),
            tools::bramblectl().display()
        );
        let mut shell = child::command("bash");
        shell.args(["-c", &line]).current_dir(dir).env("URL", format!("file://{}/there", dir.display()));
        crate::tools::done(shell.env("BRAMBLE_BACKUP_IDENTITY", example_key()));

        let cost = std::fs::read_to_string(dir.join("cost")).expect("written");
        let numbers: Vec<f64> = cost.split_whitespace().map(|word| word.parse().expect("a number")).collect();
        runs.push(Cost { cpu_s: numbers[0] + numbers[1], peak_mb: numbers[2] * 1024.0 / 1e6 });
    }

    runs.sort_by(|one, other| one.cpu_s.total_cmp(&other.cpu_s));
    let spread = format!("{:.2} to {:.2}", runs[0].cpu_s, runs[RUNS - 1].cpu_s);
    let median = runs.swap_remove(RUNS / 2);
    println!("{case}: {words:.16}: {:.2} s ({spread}), {:.0} MB", median.cpu_s, median.peak_mb);
    median
}

#[tokio::test]
async fn readers_take_linear_time_and_memory() {
    let Some(time) = tools::gnu_time() else { return };
    let delete_all = || {
        std::iter::once(vec![Action::Delete(DeleteRequest {
            range: KeyRange::of_prefix("app/"),
            prev_kv: false,
        })])
    };
    let five_puts = |file: u64| (0..5).map(|number| put((5 * file + number) % 1000)).collect();

    for (kind, sizes) in [("deleted keys", [10_000, 100_000]), ("files", [1440, 14_400])] {
        let mut costs = Vec::new();
        for size in sizes {
            let dir = tempfile::tempdir().expect("a directory");
            let there = dir.path().join("there");
            match kind {
                "files" => write_repository(&there, 1000, (0..size).map(five_puts)).await,
                _ => write_repository(&there, size, delete_all()).await,
            }
            costs.push(COMMANDS.map(|words| measure(&time, dir.path(), &format!("{size} {kind}"), words)));
        }

        // The clock ticks in hundredths of a second.
        for (small, large) in costs[0].iter().zip(&costs[1]) {
            assert!(
                large.cpu_s <= FACTOR_MAX * small.cpu_s.max(0.05)
                    && large.peak_mb <= FACTOR_MAX * small.peak_mb,
                "{kind}"
            );
        }
    }
}
