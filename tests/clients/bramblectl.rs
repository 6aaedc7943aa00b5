//! Compares bramblectl's commands with etcdctl's: both programs run the same scripts, each on a new server on
//! the same ports, so that ids are equal. Exit status, output and error messages must be equal byte for byte.
//!
//! These differences are allowed, and removed before the comparison:
//!
//! | difference | removed by |
//! |---|---|
//! | ids that a server chooses (leases, added members), terms, times | `mask.rs` |
//! | the program's name, and the help after an error in the command line | this file |
//! | the reason why bramblectl could not reach an endpoint, and etcdctl's warning before it deletes a range | this file |
//! | a space in an alarm, which Go's protobuf library adds in some builds | this file |
//! | bramblectl's list of the members after an unknown ID or name | this file |
//! | lines of etcdctl's log | `etcdctl.rs` |
//! | the order of members and the width of their column, which depend on their ids | this file |
//! | sizes and hashes | steps marked `shape` |
use std::path::{Path, PathBuf};

use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::tools;

use crate::etcd_names::Renamed;
use crate::etcdctl::{Session, must_be_equal, script_of};
use crate::script::Step;

#[test]
fn keys() {
    same_as(tools::etcdctl_model(), Setup::bramble(), "etcdctl.script");
}

#[test]
fn users() {
    same_as(tools::etcdctl_model(), Setup::bramble(), "etcdctl_auth.script");
}

#[test]
fn every_format_of_every_answer() {
    let notifies = Setup::bramble().arg("--experimental-watch-progress-notify-interval=200ms");
    same_as(tools::etcdctl_model(), notifies, "bramblectl.script");
}

#[test]
fn bounds_of_revisions_as_newer_etcdctls_have_them() {
    same_as(tools::etcdctl_newest(), Setup::bramble(), "bramblectl_bounds.script");
}

#[test]
fn downgrades() {
    same_as(tools::etcdctl_newest(), Setup::bramble(), "bramblectl_downgrade.script");
}

#[test]
fn alarms() {
    let full = Setup::bramble().arg("--quota-backend-bytes=1");
    let answers = same_as(tools::etcdctl_model(), full, "bramblectl_alarms.script");
    assert!(
        answers.is_empty() || answers.iter().any(|answer| answer.contains("alarm:NOSPACE")),
        "{answers:?}"
    );
}

/// Runs on etcd, where members can be added without starting them.
#[test]
fn members() {
    let Some(etcd) = Setup::plain_etcd() else { return };
    same_as(tools::etcdctl_model(), etcd, "bramblectl_members.script");
}

