//! Bramble reads a service's settings exactly as the real systemd does.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bramble_setup::systemd::Unit;
use bramble_tests::rng::Rng;

use crate::machine::Machine;
use crate::{package, prepared, processor};

const CASES: usize = 300;
const NAMES: [&str; 4] = ["V_A", "V_B", "V_C", "V_OPTIONS"];
/// What people write into values, and what is special to some syntax.
const PIECES: [&str; 24] = [
    "plum", "k8Tz", "grün", " ", "  ", "\t", "\"", "\"", "'", "'", "\\", "\\", "\\\\", "\\n", "\\x41", "#",
    " # note", ";", "$", "${V_A}", "`", "=", "%", "--flag",
];
const SPECIFIERS: [&str; 9] = ["%%", "%m", "%n", "%N", "%p", "%S", "%t", "%h", "%z"];

/// Writes the arguments, and then the variables, each followed by a null byte.
const DUMP: &str = r#"out=/cases/$1.out; shift; { for word; do printf 'W%s\0' "$word"; done; cat /proc/$$/environ; } >"$out""#;

fn text(rng: &mut Rng, pieces: &[&str]) -> String {
    (0..rng.below(6)).map(|_| *rng.pick(pieces)).collect()
}

fn environment_file(rng: &mut Rng) -> Vec<u8> {
    let mut file = Vec::new();
    if rng.one_in(10) {
        file.extend("\u{feff}".bytes());
    }

    for _ in 0..rng.below(7) {
        let name = rng.pick(&NAMES);
        let value = text(rng, &PIECES);
        let line = match rng.below(10) {
            0 => format!("# {value}"),
            1 => format!("export {name}={value}"),
            2 => format!("  {name} = {value}"),
            3 => format!("{name}=\"{value}\"{}", text(rng, &PIECES)),
            4 => format!("{name}='{value}'"),
            5 => value,
            _ => format!("{name}={value}"),
        };
        file.extend(line.bytes());
        file.extend(rng.pick(&["\n", "\n", "\n", "\r\n", "\\\n", "\n\n"]).bytes());
        if rng.one_in(20) {
            file.extend(b"# f\xfcr\n");
        }
    }
    if rng.one_in(4) {
        file.pop();
    }
    file
}

fn directives(rng: &mut Rng, case: usize) -> String {
    let pieces = [&PIECES[..], &SPECIFIERS[..]].concat();
    let mut lines = "[Service]\n".to_owned();

    for _ in 0..rng.below(5) {
        let name = rng.pick(&NAMES);
        let value = text(rng, &pieces);
        lines += &match rng.below(9) {
            0 => "Environment=".to_owned(),
            1 => "EnvironmentFile=".to_owned(),
            2 => format!("EnvironmentFile=-/cases/{case}-*.env"),
            3 => "EnvironmentFile=-/cases/%N.env".to_owned(),
            4 => format!("UnsetEnvironment={name}"),
            5 => format!("Environment=\"{name}={value}\" \\\n# a comment\n  V_B=second"),
            _ => format!("Environment={name}={value}"),
        };
        lines += "\n\n";
    }
    lines
}

fn write_case(root: &Path, case: usize) {
    let rng = &mut Rng::from_seed(Rng::first_seed() + case as u64);
    let unit = format!(
        "[Unit]\nEnvironment=V_C=misplaced\n[Service]\nType=oneshot\nEnvironmentFile=-/cases/case{case}.env\n\
         ExecStart=/bin/sh /cases/dump {case} $V_OPTIONS \"a ${{V_A}}b\" $$V_B\n{}",
        directives(rng, case)
    );

    for (path, bytes) in [
        (format!("usr/lib/systemd/system/case{case}.service"), unit.into_bytes()),
        (format!("usr/lib/systemd/system/case{case}.service.d/a.conf"), directives(rng, case).into_bytes()),
        (format!("run/systemd/system/case{case}.service.d/b.conf"), directives(rng, case).into_bytes()),
        (format!("etc/systemd/system/case{case}.service.d/a.conf"), directives(rng, case).into_bytes()),
        (format!("cases/case{case}.env"), environment_file(rng)),
        (format!("cases/{case}-more.env"), environment_file(rng)),
    ] {
        let path = root.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, bytes).expect("written");
    }
}

#[derive(Debug, Default, PartialEq)]
struct Start {
    arguments: Vec<String>,
    variables: BTreeMap<String, String>,
}

fn as_systemd_starts(root: &Path, case: usize) -> Start {
    let dump = fs::read_to_string(root.join(format!("cases/{case}.out"))).expect("the service has run");
    let mut start = Start::default();
    for entry in dump.split('\0') {
        if let Some(word) = entry.strip_prefix('W') {
            start.arguments.push(word.to_owned());
        } else if let Some((name, value)) = entry.split_once('=').filter(|(name, _)| NAMES.contains(name)) {
            start.variables.insert(name.to_owned(), value.to_owned());
        }
    }
    start
}

#[test]
fn generated_units_are_read_as_systemd_reads_them() {
    let Some((debian, packages)) = prepared() else { return };
    let machine = Machine::boot(&debian, packages);
    let root = machine.root();
    (0..CASES).for_each(|case| write_case(&root, case));
    fs::write(root.join("cases/dump"), DUMP).expect("written");
    machine.sh(&format!("systemctl daemon-reload && systemctl start $(seq -f case%g 0 {})", CASES - 1));

    let mut compared = 0;
    for case in 0..CASES {
        // systemd ignores a file in which a value has swallowed the comment in Latin-1. For Bramble it is an error.
        let Ok(unit) = Unit::read_under(&root, &format!("case{case}"), "") else { continue };
        let mut variables = unit.variables().clone();
        variables.retain(|name, _| NAMES.contains(&name.as_str()));

        let read = Start { arguments: unit.arguments()[2..].to_vec(), variables };
        let files = || {
            machine.sh(&format!("systemctl cat case{case}; cat -A /cases/case{case}.env /cases/{case}-*.env"))
        };
        assert_eq!(read, as_systemd_starts(&root, case), "case {case}:\n{}", files());
        compared += 1;
    }
    assert!(compared > CASES * 3 / 4, "only {compared} cases were compared");
}

#[test]
fn the_service_continues_what_init_began_on_another_disk() {
    let Some((debian, packages)) = prepared() else { return };
    let package = package(packages, &format!("_{}.deb", processor())).expect("a package");
    let machine = Machine::boot(&debian, packages);
    machine.add_address("10.9.0.1/24");
    machine.sh(&format!("dpkg --install /packages/{package}"));
    machine
        .sh("echo ETCD_DATA_DIR=/srv/ssd/bramble >>/etc/default/bramble && chmod 600 /etc/default/bramble");

    machine.sh("! bramble join 10.9.0.2 --token b1.tls.cut && ! systemctl start bramble");
    machine.until("journalctl -u bramble | grep 'sudo bramble init --force-new-cluster'");

    machine.sh("systemd-run --unit=terminal bramble init --force-new-cluster");
    machine.until("bramblectl put lamp on");
    machine.sh("systemctl stop terminal && systemctl start bramble");

    assert_eq!(machine.sh("bramblectl get lamp"), "lamp\non");
    machine
        .sh("! bramblectl --endpoints http://127.0.0.1:2379 get lamp && test ! -e /var/lib/bramble/IDENTITY");
}
