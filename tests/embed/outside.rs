//! Programs outside of this workspace, made of the manual's dependency lines and examples.
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bramble_tests::tools;

const STORE_PAGE: &str = "store/README.md";
const SERVER_PAGE: &str = "server/docs/in-your-program.md";

/// A build script that needs the real bindgen: the workspace's replacement has no `header_contents`.
const BUILD_SCRIPT: &str = r#"fn main() {
    let bindings = bindgen::Builder::default().header_contents("a.h", "int answer(void);").generate();
    assert!(bindings.expect("bindings").to_string().contains("pub fn answer"));
}"#;

/// Runs `comeback.rs` in the package's directory.
const COMEBACK_MAIN: &str = r#"#[tokio::main]
async fn main() -> Result<(), Failure> {
    lose_everything_and_restore(Path::new(".")).await
}"#;

/// Serves clients with the default settings, and checks that the parts of the feature `program` cannot be switched on.
const LEAN_MAIN: &str = r#"#[tokio::main]
async fn main() {
    let member = || bramble_server::Node::builder().data_dir("data").client_addr("127.0.0.1:0");
    for flag in ["enable-grpc-gateway", "status-page", "peer-mdns"] {
        let refusal = member().flag(flag, true).build().await.expect_err(flag).to_string();
        assert!(refusal.contains(flag) && refusal.contains("`program`"), "{refusal}");
    }

    let node = member().build().await.expect("it starts");
    node.ready(std::time::Duration::from_secs(60)).await.expect("it gets ready");
    node.handle().put("k", "v").await.expect("written");
}"#;

/// Returns the first code block of a language in a page, as a reader would paste it.
fn block(page: &str, language: &str) -> String {
    let text = fs::read_to_string(tools::workspace().join(page)).expect("the page");
    let text = text.replace("```rust,no_run", "```rust");
    let behind = text.split_once(&format!("```{language}\n")).expect("the page has such a block").1;
    behind.split_once("```").expect("it ends").0.to_owned()
}

fn target_dir() -> PathBuf {
    tools::profile_folder().with_file_name("outside")
}

fn output_of(command: &mut Command) -> String {
    let output =
        tools::outside_of_tests(command.env("CARGO_TARGET_DIR", target_dir())).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// A package beside a clone of the repository.
struct OutsideProgram(tempfile::TempDir);

impl OutsideProgram {
    fn new(name: &str, dependencies: &str, main: &str) -> OutsideProgram {
        let program = OutsideProgram(tempfile::tempdir().expect("a directory"));
        // A fixed path lets cargo reuse what it has compiled.
        let dependencies = dependencies.replace("../bramble", &tools::workspace().display().to_string());
        let package = format!("[package]\nname = \"{name}\"\nversion = \"0.1.0\"\nedition = \"2024\"\n");
        // Without `[workspace]`, cargo reads any manifest in a parent of the temporary directory.
        program.write("Cargo.toml", &format!("{package}\n[workspace]\n\n{dependencies}"));
        fs::create_dir(program.0.path().join("src")).expect("a directory");
        program.write("src/main.rs", main);

        // With this workspace's versions, a new release of another crate cannot change the result.
        program.write("Cargo.lock", include_str!("../../Cargo.lock"));
        program
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), text).expect("a file");
    }

    fn cargo(&self, verb: &str) -> Command {
        let mut cargo = Command::new(tools::cargo());
        cargo.args([verb, "--config", "profile.dev.debug=false"]).current_dir(self.0.path());
        cargo
    }

    /// Runs cargo with the RocksDB archive that the manual offers.
    fn cargo_with_archive(&self, verb: &str) {
        let archive = output_of(&mut Command::new(tools::workspace().join("store/rocksdb-lib-dir")));
        output_of(self.cargo(verb).env("ROCKSDB_LIB_DIR", archive).env("ROCKSDB_STATIC", "1"));
    }
}

fn has_libclang() -> bool {
    let mut directories = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let found = std::env::var_os("LIBCLANG_PATH").is_some()
        || directories.any(|entry| entry.path().join("lib/libclang.so").exists());
    if !found {
        tools::skip("libclang is missing", "sudo apt install libclang-dev");
    }
    found
}

