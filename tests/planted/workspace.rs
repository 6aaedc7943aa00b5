//! Plants the bugs in a copy of the workspace, so that the original is never changed.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bramble_tests::tools;

use crate::patch::Patch;

/// How long a test may take to find a bug, and the product to build, on a busy machine.
const FIND_WITHIN: Duration = Duration::from_secs(1800);
const BUILD_WITHIN: Duration = Duration::from_secs(3600);
/// Cuts long lines of the result, which may contain a value of megabytes.
const LINE_CHARS_MAX: usize = 300;
/// The exit code of `timeout` if it ended the command.
const TIME_IS_UP: i32 = 124;
/// The copied parts of the workspace.
const TREE: [&str; 9] =
    ["Cargo.toml", "Cargo.lock", "LICENSE", "store", "server", "proto", "bench", "tests", "tools"];
/// Optimises these packages little, since they are built for every bug and run for seconds only.
const OPTIMIZATION: [(&str, u8); 8] = [
    ("core", 1),
    ("store", 1),
    ("server", 0),
    ("proto", 0),
    ("tests", 0),
    ("long-tests", 0),
    ("simulation", 0),
    ("bench", 0),
];

/// The result for a bug that was found.
pub struct Found {
    pub built: Duration,
    pub ran: Duration,
    /// The line in which the test reports it.
    pub printed: String,
}

/// A copy of the workspace with a target folder of its own. Both stay for the next run, which compiles only what has
/// changed.
pub struct Workspace {
    git: PathBuf,
    /// Where a bug is planted, before the files that differ go to `tree`.
    draft: PathBuf,
    tree: PathBuf,
    target: PathBuf,
}

impl Workspace {
    /// Opens the copy with this number. A new one begins with what cargo has compiled of the dependencies.
    pub fn open(git: PathBuf, number: usize) -> Workspace {
        let compiled = tools::profile_folder();
        let root = compiled.parent().expect("a profile lies in the target folder");
        let root = root.join("planted").join(number.to_string());
        let [draft, tree, target] = ["draft", "tree", "target"].map(|name| root.join(name));
        if !target.exists() {
            // Without a tree, the sources get new timestamps and cargo builds them again: the copied files may have
            // been compiled from another version.
            remove(&root);
            let profile = draft.join(compiled.file_name().expect("the folder has a name"));
            fs::create_dir_all(&profile).expect("a folder for what is compiled");
            copy(&compiled.join("build"), &profile);
            fs::rename(&draft, &target).expect("the whole copy becomes the target folder");
        }
        Workspace { git, draft, tree, target }
    }

    /// Applies a patch to today's product, builds it, and runs the test that must find the bug.
    ///
    /// # Errors
    /// The patch does not apply, the product does not build with it, or the test does not find the bug.
    pub fn test(&self, patch: &Patch) -> Result<Found, String> {
        copy_sources(&self.draft);
        patch.apply(&self.git, &self.draft)?;
        mirror(&self.draft, &self.tree);
        self.look_for(patch)
    }

    fn look_for(&self, patch: &Patch) -> Result<Found, String> {
        let begun = Instant::now();
        let split = patch.test.iter().position(|word| word == "--").unwrap_or(patch.test.len());
        let (cargo, run) = patch.test.split_at(split);
        let mut build = self.cargo(BUILD_WITHIN, cargo);
        build.arg("--no-run");

        let (built, printed) = finish(build)?;
        if built != Some(0) {
            return Err(format!("it does not build:\n{printed}"));
        }

        let built = begun.elapsed();
        let mut test = self.cargo(FIND_WITHIN, cargo);
        test.args(run).envs(patch.env.iter().cloned());
        let (ended, printed) = finish(test)?;
        let ran = begun.elapsed() - built;

        match ended {
            None | Some(TIME_IS_UP) => {
                Err(format!("the test does not end within {FIND_WITHIN:?}:\n{printed}"))
            }
            Some(0) => Err(format!("the test passes:\n{printed}")),
            Some(_) => match printed.lines().find(|line| line.contains(&patch.says)) {
                Some(line) => Ok(Found { built, ran, printed: line.chars().take(LINE_CHARS_MAX).collect() }),
                None => Err(format!("the test fails, but does not say \"{}\":\n{printed}", patch.says)),
            },
        }
    }

