//! What `bramblectl` asks for on a terminal.
use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Stdio};

use bramble_tests::process::Setup;
use bramble_tests::wait::retry;
use bramble_tests::{child, tools};
use tempfile::NamedTempFile;

pub const PASSPHRASE_PROMPT: &str = "Passphrase of the backup: ";
const CTRL_C: &str = "\x03";
/// Nothing is sent there, because the login is missing.
const S3: &str = "s3://bucket/home?endpoint=http://127.0.0.1:9";

/// A command of `bramblectl` on a pseudo-terminal.
pub struct Dialogue {
    script: Child,
    screen: NamedTempFile,
    /// How many bytes of the screen have been waited for.
    read: usize,
}

impl Dialogue {
    pub fn start(dir: &Path, words: &str) -> Dialogue {
        // The shell survives Ctrl-C, and shows what the command has left of the terminal's settings.
        let program = tools::bramblectl();
        let line = format!("trap : INT; '{}' {words}; echo exit=$?.; stty -a; echo ended", program.display());
        let screen = NamedTempFile::new().expect("a file");

        let mut script = child::command("env");
        script.args(["--default-signal=INT", "script", "-qfec", &line, "/dev/null"]);
        script.current_dir(dir).env("HOME", dir);
        script.stdin(Stdio::piped()).stdout(screen.reopen().expect("opened"));
        Dialogue { script: script.spawn().expect("script runs"), screen, read: 0 }
    }

    fn screen(&self) -> String {
        fs::read_to_string(self.screen.path()).expect("text")
    }

    fn wait_for(&mut self, text: &str) {
        let position = retry(text, || {
            let screen = self.screen();
            screen[self.read..].find(text).ok_or(screen)
        });
        self.read += position + text.len();
    }

    /// Waits for a question, and then types.
    pub fn answer(&mut self, question: &str, keys: &str) {
        self.wait_for(question);
        self.script.stdin.as_mut().expect("a pipe").write_all(keys.as_bytes()).expect("typed");
    }

    /// Waits until the command has ended with this code and with the echo on. Returns the screen.
    pub fn ends_with(mut self, code: u8) -> String {
        self.wait_for("ended\r\n");
        let screen = self.screen();
        assert!(screen.contains(&format!("exit={code}.")), "{screen}");
        assert!(screen.split_whitespace().any(|setting| setting == "echo"), "{screen}");
        screen
    }
}

impl Drop for Dialogue {
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}

/// Returns a directory whose folder `nas` has a backup with the passphrase `plum`.
fn with_backup() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Setup::bramble().start();
    let url = format!("file://{}/nas", dir.path().display());

    for words in [&["put", "lamp", "on"][..], &["snapshot", "save", &url, "--encrypt-to=passphrase"]] {
        let mut command = child::command(tools::bramblectl());
        command.args(["--endpoints", &server.url]).args(words).env("BRAMBLE_BACKUP_PASSPHRASE", "plum");
        let output = command.output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }
    dir
}

#[test]
fn ctrl_c_ends_a_command_at_each_part_of_the_login() {
    let dir = tempfile::tempdir().expect("a directory");
    let restore = format!("snapshot restore '{S3}' --data-dir data");

    for words in [restore, format!("backup check '{S3}'"), format!("snapshot save '{S3}'")] {
        let mut dialogue = Dialogue::start(dir.path(), &words);
        dialogue.answer("AWS_ACCESS_KEY_ID: ", CTRL_C);
        assert!(dialogue.ends_with(5).contains("Error: interrupted: "));

        let mut dialogue = Dialogue::start(dir.path(), &words);
        dialogue.answer("AWS_ACCESS_KEY_ID: ", "pi\n");
        dialogue.answer("AWS_SECRET_ACCESS_KEY: ", CTRL_C);
        assert!(dialogue.ends_with(5).contains("Error: interrupted: "));
    }
    assert!(!dir.path().join("data").exists());
}

#[test]
fn ctrl_c_ends_a_command_that_does_not_catch_it_with_the_echo_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Setup::bramble().start();

    let mut dialogue = Dialogue::start(dir.path(), &format!("--endpoints={} --user=root get k", server.url));
    dialogue.answer("Password: ", CTRL_C);
    dialogue.ends_with(130);
}

