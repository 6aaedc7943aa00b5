//! Runs the commands of a section of `procedures.md` in their order, and compares what they print with the page.
use std::collections::VecDeque;
use std::fs;

use bramble_tests::tools;
use bramble_tests::wait::retry;

use crate::k3s::Boards;

/// The commands that the test has yet to run. The page's `pi1` is the machine `b0`.
pub struct Transcript<'a> {
    boards: &'a Boards,
    commands: VecDeque<ShownCommand>,
}

#[derive(Clone)]
pub struct ShownCommand {
    board: usize,
    line: String,
    output: String,
}

/// Returns the blocks of code under a heading of a page, also those of its subsections.
pub fn blocks(page: &str, heading: &str) -> Vec<String> {
    let text = fs::read_to_string(tools::workspace().join("server/docs").join(page)).expect("the page");
    let section = text.split("\n## ").find(|section| section.lines().next() == Some(heading));

    let fenced = section.expect("the heading").split("```").skip(1).step_by(2);
    fenced.map(|block| block.split_once('\n').expect("a line for the language").1.to_owned()).collect()
}

impl Transcript<'_> {
    pub fn of<'a>(boards: &'a Boards, heading: &str) -> Transcript<'a> {
        let mut text = blocks("procedures.md", heading).concat().replace("10.0.0.", "10.77.0.");
        for board in 0..6 {
            text = text.replace(&format!("pi{}", board + 1), &format!("b{board}"));
        }

        let mut commands = VecDeque::new();
        for line in text.lines().map(str::trim) {
            match line.strip_prefix('b').and_then(|rest| rest.split_once("$ ")) {
                Some((board, line)) => commands.push_back(ShownCommand {
                    board: board.parse().expect("a prompt"),
                    line: line.to_owned(),
                    output: String::new(),
                }),
                None => commands.back_mut().expect("a command").output += &format!("{line}\n"),
            }
        }
        Transcript { boards, commands }
    }

    /// Returns the next command, which must have these words.
    #[track_caller]
    pub fn take(&mut self, words: &str) -> ShownCommand {
        let command = self.commands.pop_front().expect("a further command");
        assert!(command.line.contains(words), "`{}` comes before `{words}`", command.line);
        command
    }

    #[track_caller]
    pub fn run(&mut self, words: &str) -> String {
        self.take(words).run(self.boards)
    }

    /// Runs the next command on a terminal, and types these lines.
    #[track_caller]
    pub fn answer(&mut self, words: &str, typed: &[&str]) -> String {
        let command = self.take(words);
        let line = format!("script -qec '{}' /dev/null <<'END'\n{}\nEND", command.line, typed.join("\n"));
        ShownCommand { line, ..command }.run(self.boards)
    }

    #[track_caller]
    pub fn wait_for(&mut self, words: &str) -> String {
        self.take(words).wait_for(self.boards)
    }

    #[track_caller]
    pub fn finish(self) {
        let left: Vec<_> = self.commands.into_iter().map(|command| command.line).collect();
        assert!(left.is_empty(), "the test has not run {left:?}");
    }
}

impl ShownCommand {
    /// Returns the same step for another board.
    pub fn on(&self, board: usize) -> ShownCommand {
        ShownCommand { board, ..self.clone() }
    }

    pub fn with(&self, placeholder: &str, value: &str) -> ShownCommand {
        ShownCommand { line: self.line.replace(placeholder, value), ..self.clone() }
    }

    #[track_caller]
    pub fn run(&self, boards: &Boards) -> String {
        self.attempt(boards).unwrap_or_else(|why| panic!("`{}` on b{}: {why}", self.line, self.board))
    }

    /// Repeats the command until it prints what the page shows.
    #[track_caller]
    pub fn wait_for(&self, boards: &Boards) -> String {
        retry(&self.line, || self.attempt(boards))
    }

    fn attempt(&self, boards: &Boards) -> Result<String, String> {
        let printed = boards.attempt(self.board, &format!("exec 2>&1\n{}", self.line))?;
        match missing_part(&self.output, &printed) {
            Some(part) => Err(format!("the page shows `{part}`, but the output is:\n{printed}")),
            None => Ok(printed),
        }
    }
}

/// Returns the first part of the page's output that was not printed in its turn. Parts end at a line's end and at `…`.
fn missing_part<'a>(shown: &'a str, printed: &str) -> Option<&'a str> {
    let printed: Vec<_> = printed.split_whitespace().collect();
    let mut rest = printed.as_slice();

    for part in shown.split(['\n', '…']).filter(|part| !part.trim().is_empty()) {
        let words: Vec<_> = part.split_whitespace().collect();
        let is_part =
            |found: &[&str]| words.iter().zip(found).all(|(word, found)| word == found || varies(word));

        match rest.windows(words.len()).position(is_part) {
            Some(at) => rest = &rest[at + words.len()..],
            None => return Some(part),
        }
    }
    None
}

/// Returns whether a word is a token, an ID, a revision or a time, which differ in each run.
fn varies(word: &str) -> bool {
    let is_number = word.chars().all(|it| it.is_ascii_hexdigit() || "-:+T,".contains(it));
    word == "TOKEN" || is_number && word.chars().filter(char::is_ascii_digit).count() >= 4
}

#[test]
fn only_omissions_and_numbers_may_differ() {
    let printed = "ACTION BY\n7 kubectl\nThe cluster tolerates 1 failure.";
    assert_eq!(missing_part("ACTION  BY\n1921 kubectl\n… 1 failure.", printed), None);

    for shown in ["1921 helm", "tolerates 2 failure.", "kubectl\nACTION", "ACTION kubectl"] {
        assert!(missing_part(shown, printed).is_some(), "{shown}");
    }
}
