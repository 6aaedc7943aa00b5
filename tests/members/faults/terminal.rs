//! What a user can do on one board: run `bramblectl` without flags, and load the status page.
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use bramble_tests::child;
use bramble_tests::http_get::fetch;
use bramble_tests::{networks, tools};
use serde_json::Value;

/// The page is read on the metrics listener, which answers when TLS keeps clients out.
pub const PAGE_ADDRESS: &str = "127.0.0.1:2381";
/// A command or a page that takes longer hangs.
const HANGS_AFTER: Duration = Duration::from_secs(60);
/// The exit code of `timeout` for a command that it ended.
const TIMED_OUT: i32 = 124;

/// A shell on one board.
#[derive(Clone)]
pub struct Terminal {
    pub namespace: PathBuf,
    /// The working directory, where the doctor looks for `default.bramble`.
    pub home: PathBuf,
    pub variables: Vec<(&'static str, String)>,
}

impl Terminal {
    /// Runs `bramblectl`, which must end by itself.
    pub fn ctl(&self, words: &str) -> Output {
        let mut command = child::command("nsenter");
        command.arg(format!("--net={}", self.namespace.display())).current_dir(&self.home);
        command.args(["timeout", &HANGS_AFTER.as_secs().to_string()]).arg(tools::bramblectl());
        command.args(words.split(' ')).envs(self.variables.clone());
        let output = command.output().expect("it runs");
        assert_ne!(output.status.code(), Some(TIMED_OUT), "`bramblectl {words}` hangs");
        output
    }

    /// Returns whether a put succeeds.
    pub fn put(&self, key: &str, value: &str) -> bool {
        self.ctl(&format!("--command-timeout=4s put {key} {value}")).status.success()
    }

    /// Returns `/status.json`, or `None` if the member does not serve it.
    pub fn page(&self) -> Option<Value> {
        let request = || {
            networks::enter(&self.namespace);
            fetch(PAGE_ADDRESS, "/status.json", HANGS_AFTER).ok().filter(|page| page.status == 200)
        };
        let page = std::thread::scope(|scope| scope.spawn(request).join()).expect("no panic")?;
        serde_json::from_str(&page.body).ok()
    }

    /// Returns the doctor's facts, without those about the machine that runs the tests, except why its member waits.
    pub fn doctor(&self) -> Vec<Value> {
        let output = self.ctl("doctor -o json --time=0");
        let report: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|why| panic!("{why}: {output:?}"));
        let code = ["ok", "look", "bad"].iter().position(|state| report["state"] == *state).expect("a state");
        assert_eq!(output.status.code(), i32::try_from(code).ok(), "{report:#}");
        let facts = report["facts"].as_array().expect("facts").iter();
        let is_wait =
            |fact: &Value| fact["value"].as_str().is_some_and(|text| text.starts_with("the member waits"));
        facts.filter(|fact| fact["about"] != "this machine" || is_wait(fact)).cloned().collect()
    }

    /// Returns all that `bramblectl status` prints.
    pub fn status(&self) -> String {
        let Output { stdout, stderr, .. } = self.ctl("status");
        String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned()
    }
}
