//! The CPUs of the Pi 3 and 4 lack the LSE and the cryptographic instructions. QEMU's model of them traps the former and
//! has the latter, so this test hides those from the programs, and reads which instructions QEMU has translated.
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use bramble_tests::tools;

use super::arm64_package;
use crate::succeeds;

/// A class of A64 instructions.
struct Encoding {
    name: &'static str,
    mask: u32,
    bits: u32,
}

const CRYPTOGRAPHIC: [Encoding; 4] = [
    Encoding { name: "AES", mask: 0xffff_cc00, bits: 0x4e28_4800 },
    Encoding { name: "PMULL", mask: 0xbfe0_fc00, bits: 0x0ee0_e000 },
    Encoding { name: "SHA", mask: 0xffe0_8c00, bits: 0x5e00_0000 },
    Encoding { name: "SHA", mask: 0xffff_cc00, bits: 0x5e28_0800 },
];

struct Trace {
    output: String,
    cryptographic: BTreeSet<&'static str>,
}

#[test]
fn optional_instructions_are_used_only_where_the_cpu_has_them() {
    let Some(package) = arm64_package() else { return };

    let with_crypto = trace(&package, "");
    assert_eq!(with_crypto.cryptographic, ["AES", "PMULL", "SHA"].into());
    assert!(with_crypto.output.contains("TLS_AES_"), "{}", with_crypto.output);

    let without_crypto = trace(&package, "./without_crypto.so");
    assert_eq!(without_crypto.cryptographic, [].into());
    assert!(without_crypto.output.contains("TLS_CHACHA20_"), "{}", without_crypto.output);
}

fn trace(package: &Path, preload: &str) -> Trace {
    let sources = tools::workspace().join("tests/packages/board");
    let folder = tempfile::tempdir().expect("a folder");
    let traces = folder.path().join("traces");
    fs::create_dir(&traces).expect("a folder");
    succeeds(Command::new("dpkg-deb").arg("--extract").args([package, folder.path()]));

    let mut compile = Command::new("aarch64-linux-gnu-gcc");
    compile.args(["-shared", "-o", "without_crypto.so"]).arg(sources.join("without_crypto.c"));
    succeeds(compile.current_dir(folder.path()));

    let mut workload = Command::new("unshare");
    workload.arg("--net").arg(sources.join("workload")).current_dir(folder.path());
    workload.env("QEMU_CPU", "cortex-a53").env("QEMU_LD_PREFIX", "/usr/aarch64-linux-gnu");
    workload.env("QEMU_SET_ENV", format!("LD_PRELOAD={preload}"));
    workload.env("QEMU_LOG", "in_asm").env("QEMU_LOG_FILENAME", traces.join("%d"));
    let output = succeeds(&mut workload);

    let mut cryptographic = BTreeSet::new();
    for file in fs::read_dir(traces).expect("the traces").flatten() {
        for line in fs::read_to_string(file.path()).expect("a trace").lines() {
            cryptographic.extend(classify(line));
        }
    }
    Trace { output, cryptographic }
}

/// Reads a line such as `0x550001ac40:  d503201f  nop`.
fn classify(line: &str) -> Option<&'static str> {
    let word = u32::from_str_radix(line.split_whitespace().nth(1)?, 16).ok()?;
    CRYPTOGRAPHIC.iter().find(|class| word & class.mask == class.bits).map(|class| class.name)
}