#[test]
fn without_a_terminal_a_command_names_another_way_to_give_the_password() {
    let server = Setup::bramble().start();
    let run = |words: &str| {
        let line = format!("echo plum | setsid -w \"$0\" --endpoints={} {words}", server.url);
        let output = child::command("sh").args(["-c", &line]).arg(tools::bramblectl()).output();
        let output = output.expect("it runs");
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    };

    for (words, flag) in [
        ("user add root", "--interactive=false"),
        ("user passwd root", "--interactive=false"),
        ("--user=root get k", "--password"),
    ] {
        let refusal = run(words).expect_err("nobody can type");
        assert!(refusal.contains("there is no terminal") && refusal.contains(flag), "{words}: {refusal}");

        let value = if flag == "--password" { "=plum" } else { "" };
        run(&format!("{words} {flag}{value}")).expect(words);
    }
}

#[test]
fn a_piped_password_is_set_whole_or_refused() {
    let server = Setup::bramble().start();
    let pipe = |input: &str, words: &str| {
        let line =
            format!("printf '{input}' | \"$0\" --endpoints={} {words} --interactive=false 2>&1", server.url);
        let output = child::command("sh").args(["-c", &line]).arg(tools::bramblectl()).output();
        String::from_utf8_lossy(&output.expect("it runs").stdout).into_owned()
    };

    for (words, success) in [("user add pi", "User pi created"), ("user passwd pi", "Password updated")] {
        for (input, expected) in
            [("", "has no password"), ("ripe plum", "cannot contain spaces"), ("plum\\r\\n", success)]
        {
            let printed = pipe(input, words);
            assert!(printed.contains(expected), "{words}, {input:?}: {printed}");
        }
    }
}

#[test]
fn a_passphrase_gets_three_tries_and_ctrl_c_gets_none() {
    let dir = with_backup();
    let restore = || Dialogue::start(dir.path(), "snapshot restore nas --data-dir data --keep-revisions");

    let mut dialogue = restore();
    for _ in 0..3 {
        dialogue.answer(PASSPHRASE_PROMPT, "plun\n");
    }
    assert!(dialogue.ends_with(1).contains("a different passphrase"));

    let mut dialogue = restore();
    dialogue.answer(PASSPHRASE_PROMPT, "plun\n");
    dialogue.answer(PASSPHRASE_PROMPT, CTRL_C);
    assert!(dialogue.ends_with(5).contains("interrupted: data is unchanged"));
    assert!(!dir.path().join("data").exists());

    let mut dialogue = restore();
    for typed in ["plun\n", "\n", "plun\x7fm\n"] {
        dialogue.answer(PASSPHRASE_PROMPT, typed);
    }
    let screen = dialogue.ends_with(0);
    assert!(screen.contains("data: restored") && screen.contains("That passphrase is wrong"), "{screen}");
    assert!(!screen.contains("plun"), "{screen}");
}

#[test]
fn the_passphrase_of_a_private_key_gets_another_try_too() {
    let dir = tempfile::tempdir().expect("a directory");
    let golden = tools::workspace().join("tools/tests/golden");

    let mut lock = age::scrypt::Recipient::new("plum".into());
    lock.set_work_factor(4);
    let key = fs::read(golden.join("repository.key")).expect("a key");
    fs::write(dir.path().join("key.age"), age::encrypt(&lock, &key).expect("encrypted")).expect("written");

    let words = format!("keys '{}' --identity key.age", golden.join("repository-2-encrypted").display());
    let mut dialogue = Dialogue::start(dir.path(), &words);
    dialogue.answer("Passphrase of key.age: ", "plun\n");
    dialogue.answer("Passphrase of key.age: ", "plum\n");
    dialogue.ends_with(0);
}

#[test]
fn a_command_says_why_it_waits_for_the_storage() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("webdav://127.0.0.1:{}/home", bramble_tests::process::free_port());

    let mut dialogue = Dialogue::start(dir.path(), &format!("snapshot list {url}"));
    dialogue.answer("; trying again", CTRL_C);
    assert!(dialogue.screen().contains(&url), "{}", dialogue.screen());
}

#[test]
fn a_storage_that_does_not_answer_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let silent_server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("webdav://{}/home", silent_server.local_addr().expect("an address"));

    let mut dialogue = Dialogue::start(dir.path(), &format!("snapshot list {url}"));
    dialogue.answer(&format!("Waiting for {url}"), CTRL_C);
}
