//! Where any backup is encrypted, the others count only if the owner asks for them.
use std::fs;
use std::path::{Path, PathBuf};

use bramble_tests::process::{Server, Setup};
use bramble_tests::{child, tools};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::prompts::{Dialogue, PASSPHRASE_PROMPT};

/// The public key of `repository.key` among the golden files.
pub const RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

/// A working directory with backups in its folder `nas`.
pub struct Nas(TempDir);

impl Nas {
    pub fn new() -> Nas {
        let dir = tempfile::tempdir().expect("a directory");
        fs::copy(tools::workspace().join("tools/tests/golden/repository.key"), dir.path().join("key"))
            .expect("copied");
        Nas(dir)
    }

    pub fn dir(&self) -> &Path {
        self.0.path()
    }

    pub fn url(&self) -> String {
        format!("file://{}/nas", self.dir().display())
    }

    /// Gives a job and a file to a worker, as a member does. Returns the reply.
    pub fn work(&self, job: &Value, file: &str) -> String {
        let request = json!({ "variables": {}, "job": job });
        fs::write(self.dir().join("request"), format!("{request}\n")).expect("written");
        self.run(&format!("cat request {file} | bramblectl backup worker")).expect("a reply")
    }

    /// Runs a line of a shell, in which `$URL` names the backups. Returns all its output, as an error if it fails.
    pub fn run_with(&self, bramblectl: &Path, line: &str) -> Result<String, String> {
        let mut shell = child::command("sh");
        shell.args(["-ec", &line.replace("bramblectl", "\"$0\"")]).arg(bramblectl).current_dir(self.dir());
        let output = shell.env("URL", self.url()).output().expect("it runs");

        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn run(&self, line: &str) -> Result<String, String> {
        self.run_with(&tools::bramblectl(), line)
    }

    /// Sets the key `lamp`, and saves with these flags. The passphrase is `plum`.
    pub fn save(&self, server: &Server, lamp: &str, flags: &str) -> String {
        let ctl = format!("BRAMBLE_BACKUP_PASSPHRASE=plum bramblectl --endpoints={}", server.url);
        self.run(&format!("{ctl} put lamp {lamp}; {ctl} snapshot save $URL {flags}")).expect("saved")
    }

    pub fn clusters(&self) -> Vec<PathBuf> {
        fs::read_dir(self.dir().join("nas")).expect("listed").flatten().map(|entry| entry.path()).collect()
    }
}

#[track_caller]
pub fn says(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[test]
fn a_typed_passphrase_gets_the_encrypted_backup_whatever_a_marker_says() {
    let nas = Nas::new();
    nas.save(&Setup::bramble().start(), "owned", "--encrypt-to=passphrase");
    let own = nas.clusters().remove(0);
    nas.save(&Setup::bramble().start(), "foreign", "--encrypt-to=none");
    let other = nas.clusters().into_iter().find(|folder| *folder != own).expect("another store");
    let other = other.file_name().expect("a name").to_string_lossy();
    fs::write(own.join(format!("abandoned-999999999999-{other}")), "").expect("written");

    let on_terminal = |words: &str| {
        let mut dialogue = Dialogue::start(nas.dir(), words);
        dialogue.answer(PASSPHRASE_PROMPT, "plum\n");
        let screen = dialogue.ends_with(0);
        says(&screen, "ignoring the backups that are not encrypted");
        says(&screen, &other);
        screen
    };
    says(&on_terminal("snapshot restore nas --data-dir data --keep-revisions"), "1 key, encrypted");
    says(&nas.run("bramblectl cat data lamp").expect("restored"), "owned");
    says(&on_terminal("history nas lamp --values"), "owned");
    on_terminal("backup check nas");

    // A blank member names and restores what this lists.
    let survey = json!({ "survey": { "url": nas.url(), "except": { "cluster": 0, "incarnation": 0 } } });
    let lineages = nas.work(&survey, "/dev/null");
    assert!(
        lineages.contains(r#""encrypted":true"#) && !lineages.contains(r#""encrypted":false"#),
        "{lineages}"
    );

    let refusal = nas.run("setsid -w bramblectl snapshot fetch $URL image").expect_err("nobody can type");
    says(&refusal, "set BRAMBLE_BACKUP_PASSPHRASE");
}

#[test]
fn the_owner_can_choose_an_unencrypted_backup_with_the_printed_command() {
    let nas = Nas::new();
    let server = Setup::bramble().start();
    nas.save(&server, "early", "--encrypt-to=none");
    says(&nas.run("bramblectl cat $URL lamp").expect("there is no other kind"), "early");

    nas.save(&server, "sealed", &format!("--encrypt-to={RECIPIENT}"));
    assert_eq!(nas.run("bramblectl cat $URL lamp --identity key").as_deref(), Ok("sealed"));
    says(&nas.run("bramblectl cat $URL lamp --revision 2").expect_err("it is plain"), "--unencrypted");
    nas.run("bramblectl backup check $URL --key-optional").expect("the newest one is encrypted");

    let saved = nas.save(&server, "late", "--encrypt-to=none");
    says(&nas.run("bramblectl cat $URL lamp --identity key").expect("read"), "with revision 4");
    says(
        &nas.run("bramblectl backup check $URL --key-optional").expect_err("stale"),
        "would ignore the newest",
    );
    nas.run("bramblectl backup check $URL --unencrypted").expect("it is whole");

    let restore = saved.lines().find_map(|line| line.strip_prefix("Restore it: ")).expect("a command");
    says(&nas.run(restore).expect("restored"), "1 key, not encrypted");
    says(&nas.run("bramblectl cat DIR lamp").expect("read"), "late");
}

#[test]
fn plaintext_is_saved_only_where_the_owner_can_have_meant_it() {
    let server = Setup::bramble().start();
    let save = format!("bramblectl --endpoints={} snapshot save $URL -o json", server.url);
    let passphrase = "BRAMBLE_BACKUP_PASSPHRASE=plum";

    // What the URL has, the save's environment and flags, and whether its backup is encrypted; `None` for a refusal.
    for (earlier, environment, flags, is_encrypted) in [
        (None, "", "", Some(false)),
        (None, passphrase, "", Some(true)),
        (None, passphrase, "--encrypt-to=none", Some(false)),
        (Some("none"), "", "", Some(false)),
        (Some("none"), passphrase, "", Some(true)),
        (Some(RECIPIENT), "", "", None),
        (Some(RECIPIENT), "", "--from=image", None),
    ] {
        let nas = Nas::new();
        if let Some(keys) = earlier {
            nas.save(&Setup::bramble().start(), "earlier", &format!("--encrypt-to={keys}"));
        }
        nas.run(&format!("bramblectl --endpoints={} snapshot save image", server.url)).expect("saved");

        let line = format!("{environment} {save} {flags}");
        match is_encrypted {
            Some(wanted) => says(&nas.run(&line).expect("saved"), &format!(r#""encrypted":{wanted}"#)),
            None => {
                let refusal = nas.run(&line).expect_err("the URL is encrypted");
                assert_eq!(nas.clusters().len(), 1, "{refusal}");
                let flag = refusal.split("anyway, add ").nth(1).expect(&refusal).trim();
                says(&nas.run(&format!("{line} {flag}")).expect("saved"), r#""encrypted":false"#);
            }
        }
    }
}
