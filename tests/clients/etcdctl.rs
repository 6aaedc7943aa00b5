//! Runs scripts of etcdctl commands (`etcdctl*.script`) with each etcdctl against etcd and Bramble. Exit
//! status, output and error messages must be equal once ids, ports and times are removed.
//!
//! Each line is a command; following lines that begin with `| ` are its standard input. `@` stands for the
//! lease granted last or the member added last, `MEMBER` for the member's id, `URL` for the server, and
//! `MIRROR` for another server. Words `ETCDCTL_…=…` before a command set its environment. A word before the
//! command says how it is run:
//!
//! | word | |
//! |---|---|
//! | `watch N …` | as a watch, until it has printed N lines |
//! | `start N …` … `finish M` | in the background from the moment when it has printed N lines; `finish` interrupts the first such command when it has printed M lines |
//! | `await N …` | repeated until it prints N lines |
//! | `cleanup …` | without comparing the answer, to revoke a lease that may have expired already |
//! | `mirror …` | on the other server |
//! | `shape …` | comparing only exit status and the numbers of lines and columns, for answers that consist of sizes and versions |
//! | `proto NAME …` | decoding the answer as this message |
use std::collections::VecDeque;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::mask::Mask;
use crate::messages;
use crate::ours;
use crate::script::{Step, steps, words};

/// How long a command may take to print its lines.
const PRINTS_WITHIN: Duration = Duration::from_secs(60);
/// Replaces the default timeouts of two and five seconds, which a busy machine may exceed.
const ANSWERS_WITHIN: &str = "20s";
/// The test prints the names of commands that take longer.
const SLOW: Duration = Duration::from_secs(2);
/// How long the test waits for unexpected further output.
const TOO_MUCH: Duration = Duration::from_millis(100);

#[test]
fn debians_etcdctl_on_keys() {
    same_output(tools::etcdctl_debian(), "etcdctl.script");
}

#[test]
fn debians_etcdctl_on_users() {
    same_output(tools::etcdctl_debian(), "etcdctl_auth.script");
}

#[test]
fn debians_etcdctl_on_the_server() {
    same_output(tools::etcdctl_debian(), "etcdctl_server.script");
}

#[test]
fn newest_etcdctl_on_keys() {
    same_output(tools::etcdctl_newest(), "etcdctl.script");
}

#[test]
fn newest_etcdctl_on_users() {
    same_output(tools::etcdctl_newest(), "etcdctl_auth.script");
}

#[test]
fn newest_etcdctl_on_the_server() {
    same_output(tools::etcdctl_newest(), "etcdctl_server.script");
}

#[test]
fn an_old_etcdctl_gets_the_answers_of_an_old_etcd() {
    let etcd = tools::etcd_old().map(|program| Setup::plain_etcd_at(&program));
    same_as(etcd, tools::etcdctl_debian(), "etcdctl.script");
}

fn same_output(program: Option<PathBuf>, script: &str) {
    same_as(Setup::plain_etcd(), program, script);
}

fn same_as(etcd: Option<Setup>, program: Option<PathBuf>, script: &str) {
    let (Some(program), Some(etcd)) = (program, etcd) else { return };
    let steps = script_of(script);
    let ours = ours();

    // Each server gets the commands in order, but neither server waits for the other.
    let (expected, found) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| answers(&program, etcd, &steps));
        let found = answers(&program, ours, &steps);
        (theirs.join().expect("the commands run against etcd too"), found)
    });
    println!("{}:", program.display());
    must_be_equal(&steps, ("etcd", &expected), ("bramble", &found));
}

/// Returns the commands of a script in this folder.
pub fn script_of(name: &str) -> Vec<Step> {
    let path = tools::workspace().join("tests/clients").join(name);
    steps(&std::fs::read_to_string(path).expect("the script"))
}

/// Fails with a list of all commands whose answers differ.
pub fn must_be_equal(steps: &[Step], (one, expected): (&str, &[String]), (other, found): (&str, &[String])) {
    let mut different = Vec::new();
    for (step, (expected, found)) in steps.iter().zip(expected.iter().zip(found)) {
        if expected != found {
            different.push(format!("{}\n--- {one}\n{expected}\n--- {other}\n{found}", step.line));
        }
    }
    println!("{} commands, {} different", steps.len(), different.len());
    assert!(different.is_empty(), "{}", different.join("\n\n"));
}

fn answers(program: &Path, setup: Setup, steps: &[Step]) -> Vec<String> {
    let setup = setup.arg("--bcrypt-cost=4");
    let server = setup.clone().start();
    Session::new(program, setup, server).answers(steps)
}

