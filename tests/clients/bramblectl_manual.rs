//! Runs the commands that bramblectl shares with etcdctl on a real server. `tools/tests/expected-output.txt` must
//! show the same output.
use std::io::Write;
use std::process::Stdio;

use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::samples::in_the_manual;
use bramble_tests::tools;

/// The commands, and their standard input.
const KEYS: &[(&str, &str)] = &[
    ("put lamp/hall on", ""),
    ("put lamp/stairs off", ""),
    ("get lamp/ --prefix", ""),
    ("get lamp/ --prefix --count-only -w fields", ""),
    ("txn", "value(\"lamp/hall\") = \"on\"\n\nput lamp/stairs on\nget lamp/stairs\n\n\n"),
    ("del lamp/ --prefix --prev-kv", ""),
    ("get lamp/hall --rev=3 -w json", ""),
];
const MEMBERS: &[(&str, &str)] = &[("member list -w table", ""), ("get lamp --limit=none", ""), ("get", "")];

/// The manual shows these instead of this server's ids and ports.
const SHOWN: [&str; 4] = ["a2f93cd121f027cf", "ae291ae06a4b66cc", "127.0.0.1:2379", "127.0.0.1:2380"];

#[test]
fn the_manual_shows_what_bramblectl_prints() {
    let server = Setup::bramble().start();
    in_the_manual("keys", &session(&server, KEYS));
    in_the_manual("members", &session(&server, MEMBERS));
}

fn session(server: &Server, commands: &[(&str, &str)]) -> String {
    let ids = ids(server);
    let lines: String = commands.iter().map(|(line, input)| shown(server, line, input)).collect();
    let (client, peer) = server.ports;
    let [cluster, member] = ids;
    let mut text = lines;

    for ((id, shown), port) in [cluster, member].iter().zip(SHOWN).zip([client, peer]) {
        let decimal = u64::from_str_radix(shown, 16).expect("an id").to_string();
        text = text.replace(&format!("{id:x}"), shown).replace(&id.to_string(), &decimal);
        let at = SHOWN[if port == client { 2 } else { 3 }];
        // Ports here may have one digit more than in the manual, so tables are drawn again.
        text = text.replace(&format!("127.0.0.1:{port}"), at);
    }
    let text = ["\"RaftTerm\" : ", "\"raft_term\":"].iter().fold(text, |text, name| with_term(&text, name));
    format!("```console\n{}```\n", drawn_anew(&text))
}

/// Removes the term, which depends on how long the first election took.
fn with_term(text: &str, name: &str) -> String {
    let mut parts = text.split(name);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + name + "2" + part.trim_start_matches(|letter: char| letter.is_ascii_digit())
    })
}

/// Returns a command and its output as a terminal shows them.
fn shown(server: &Server, line: &str, input: &str) -> String {
    let mut child = child::command(tools::bramblectl())
        .args(line.split(' '))
        .env("ETCDCTL_ENDPOINTS", &server.url)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("bramblectl runs");

    child.stdin.take().expect("it was asked for").write_all(input.as_bytes()).ok();
    let output = child.wait_with_output().expect("bramblectl ends");
    let complaint = String::from_utf8_lossy(&output.stderr).lines().next().map(|line| format!("{line}\n"));
    let status = match output.status.code() {
        Some(0) => String::new(),
        code => format!("$ echo $?\n{}\n", code.unwrap_or(-1)),
    };

    let typed = if input.is_empty() { String::new() } else { format!(" <<END\n{input}END") };
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    format!("$ bramblectl {line}{typed}\n{printed}{}{status}", complaint.unwrap_or_default())
}

/// Returns the ids of the cluster and of the member.
fn ids(server: &Server) -> [u64; 2] {
    let answer = shown(server, "get nothing -w fields", "");
    ["\"ClusterID\" : ", "\"MemberID\" : "].map(|name| {
        let (_, rest) = answer.split_once(name).expect("an id");
        rest.lines().next().and_then(|id| id.parse().ok()).expect("a number")
    })
}

/// Draws tables again, with columns as wide as their content.
fn drawn_anew(text: &str) -> String {
    let cells =
        |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let rows: Vec<Vec<String>> = text.lines().filter(|line| line.starts_with('|')).map(cells).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let mut first = true;

    let line = |line: &str| match line.chars().next() {
        Some('+') => format!(
            "+{}",
            widths.iter().map(|width| format!("{}+", "-".repeat(width + 2))).collect::<String>()
        ),
        Some('|') => {
            let centred = std::mem::take(&mut first);
            let drawn = cells(line).into_iter().zip(&widths).map(|(cell, width)| {
                if centred { format!(" {cell:^width$} |") } else { format!(" {cell:>width$} |") }
            });
            format!("|{}", drawn.collect::<String>())
        }
        _ => line.to_owned(),
    };
    text.lines().map(line).map(|line| line + "\n").collect()
}
