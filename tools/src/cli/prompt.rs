//! Reads an answer from the user. Every prompt ends on Ctrl-C, and leaves the terminal as it was.
//!
//! A prompt blocks the runtime, so a command that catches signals would not notice one. The prompt therefore catches them
//! itself, restores the terminal, and then passes the signal on to whatever would have received it.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Read, Write};
use std::mem;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicI32, Ordering};

use libc::c_int;

const SIGNALS: [c_int; 4] = [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT];
/// How often a prompt looks for a signal that another thread has received, in milliseconds.
const LOOK_EVERY_MS: c_int = 100;

/// The signal that has interrupted a prompt, or 0. It stays set, because the command is ending.
static RECEIVED: AtomicI32 = AtomicI32::new(0);

/// Prints a question on standard error, and returns a line of standard input. At the end of the input, that is empty.
pub(crate) fn visible(question: &str) -> io::Result<String> {
    let _signals = DeferredSignals::begin();
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);

    eprint!("{question}");
    let line = read_line(&input).inspect_err(|_| eprintln!())?;
    Ok(line.unwrap_or_default())
}

/// Asks on the process's terminal, which does not show the answer.
pub(crate) fn hidden(question: &str) -> io::Result<String> {
    let _signals = DeferredSignals::begin();
    let mut terminal = &open_terminal()?;
    let _echo = EchoOff::on(terminal)?;

    terminal.write_all(question.as_bytes())?;
    let line = read_line(terminal);
    terminal.write_all(b"\n")?;
    line?.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "nothing was typed"))
}

fn open_terminal() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/tty").map_err(|error| match error.raw_os_error() {
        Some(libc::ENXIO | libc::ENOENT) => io::Error::new(io::ErrorKind::NotFound, "there is no terminal"),
        _ => error,
    })
}

/// Returns whether a signal has ended a prompt.
pub(super) fn was_interrupted() -> bool {
    RECEIVED.load(Ordering::Relaxed) != 0
}

/// Returns `None` at the end of the input. Reads single bytes, so that later lines are left for later prompts.
fn read_line(mut input: &File) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    loop {
        wait_for_input(input)?;
        let mut byte = [0];
        match input.read(&mut byte)? {
            0 if line.is_empty() => return Ok(None),
            0 => break,
            _ if byte == *b"\n" => break,
            _ => line.push(byte[0]),
        }
    }
    Ok(Some(String::from_utf8_lossy(&line).trim_end_matches('\r').to_owned()))
}

fn wait_for_input(input: &File) -> io::Result<()> {
    let mut request = libc::pollfd { fd: input.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    while !was_interrupted() {
        // SAFETY: the pointer is to one valid request.
        match checked(unsafe { libc::poll(&raw mut request, 1, LOOK_EVERY_MS) }) {
            Ok(0) => {}
            // While Ctrl-C discards a terminal's input, that can seem to have a line, and reading it would block.
            Ok(_) if was_interrupted() => {}
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::new(io::ErrorKind::Interrupted, "interrupted"))
}

fn checked(result: c_int) -> io::Result<c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Holds back the signals that end a command until it is dropped. Meanwhile, such a signal makes prompts fail. Code that
/// works between two prompts keeps one for all that time.
pub(crate) struct DeferredSignals(Vec<FormerAction>);

struct FormerAction {
    signal: c_int,
    action: libc::sigaction,
}

extern "C" fn record(signal: c_int) {
    RECEIVED.store(signal, Ordering::Relaxed);
}

impl DeferredSignals {
    pub(crate) fn begin() -> DeferredSignals {
        let mut replaced = Vec::new();
        for signal in SIGNALS {
            // SAFETY: zeros are a valid action, the pointers are valid or null, and the handler only stores an atomic.
            unsafe {
                let mut action: libc::sigaction = mem::zeroed();
                libc::sigaction(signal, std::ptr::null(), &raw mut action);
                if action.sa_sigaction == libc::SIG_IGN {
                    continue;
                }

                let mut own: libc::sigaction = mem::zeroed();
                own.sa_sigaction = record as extern "C" fn(c_int) as libc::sighandler_t;
                libc::sigaction(signal, &raw const own, std::ptr::null_mut());
                replaced.push(FormerAction { signal, action });
            }
        }
        DeferredSignals(replaced)
    }
}

impl Drop for DeferredSignals {
    fn drop(&mut self) {
        for FormerAction { signal, action } in &self.0 {
            // SAFETY: the kernel has returned this action for this signal.
            unsafe { libc::sigaction(*signal, action, std::ptr::null_mut()) };
        }
        if was_interrupted() {
            // SAFETY: the call has no preconditions.
            unsafe { libc::raise(RECEIVED.load(Ordering::Relaxed)) };
        }
    }
}

/// Gives a terminal its settings back when it is dropped.
struct EchoOff<'a> {
    terminal: &'a File,
    former: libc::termios,
}

impl<'a> EchoOff<'a> {
    fn on(terminal: &'a File) -> io::Result<EchoOff<'a>> {
        // SAFETY: the structure has only numbers.
        let mut former: libc::termios = unsafe { mem::zeroed() };
        // SAFETY: the descriptor is open, and the pointer is valid.
        checked(unsafe { libc::tcgetattr(terminal.as_raw_fd(), &raw mut former) })?;

        let mut silent = former;
        silent.c_lflag &= !(libc::ECHO | libc::ECHONL);
        // After Ctrl-Z and `fg`, the shell would have turned the echo on again.
        silent.c_cc[libc::VSUSP] = libc::_POSIX_VDISABLE;
        apply(terminal, &silent)?;
        Ok(EchoOff { terminal, former })
    }
}

impl Drop for EchoOff<'_> {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = apply(self.terminal, &self.former);
    }
}

fn apply(terminal: &File, settings: &libc::termios) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the pointer is valid.
    checked(unsafe { libc::tcsetattr(terminal.as_raw_fd(), libc::TCSANOW, settings) }).map(drop)
}