/// An etcdctl and the server it talks to.
pub struct Session {
    program: PathBuf,
    setup: Setup,
    server: Server,
    mirror: Option<Server>,
    mask: Mask,
    background: VecDeque<Background>,
}

/// A command that runs in the background.
struct Background {
    child: Child,
    printed: NamedTempFile,
    complaints: NamedTempFile,
    /// Whether it prints again and again, so that only the awaited lines can be compared.
    repeats: bool,
}

impl Session {
    /// Creates a session on this server; `setup` also starts the mirror.
    pub fn new(program: &Path, setup: Setup, server: Server) -> Session {
        let mask = Mask::new(&server);
        let mut session = Session {
            program: program.into(),
            setup,
            server,
            mirror: None,
            mask,
            background: VecDeque::new(),
        };

        let words = ["get", "nothing", "-w", "json"].map(str::to_string);
        let answer = session.etcdctl(&words, "");
        session.mask.learn_ids(&String::from_utf8_lossy(&answer.stdout));
        session
    }

    /// Compares column widths too, for servers whose ids have the same length.
    pub fn with_columns(mut self) -> Session {
        self.mask = self.mask.with_columns();
        self
    }

    /// Returns the answer to each command.
    pub fn answers(mut self, steps: &[Step]) -> Vec<String> {
        let run = |step: &Step| {
            let started = Instant::now();
            let answer = self.run(&words(&step.line), &step.input);
            if started.elapsed() > SLOW {
                println!("{:?} took {:?}", step.line, started.elapsed());
            }
            answer
        };
        steps.iter().map(run).collect()
    }

    fn run(&mut self, words: &[String], input: &str) -> String {
        if words.iter().any(|word| word.contains("MIRROR")) {
            self.mirror();
        }

        let words: Vec<String> = words.iter().map(|word| self.fill(word)).collect();
        let number = words.get(1).and_then(|word| word.parse().ok()).unwrap_or(0);
        match words[0].as_str() {
            "watch" if words.get(1).is_some_and(|word| word.parse::<usize>().is_ok()) => {
                let mut command = vec!["watch".to_string()];
                command.extend_from_slice(&words[2..]);
                self.start(&command, input);
                self.finish(number, Signal::KILL)
            }
            "start" => {
                self.start(&words[2..], input);
                let last = self.background.back_mut().expect("it was just started");
                last.wait_for(number);
                String::new()
            }
            "finish" => self.finish(number, Signal::INT),
            "await" => self.wait_for(number, &words[2..]),
            "cleanup" => {
                self.etcdctl(&words[1..], input);
                String::new()
            }
            "mirror" => self.on_the_mirror(&words[1..]),
            "shape" => shape(&self.etcdctl(&words[1..], input)),
            "proto" => {
                let output = self.etcdctl(&words[2..], input);
                let complaints = String::from_utf8_lossy(&output.stderr);
                format!(
                    "{}{}",
                    self.mask.take_out(&messages::show(&words[1], &output.stdout)),
                    without_log(&complaints)
                )
            }
            _ => {
                let output = self.etcdctl(&words, input);
                if output.status.success() {
                    self.mask.learn(&words, &String::from_utf8_lossy(&output.stdout));
                }
                self.plain(&output)
            }
        }
    }

    fn fill(&self, word: &str) -> String {
        let mirror = self.mirror.as_ref().map_or(String::new(), |mirror| mirror.address().to_string());
        let word = word.replace('@', &self.mask.lease).replace("URL", &self.server.url);
        word.replace("MIRROR", &mirror).replace("MEMBER", &format!("{:x}", self.mask.member))
    }

    fn mirror(&mut self) -> &Server {
        self.mirror.get_or_insert_with(|| self.setup.clone().start())
    }

