//! Under etcd's names, the program takes every command and flag that the help of etcd's tools lists.
use std::path::{Path, PathBuf};
use std::process::Output;

use bramble_tests::child;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use tempfile::TempDir;

use crate::bramblectl::compare;
use crate::script;

/// bramblectl under another name.
pub struct Renamed {
    pub path: PathBuf,
    _folder: TempDir,
}

impl Renamed {
    pub fn to(name: &str) -> Renamed {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join(name);
        std::os::unix::fs::symlink(tools::bramblectl(), &path).expect("a link");
        Renamed { path, _folder: folder }
    }
}

fn run(program: &Path, line: &str) -> Output {
    child::command(program).args(line.split_whitespace()).output().expect("it runs")
}

fn printed(program: &Path, line: &str) -> String {
    let output = run(program, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns each flag in a help text, with a value of its type.
fn flags(help: &str) -> Vec<String> {
    let flag = |line: &str| {
        let mut words = line.strip_prefix("  ")?.split_once("--")?.1.split(' ');
        let name = words.next().filter(|name| *name != "help" && line.trim().starts_with('-'))?;
        let value = match (name, words.next()?) {
            ("write-out", _) => "json",
            ("consistency", _) => "s",
            ("discovery-srv", _) => "",
            (_, "") => "true",
            (_, "duration") => "1s",
            _ => "1",
        };
        Some(format!("--{name}={value}"))
    };
    help.lines().filter_map(flag).collect()
}

/// Returns `command` and each of its subcommands, alone and with each flag.
fn cases(model: &Path, command: &str) -> Vec<String> {
    let help = printed(model, &format!("{command} --help"));
    let lists = help.split("\n\n").filter_map(|part| part.split_once('\n'));
    let lists = lists.filter(|(title, _)| title.ends_with("commands") || title.ends_with("Commands:"));
    let names = lists.flat_map(|(_, list)| list.lines().filter_map(|line| line.split_whitespace().next()));

    let nested: Vec<_> = names
        .filter(|name| *name != "help")
        .flat_map(|name| cases(model, &format!("{command} {name}")))
        .collect();
    if !nested.is_empty() {
        return nested;
    }
    flags(&help)
        .iter()
        .chain([&String::new()])
        .map(|flag| format!("{command} {flag}").trim().to_owned())
        .collect()
}

#[test]
fn every_command_and_flag_of_the_help_is_known() {
    let (Some(etcdctl), Some(etcdutl)) = (tools::etcdctl_newest(), tools::etcdutl()) else { return };
    let global = flags(&printed(&etcdctl, "options")).into_iter().map(|flag| format!("{flag} get"));
    let etcdctl_cases: Vec<_> = cases(&etcdctl, "").into_iter().chain(global).collect();

    for (name, cases) in [("etcdctl", etcdctl_cases), ("etcdutl", cases(&etcdutl, ""))] {
        let ours = Renamed::to(name);
        let is_refused_by_design = |case: &str| case.starts_with("check") || case.starts_with("migrate");
        let unknown: Vec<_> = cases
            .iter()
            .filter(|case| {
                !is_refused_by_design(case) && !run(&ours.path, &format!("{case} --help")).status.success()
            })
            .collect();
        assert!(cases.len() > 20 && unknown.is_empty(), "{name}: {unknown:?} of {}", cases.len());
    }
}

#[test]
fn every_flag_of_the_key_commands_has_etcdctls_effect() {
    let Some(model) = tools::etcdctl_newest() else { return };
    let mut lines =
        "version\n--prefix=true get a\nmember list --consistency=s\nmember list --hex -w fields\n".to_owned();
    for (command, arguments) in [("get", "a"), ("put", "a 3"), ("del", "a")] {
        for case in cases(&model, command) {
            lines += &format!("put a 1\nput ab 2\n{case} {arguments} -w json\n");
        }
    }
    compare(&model, &Renamed::to("etcdctl").path, Setup::bramble(), &script::steps(&lines));
}

#[test]
fn etcdutl_reads_and_restores_what_is_saved() {
    let (Some(etcdctl), Some(etcdutl)) = (tools::etcdctl_newest(), tools::etcdutl()) else { return };
    let server = Setup::bramble().start();
    let port = server.url.rsplit(':').next().expect("a port");
    let ours = Renamed::to("etcdctl");
    let file = ours.path.with_file_name("saved.db").display().to_string();
    for line in ["put a 1", "put a 2", "compaction 2", &format!("snapshot save {file}")] {
        printed(&ours.path, &format!("--endpoints=:{port} {line}"));
    }
    printed(&etcdutl, &format!("snapshot restore {file} --data-dir={file}.restored"));

    let our_etcdutl = Renamed::to("etcdutl");
    for command in ["snapshot status", "hashkv", "hashkv --rev=3"] {
        for format in ["simple", "table", "fields"] {
            let line = format!("{command} {file} -w {format}");
            assert_eq!(printed(&our_etcdutl.path, &line), printed(&etcdutl, &line), "{line}");
        }
    }

    let save = format!("--endpoints=:{port} snapshot save {file}");
    assert_eq!(printed(&ours.path, &save), printed(&etcdctl, &save));
}