#[test]
fn a_program_that_uses_bindgen_runs_the_store_with_one_dependency_line() {
    if !has_libclang() {
        return;
    }
    let lines = block(STORE_PAGE, "toml");
    assert_eq!(lines.lines().count(), 2, "a heading and one dependency: {lines}");
    let dependencies = format!("{lines}\n[build-dependencies]\nbindgen = \"0.72\"\n");
    let program = OutsideProgram::new("store-user", &dependencies, &block(STORE_PAGE, "rust"));
    program.write("build.rs", BUILD_SCRIPT);
    program.cargo_with_archive("run");
}

#[test]
fn a_program_that_embeds_a_member_compiles_without_a_patch() {
    if !has_libclang() {
        return;
    }
    let lines = block(SERVER_PAGE, "toml");
    assert!(!lines.contains("patch") && !lines.contains("bramble-store"), "{lines}");
    OutsideProgram::new("server-user", &lines, &block(SERVER_PAGE, "rust")).cargo_with_archive("check");
}

#[test]
fn a_program_with_every_name_of_the_guides_compiles() {
    if !has_libclang() {
        return;
    }
    let store = block(STORE_PAGE, "toml").replace("[dependencies]\n", "");
    let main = format!("{}\nfn main() {{}}\n", include_str!("contract.rs"));
    OutsideProgram::new("contract", &(block(SERVER_PAGE, "toml") + &store), &main)
        .cargo_with_archive("check");
}

#[test]
fn a_program_with_the_patch_for_bindgen_runs_without_libclang() {
    if tools::git().is_none() || !tools::workspace().join(".git").exists() {
        return tools::skip("the source tree is not a git repository", "use `git clone`");
    }

    let source = format!("{{ git = \"file://{}\" }}", tools::workspace().display());
    let dependencies =
        format!("[dependencies]\nbramble-store = {source}\n[patch.crates-io]\nbindgen = {source}\n");
    let program = OutsideProgram::new("patch-user", &dependencies, &block(STORE_PAGE, "rust"));
    // An installed libclang would hide that the build needs one.
    output_of(program.cargo("run").env("LIBCLANG_PATH", "/nowhere"));
}

#[test]
fn a_build_that_cannot_compile_the_patched_rocksdb_fails_and_names_the_way_on() {
    let lines =
        block(STORE_PAGE, "toml") + "[patch.crates-io]\nbindgen = { path = \"../bramble/store/bindgen\" }\n";
    let program = OutsideProgram::new("no-compiler", &lines, "fn main() {}");
    let mut cargo = program.cargo("check");
    cargo.args(["--package", "librocksdb-sys"]).env("CARGO_TARGET_DIR", program.0.path().join("target"));

    let output = tools::outside_of_tests(&mut cargo).env("CXX", "false").output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{said}");
    assert!(said.contains("cannot compile RocksDB") && said.contains("ROCKSDB_COMPILE=1"), "{said}");
}

#[test]
fn a_program_without_the_default_features_refuses_what_it_lacks() {
    if !has_libclang() {
        return;
    }
    let lines = block(SERVER_PAGE, "toml").replace("/server\" }", "/server\", default-features = false }");
    OutsideProgram::new("lean-user", &lines, LEAN_MAIN).cargo_with_archive("run");
}

#[test]
fn a_program_with_a_git_dependency_comes_back_from_its_own_backup() {
    if !has_libclang() {
        return;
    }
    if tools::git().is_none() || !tools::workspace().join(".git").exists() {
        return tools::skip("the source tree is not a git repository", "use `git clone`");
    }

    let source = format!("git = \"file://{}\"", tools::workspace().display());
    let dependencies = block(SERVER_PAGE, "toml").replace("path = \"../bramble/server\"", &source);
    assert!(dependencies.contains(&source), "{dependencies}");

    let main = format!("{}\n{COMEBACK_MAIN}", include_str!("comeback.rs"));
    OutsideProgram::new("comeback", &dependencies, &main).cargo_with_archive("run");
}