    fn command(&self, arguments: &[String]) -> Command {
        let mut command = child::command(&self.program);
        let variables = arguments.iter().take_while(|word| word.starts_with("ETCDCTL_")).count();
        let (variables, arguments) = arguments.split_at(variables);
        // Commands with their own endpoints or timeouts may be meant to time out.
        if !arguments.iter().any(|word| word.starts_with("--endpoints") || word.contains("-timeout")) {
            command.env("ETCDCTL_DIAL_TIMEOUT", ANSWERS_WITHIN);
            command.env("ETCDCTL_COMMAND_TIMEOUT", ANSWERS_WITHIN);
        }

        command.envs(variables.iter().filter_map(|word| word.split_once('=')));
        command.args(arguments).env("ETCDCTL_API", "3");
        if !arguments.iter().any(|argument| argument.starts_with("--endpoints")) {
            command.env("ETCDCTL_ENDPOINTS", &self.server.url);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn etcdctl(&self, arguments: &[String], input: &str) -> Output {
        let mut child = self.command(arguments).spawn().expect("etcdctl runs");
        let mut stdin = child.stdin.take().expect("its input was asked for");
        // The write fails if the command refused its arguments and reads nothing.
        stdin.write_all(input.as_bytes()).ok();
        drop(stdin);
        child.wait_with_output().expect("etcdctl ends")
    }

    fn start(&mut self, arguments: &[String], input: &str) {
        let files = [(); 2].map(|()| NamedTempFile::new().expect("a temporary file"));
        let [stdout, stderr] = files.each_ref().map(|file| file.reopen().expect("the file again"));
        let mut child = self.command(arguments).stdout(stdout).stderr(stderr).spawn().expect("etcdctl runs");
        let mut stdin = child.stdin.take().expect("its input was asked for");
        stdin.write_all(input.as_bytes()).ok();

        // An interactive watch ends with its standard input; the others do not read it.
        if !input.is_empty() {
            child.stdin = Some(stdin);
        }

        let [printed, complaints] = files;
        let repeats = arguments.iter().any(|argument| argument == "--progress-notify");
        self.background.push_back(Background { child, printed, complaints, repeats });
    }

    fn finish(&mut self, lines: usize, signal: Signal) -> String {
        let mut first = self.background.pop_front().expect("something was started");
        first.wait_for(lines);
        std::thread::sleep(TOO_MUCH);
        let id = i32::try_from(first.child.id()).ok().and_then(Pid::from_raw).expect("a process id");
        if first.child.try_wait().expect("our own child").is_none() {
            kill_process(id, signal).expect("a signal to our own child");
        }

        let status = first.child.wait().expect("our own child");
        let exit = if signal == Signal::INT { format!("exit {:?}\n", status.code()) } else { String::new() };
        let complaints = read(&first.complaints);
        let compared = if first.repeats { lines } else { usize::MAX };
        let printed: String = first.printed().split_inclusive('\n').take(compared).collect();
        format!("{exit}{}{}", self.mask.take_out(&printed), self.mask.take_out(&without_log(&complaints)))
    }

    fn wait_for(&self, lines: usize, words: &[String]) -> String {
        let deadline = Instant::now() + PRINTS_WITHIN;
        loop {
            let output = self.etcdctl(words, "");
            if String::from_utf8_lossy(&output.stdout).lines().count() == lines || Instant::now() > deadline {
                return self.plain(&output);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Runs a command on the other server, with the same session otherwise.
    fn on_the_mirror(&mut self, words: &[String]) -> String {
        self.mirror();
        let mirror = self.mirror.as_mut().expect("it was just made");
        std::mem::swap(&mut self.server, mirror);
        let answer = self.run(words, "");
        let mirror = self.mirror.as_mut().expect("it was just made");
        std::mem::swap(&mut self.server, mirror);
        answer
    }

    fn plain(&self, output: &Output) -> String {
        let printed = String::from_utf8_lossy(&output.stdout);
        let complaints = String::from_utf8_lossy(&output.stderr);
        let code = output.status.code();
        format!(
            "exit {code:?}\n{}{}",
            self.mask.take_out(&printed),
            self.mask.take_out(&without_log(&complaints))
        )
    }
}

impl Background {
    fn printed(&self) -> String {
        read(&self.printed)
    }

    fn wait_for(&mut self, lines: usize) {
        let deadline = Instant::now() + PRINTS_WITHIN;
        while self.printed().lines().count() < lines && Instant::now() < deadline {
            if self.child.try_wait().expect("our own child").is_some() {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn read(file: &NamedTempFile) -> String {
    String::from_utf8_lossy(&std::fs::read(file.path()).unwrap_or_default()).into_owned()
}

/// Removes the lines of etcdctl's own JSON log from standard error.
fn without_log(complaints: &str) -> String {
    let lines = complaints.lines().filter(|line| !line.starts_with('{'));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Returns the exit status, the number of lines, and the number of columns in each. Binary messages have no
/// lines, since their ids may contain the byte for a line end.
fn shape(output: &Output) -> String {
    let Ok(printed) = std::str::from_utf8(&output.stdout) else {
        return format!("exit {:?}, no text", output.status.code());
    };
    let columns: Vec<usize> = printed.lines().map(|line| line.split(", ").count()).collect();
    format!("exit {:?}, {columns:?}", output.status.code())
}
