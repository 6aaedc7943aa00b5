//! Plants the bugs in a copy of the workspace, so that the original is never changed.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bramble_tests::tools;

use crate::patch::Patch;

/// How long a test may take to find a bug, and the product to build. The gate gives them little of a busy machine.
const FIND_WITHIN: Duration = Duration::from_secs(1800);
const BUILD_WITHIN: Duration = Duration::from_secs(3600);
/// Cuts long lines of the result, which may contain a value of megabytes.
const LINE_CHARS_MAX: usize = 300;
/// The exit code of `timeout` if it ended the command.
const TIME_IS_UP: i32 = 124;
/// The copied parts of the workspace.
const TREE: [&str; 8] = ["Cargo.toml", "Cargo.lock", "store", "server", "proto", "bench", "tests", "tools"];
/// Optimises these packages little, since they are built for every bug and run for seconds only.
const OPTIMIZATION: [(&str, u8); 5] = [("store", 1), ("server", 0), ("proto", 0), ("tests", 0), ("bench", 0)];

/// The result for a bug that was found.
pub struct Found {
    pub built: Duration,
    pub ran: Duration,
    /// The line in which the test reports it.
    pub printed: String,
}

/// The copy of the workspace.
pub struct Workspace {
    git: PathBuf,
    tree: PathBuf,
    target: PathBuf,
}

impl Workspace {
    /// Copies the workspace, and what cargo has compiled of its dependencies, to the target folder.
    pub fn copy_to_target(git: PathBuf) -> Workspace {
        let compiled = tools::profile_folder();
        let root = compiled.parent().expect("a profile lies in the target folder").join("planted");
        let (tree, target) = (root.join("tree"), root.join("target"));
        let profile = target.join("release");
        // The compiler's incremental cache stays, so that the next run builds faster.
        let copies =
            [tree.clone(), profile.join(".fingerprint"), profile.join("build"), profile.join("deps")];
        for last in copies.iter().filter(|last| last.exists()) {
            fs::remove_dir_all(last).expect("the last copy can be removed");
        }
        fs::create_dir_all(&tree).expect("a folder for the copy");
        fs::create_dir_all(&profile).expect("a folder for what is compiled");
        // Copies the sources with new timestamps, so that cargo builds them again: the copied target folder
        // may have been compiled from another version.
        for name in TREE {
            copy(&["-r"], &tools::workspace().join(name), &tree);
        }
        for name in [".fingerprint", "build"] {
            copy(&["-a"], &compiled.join(name), &profile);
        }
        // cargo never changes compiled libraries but replaces them, so hard links are enough.
        copy(&["-al"], &compiled.join("deps"), &profile);
        Workspace { git, tree, target }
    }

    /// Applies a patch, builds the product, and runs the test that must find the bug.
    ///
    /// # Errors
    /// The patch does not apply, the product does not build with it, or the test does not find the bug.
    pub fn test(&self, patch: &Patch) -> Result<Found, String> {
        patch.apply(&self.git, &self.tree)?;
        let found = self.look_for(patch);
        patch.revert(&self.git, &self.tree)?;
        found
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
            .env_remove("BRAMBLE_BIN");
        command.args(["test", "--release", "--workspace", "--locked", "--offline"]);
        for (name, level) in OPTIMIZATION {
            let package = format!("profile.release.package.bramble-{name}");
            command.arg("--config").arg(format!("{package}.opt-level={level}"));
            command.arg("--config").arg(format!("{package}.debug=0"));
        }
        command.args(words);
        command
    }
}

fn copy(how: &[&str], from: &Path, to: &Path) {
    let status = Command::new("cp").args(how).arg(from).arg(to).status().expect("cp runs");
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
