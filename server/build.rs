//! Links the functions of a request next to each other in an optimized `bramble` program.
//!
//! A request runs a little code from all over the program, right after a wake-up. It takes less CPU time if that code lies in
//! fewer pages.
use std::path::Path;
use std::process::Command;
use std::{env, fs};

const SCRIPT: &str = "hot-functions.ld";

fn main() {
    println!("cargo::rerun-if-changed={SCRIPT}");
    if cfg!(feature = "program") && variable("OPT_LEVEL") == "3" && links_with_rusts_lld() {
        // Cargo keeps this path if the source tree moves.
        let copy = Path::new(&variable("OUT_DIR")).join(SCRIPT);
        fs::copy(SCRIPT, &copy).expect("the script is copied");
        println!("cargo::rustc-link-arg-bins=-T{}", copy.display());
    }
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

/// GNU ld needs minutes for the script, and other linkers may refuse it. Only rustup's toolchains come with lld.
fn links_with_rusts_lld() -> bool {
    let has_chosen_linker =
        !variable("RUSTC_LINKER").is_empty() || variable("CARGO_ENCODED_RUSTFLAGS").contains("link");
    let is_lld_the_default =
        matches!(&*variable("TARGET"), "x86_64-unknown-linux-gnu" | "aarch64-unknown-linux-gnu");

    let printed = Command::new(variable("RUSTC")).arg("--print=target-libdir").output().expect("rustc runs");
    let libraries = String::from_utf8_lossy(&printed.stdout);
    let has_lld = Path::new(libraries.trim()).with_file_name("bin/gcc-ld").exists();

    is_lld_the_default && has_lld && !has_chosen_linker
}
