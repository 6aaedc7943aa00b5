//! `bramblectl` with output that nobody reads.
use std::process::Stdio;

use bramble_tests::child;
use bramble_tests::process::Setup;
use bramble_tests::tools;

fn closed() -> Stdio {
    std::io::pipe().expect("a pipe").1.into()
}

#[test]
fn a_closed_pipe_ends_output_quietly_and_no_other_work() {
    let server = Setup::bramble().start();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let command = |line: &str| {
        let mut command = child::command(tools::bramblectl());
        command.current_dir(dir.path()).env("ETCDCTL_ENDPOINTS", &server.url).args(line.split(' '));
        command
    };

    let cases = [
        ("put a b", 141),
        ("watch a --rev=1", 141),
        ("elect e me", 141),
        ("status", 0),
        ("snapshot save image", 0),
        ("snapshot restore image --data-dir=restored", 0),
        ("check --data-dir=restored", 0),
        ("keys image", 141),
        ("cat image a", 141),
        ("export image --format=jsonl", 141),
        ("completion bash", 0),
        ("version", 0),
        ("--help", 141),
    ];

    for (line, code) in cases {
        let output = command(line).stdout(closed()).output().expect("it runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let of_restore = ["Using image: ", "Warning: this machine takes the cluster's place", "For a drill"];
        let complaint = stderr.lines().find(|line| !of_restore.iter().any(|start| line.starts_with(start)));
        assert_eq!((output.status.code(), complaint), (Some(code), None), "{line}");
    }

    assert_eq!(
        command("get e --prefix").output().expect("it runs").stdout,
        b"",
        "the candidate has resigned"
    );

    for (line, code) in
        [("get", 128), ("keys absent", 1), ("status --nonsense", 2), ("snapshot save second", 0)]
    {
        let status = command(line).stdout(closed()).stderr(closed()).status().expect("it runs");
        assert_eq!(status.code(), Some(code), "{line}");
    }

    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let output = command("status").stdout(full).output().expect("it runs");
    assert!(output.status.code() == Some(1) && output.stderr.starts_with(b"Error: "), "{output:?}");
}