#[test]
fn certificates() {
    let Some(model) = tools::etcdctl_model() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certs = Certs::make(dir.path());
    let server = certs.server_flags().into_iter().fold(Setup::bramble().https(), Setup::arg).start();
    let [ca, cert, key] =
        [&certs.authority, &certs.client_cert, &certs.client_key].map(|path| path.display());
    let url = server.url.clone();
    let bare = server.address();

    let lines = [
        (0, format!("put a 1 --endpoints={url} --cacert={ca} --cert={cert} --key={key}")),
        (0, format!("get a --endpoints={bare} --cacert={ca} --cert={cert} --key={key}")),
        (0, format!("get a --endpoints={url} --insecure-skip-tls-verify --cert={cert} --key={key}")),
        (1, format!("get a --endpoints={url} --command-timeout=1s --cert={cert} --key={key}")),
        (1, format!("get a --endpoints={bare} --command-timeout=1s")),
        (128, format!("get a --endpoints={url} --cacert={ca}-absent")),
    ];

    for (code, line) in lines {
        let run = |program: &Path| {
            let output = child::command(program).args(line.split(' ')).output().expect("it runs");
            (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
        };
        let expected = run(&model);
        let found = run(&tools::bramblectl());
        assert_eq!(expected.0, Some(code), "{line}: {expected:?}");
        assert_eq!(expected, found, "{line}");
    }
}

/// Compares the program with `model` as bramblectl, and with the newest etcdctl under that name. Returns bramblectl's
/// answers; nothing if a program is missing.
fn same_as(model: Option<PathBuf>, setup: Setup, script: &str) -> Vec<String> {
    let (Some(model), Some(newest)) = (model, tools::etcdctl_newest()) else { return Vec::new() };
    let mut steps = script_of(script);
    // The keys of locks contain random lease IDs.
    steps.retain(|step| !step.line.starts_with("lock "));

    std::thread::scope(|scope| {
        scope.spawn(|| compare(&newest, &Renamed::to("etcdctl").path, setup.clone(), &steps));
        compare(&model, &tools::bramblectl(), setup.clone(), &steps)
    })
}

pub fn compare(model: &Path, ours: &Path, setup: Setup, steps: &[Step]) -> Vec<String> {
    let setup = setup.in_memory().arg("--bcrypt-cost=4");
    let ports = (free_port(), free_port());
    let answers = |program| {
        let server = setup.clone().start_on(ports);
        let answers = Session::new(program, setup.clone(), server).with_columns().answers(steps);
        answers.into_iter().map(|answer| comparable(&answer)).collect::<Vec<_>>()
    };

    let expected = answers(model);
    let found = answers(ours);
    must_be_equal(steps, ("etcdctl", &expected), ("bramblectl", &found));
    found
}

/// Removes the allowed differences from an answer.
fn comparable(answer: &str) -> String {
    let answer = answer.replace("\"bramblectl\"", "\"etcdctl\"").replace("  alarm:", " alarm:");
    let with_help =
        ["USAGE:", "Usage:", "--help' for usage", "try '--help'"].iter().any(|mark| answer.contains(mark));
    if with_help {
        let status = answer.lines().next().unwrap_or_default();
        let complaint = answer.lines().find(|line| line.starts_with("Error:")).unwrap_or_default();
        return format!("{status}\n{complaint}");
    }

    let lists_members = answer.contains("no member has the ID or name");
    let own = |line: &&str| {
        line.starts_with("In etcd v3.6, the operation will be suspended")
            || line.ends_with("flag to avoid the delay.")
            || lists_members && (line.starts_with("no member has ") || line.starts_with(' '))
    };
    let mut lines: Vec<String> =
        answer.lines().filter(|line| !own(line)).map(|line| in_order(&without_cause(line))).collect();
    if answer.contains("unstarted") {
        lines = lines.iter().map(|line| without_width_of_ids(line)).collect();
        lines.sort();
    }
    lines.join("\n").trim_end().to_owned()
}

/// Removes what bramblectl adds to `context deadline exceeded`.
fn without_cause(line: &str) -> String {
    match (line.split_once(": cannot connect to "), line.rsplit_once("is the server running there?")) {
        (Some((before, _)), Some((_, after))) => format!("{before}{after}"),
        _ => line.into(),
    }
}

/// Removes the padding from the first column of a table. It is as wide as the longest id, and an added member's id is
/// random.
fn without_width_of_ids(line: &str) -> String {
    match line.splitn(3, ['|', '+', '│', '┌', '┬', '├', '┼', '└', '┴']).collect::<Vec<_>>()[..]
    {
        ["", id, rest] => format!("{}|{rest}", id.trim_matches([' ', '-', '─'])),
        _ => line.into(),
    }
}

#[test]
fn a_short_id_of_an_added_member_makes_no_difference() {
    let wide = "+------+---+\n|  ID  | A |\n| LEASE | unstarted |\n";
    let narrow = "+-----+---+\n| ID  | A |\n| LEASE | unstarted |\n";
    assert_eq!(comparable(wide), comparable(narrow));
    assert_ne!(comparable(wide), comparable(&wide.replace("| A |", "|  A |")));
}

/// Sorts the members.
fn in_order(line: &str) -> String {
    let Some(members) = line.strip_prefix("ETCD_INITIAL_CLUSTER=") else { return line.into() };
    let mut members: Vec<&str> = members.trim_matches('"').split(',').collect();
    members.sort_unstable();
    format!("ETCD_INITIAL_CLUSTER={members:?}")
}
