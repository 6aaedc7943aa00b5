//! Runs a command line on a board, in a script or on a terminal at which the owner answers.
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use super::printed::{Printed, between};
use super::site::{PATIENCE, Site};
use super::storage::{PASSWORD, USER};

/// A command that prints nothing for this long counts as blocked.
const SILENCE_MAX: Duration = Duration::from_secs(75);
/// A command that was interrupted must end within this time.
const INTERRUPTION_MAX: Duration = Duration::from_secs(20);
const CTRL_C: &str = "\x03";

/// What the owner does wrong at the first prompt that allows it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Slip {
    MistypesPassphrase,
    PressesCtrlC,
}

/// The owner at a terminal.
#[derive(Clone, Copy)]
pub struct Typist {
    /// Decides a question from the output since the last answer.
    pub agrees: fn(&Site, &str) -> bool,
    pub slip: Option<Slip>,
}

impl Typist {
    pub const AGREEING: Typist = Typist { agrees: |_, _| true, slip: None };
    pub const DECLINING: Typist = Typist { agrees: |_, _| false, slip: None };
}

/// A command that runs.
struct Shell {
    at: usize,
    line: String,
    child: Child,
    output: PathBuf,
    /// `None` in a script.
    typist: Option<Typist>,
    /// The length of the output at the last look, and at the last answer.
    seen: usize,
    answered: usize,
    deadline: Instant,
    was_interrupted: bool,
    was_declined: bool,
}

impl Drop for Shell {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            kill_process_group(Pid::from_child(&self.child), Signal::KILL).ok();
            self.child.wait().ok();
        }
    }
}

impl Shell {
    fn start(site: &Site, at: usize, line: &str, typist: Option<Typist>) -> Shell {
        let output = site.machines.home(at).join("output");
        let file = File::create(&output).expect("a file");

        let mut command = site.command(at);
        if typist.is_some() {
            command.args(["script", "-qfec", line, "/dev/null"]).stdin(Stdio::piped());
        } else {
            command.args(site.storage.secrets()).args(["sh", "-c", line]).stdin(Stdio::null());
        }
        command.stdout(file.try_clone().expect("a second handle")).stderr(file).process_group(0);

        Shell {
            at,
            line: line.to_owned(),
            child: command.spawn().expect("a shell"),
            output,
            typist,
            seen: 0,
            answered: 0,
            deadline: Instant::now() + SILENCE_MAX,
            was_interrupted: false,
            was_declined: false,
        }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).expect("the output")).replace('\r', "")
    }

    /// Answers a prompt, if there is one. Returns whether the command has ended.
    fn attend(&mut self, site: &Site) -> bool {
        if self.child.try_wait().expect("our own child").is_some() {
            return true;
        }

        let text = self.text();
        if text.len() > self.seen {
            // A program switches off the echo only after its prompt, so the answer waits for the next look.
            self.seen = text.len();
            if !self.was_interrupted {
                self.deadline = Instant::now() + SILENCE_MAX;
            }
        } else if let Some(keys) = self.answer(site, &text[self.answered..]) {
            self.answered = text.len();
            self.child.stdin.as_mut().expect("a keyboard").write_all(keys.as_bytes()).ok();
        }

        if Instant::now() > self.deadline {
            let fault = if self.was_interrupted { "ignores Ctrl-C" } else { "blocks without output" };
            site.fail(&format!("`{}` on board {} {fault}:\n{text}", self.line, self.at));
        }
        false
    }

    fn answer(&mut self, site: &Site, unanswered: &str) -> Option<String> {
        let typist = self.typist.as_mut()?;
        let prompt = unanswered.rsplit('\n').next()?.to_lowercase();
        if !prompt.ends_with(": ") && !prompt.ends_with("] ") {
            return None;
        }

        if typist.slip.take_if(|slip| *slip == Slip::PressesCtrlC).is_some() {
            self.was_interrupted = true;
            self.deadline = Instant::now() + INTERRUPTION_MAX;
            return Some(CTRL_C.to_owned());
        }

        let answer = if prompt.contains("[y/n]") {
            self.was_declined = !(typist.agrees)(site, unanswered);
            if self.was_declined { "n" } else { "y" }
        } else if prompt.contains("type its name") {
            between(unanswered, "This turns member ", " (")?
        } else if prompt.contains("passphrase") || prompt.contains("the same again") {
            if typist.slip.take().is_some() { "mistyped" } else { &site.storage.passphrase }
        } else if prompt.contains("password") {
            PASSWORD
        } else if prompt.contains("user") {
            USER
        } else {
            return None;
        };
        Some(format!("{answer}\n"))
    }

    fn finish(mut self, site: &mut Site) -> Printed {
        let text = self.text();
        site.note(&format!("the owner runs `{}` on board {}:\n{text}", self.line, self.at));

        let has_succeeded = self.child.wait().expect("our own child").success();
        Printed { text, has_succeeded, was_declined: self.was_declined }
    }
}

impl Site {
    /// Runs a line on a board's terminal. No secret is exported there.
    pub fn on_terminal(&mut self, at: usize, line: &str, typist: Typist) -> Printed {
        let shell = Shell::start(self, at, line, Some(typist));
        self.attend(vec![shell]).remove(0)
    }

    /// Runs a line on these boards at once, without a terminal, and with the secrets in the environment.
    pub fn in_scripts(&mut self, boards: &[usize], line: &str) -> Vec<Printed> {
        let shells = boards.iter().map(|at| Shell::start(self, *at, line, None)).collect();
        self.attend(shells)
    }

    /// Runs a printed command, which must work. Returns its output.
    pub fn run_printed(&mut self, at: usize, line: &str) -> String {
        let printed = self.on_terminal(at, line, Typist::AGREEING);
        if !printed.has_succeeded {
            self.fail(&format!("the printed command `{line}` fails on board {at}:\n{}", printed.text));
        }
        printed.text
    }

    fn attend(&mut self, mut shells: Vec<Shell>) -> Vec<Printed> {
        let begun = Instant::now();
        while shells.iter_mut().map(|shell| shell.attend(self)).filter(|has_ended| !has_ended).count() > 0 {
            if begun.elapsed() > PATIENCE {
                self.fail(&format!("`{}` does not end:\n{}", shells[0].line, shells[0].text()));
            }
            self.tick();
        }
        shells.into_iter().map(|shell| shell.finish(self)).collect()
    }
}