    fn cargo(&self, within: Duration, words: &[String]) -> Command {
        let mut command = Command::new("timeout");
        command.arg(within.as_secs().to_string());
        command.arg(tools::cargo());
        tools::outside_of_tests(&mut command)
            .current_dir(&self.tree)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("BRAMBLE_FULL_SIZE", "1")
            .env_remove("BRAMBLE_BIN");

        let profile = tools::profile();
        command.args(["test", "--profile", &profile, "--workspace", "--locked", "--offline"]);
        for (name, level) in OPTIMIZATION {
            let package = format!("profile.{profile}.package.bramble-{name}");
            command.arg("--config").arg(format!("{package}.opt-level={level}"));
            command.arg("--config").arg(format!("{package}.debug=0"));
        }
        command.args(words);
        command
    }
}

/// Replaces `to` with a copy of the workspace's sources.
fn copy_sources(to: &Path) {
    remove(to);
    fs::create_dir_all(to).expect("a folder for the copy");
    for name in TREE {
        copy(&tools::workspace().join(name), to);
    }
}

#[test]
fn a_copy_of_the_sources_is_a_whole_workspace() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [draft, tree] = ["draft", "tree"].map(|name| dir.path().join(name));
    copy_sources(&draft);
    mirror(&draft, &tree);

    let mut metadata = Command::new(tools::cargo());
    metadata.args(["metadata", "--no-deps", "--offline", "--format-version=1"]).current_dir(&tree);
    let (code, printed) = finish(metadata).expect("cargo runs");
    assert_eq!(code, Some(0), "{printed}");
}

/// Makes `to` equal to `from`. It writes only files that differ, so the others keep their timestamps.
fn mirror(from: &Path, to: &Path) {
    if !from.is_dir() {
        if fs::read(to).ok() != Some(fs::read(from).expect("a source file")) {
            remove(to);
            fs::copy(from, to).expect("a copy of the file");
        }
        return;
    }

    if !to.is_dir() {
        remove(to);
        fs::create_dir(to).expect("a folder for the copy");
    }

    let names =
        |folder| fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("a name").file_name());
    names(to).filter(|name| !from.join(name).exists()).for_each(|name| remove(&to.join(name)));
    names(from).for_each(|name| mirror(&from.join(&name), &to.join(&name)));
}

#[test]
fn a_mirror_keeps_only_equal_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
    fs::create_dir_all(from.join("src")).expect("a folder");
    for name in ["src/same", "src/changed", "src/gone"] {
        fs::write(from.join(name), "old").expect("written");
    }

    mirror(&from, &to);
    let long_ago = std::time::UNIX_EPOCH;
    for name in ["src/same", "src/changed"] {
        fs::File::open(to.join(name)).and_then(|file| file.set_modified(long_ago)).expect("a timestamp");
    }

    fs::write(from.join("src/changed"), "new").expect("written");
    remove(&from.join("src/gone"));
    mirror(&from, &to);
    let modified = |name| fs::metadata(to.join(name)).and_then(|file| file.modified()).ok();
    assert_eq!(modified("src/same"), Some(long_ago));
    assert!(modified("src/changed") > Some(long_ago));
    assert_eq!(fs::read(to.join("src/changed")).expect("a file"), b"new");
    assert_eq!(modified("src/gone"), None);
}

/// Removes a file or a folder, if there is one.
fn remove(path: &Path) {
    if path.is_dir() {
        fs::remove_dir_all(path).expect("the folder can be removed");
    } else if path.exists() {
        fs::remove_file(path).expect("the file can be removed");
    }
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs");
    assert!(status.success(), "{} cannot be copied to {}", from.display(), to.display());
}

/// Returns the exit code and all output. `timeout` ends the command with all its child processes, and then
/// the code is `TIME_IS_UP`.
fn finish(mut command: Command) -> Result<(Option<i32>, String), String> {
    let output =
        command.stdin(Stdio::null()).output().map_err(|why| format!("timeout does not run: {why}"))?;
    let printed = [output.stdout, output.stderr].concat();
    Ok((output.status.code(), String::from_utf8_lossy(&printed).into_owned()))
}
