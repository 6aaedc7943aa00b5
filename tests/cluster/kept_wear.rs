//! The wear counters describe the card, and so outlast the stores on it.
use std::time::Duration;

use bramble_tests::process::{Server, Setup};
use bramble_tests::witness::bramblectl;
use bramble_tests::{child, tools};
use serde_json::Value;

fn counted_writes(server: &Server) -> u64 {
    let status = bramblectl(&server.url, "status -o json").unwrap_or_else(|text| text);
    let status: Value = serde_json::from_str(&status).expect("JSON");
    status["card"]["windows"]["all"]["writes"].as_u64().unwrap_or_else(|| panic!("{status:#}"))
}

#[test]
fn the_wear_counters_outlast_a_restore_and_a_set_aside() {
    let home = tempfile::tempdir().expect("a directory");
    let member = Setup::bramble().data_dir(&home.path().join("data"));
    let restore = "snapshot restore backup --yes";

    let mut writes = 0;
    for commands in [&[restore][..], &[restore, restore], &["set-aside"], &[]] {
        let mut server = member.clone().arg("--force-new-cluster").start();
        bramblectl(&server.url, "put lamp on").expect("written");
        writes += 1;
        assert_eq!(counted_writes(&server), writes, "before {commands:?}");

        bramblectl(&server.url, &format!("snapshot save {}/backup", home.path().display())).expect("saved");
        server.terminate(Duration::from_secs(60)).expect("it stops");
        for words in commands {
            let mut command = child::command(tools::bramblectl());
            command.current_dir(home.path()).args(words.split(' ')).arg("--data-dir=data");
            let output = command.output().expect("it runs");
            assert!(output.status.success(), "{words}: {output:?}");
        }
    }
}
