//! `init --service` and `join --service`: run the member until it is ready, and leave it to the service.
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;
use std::{fs, io};

use bramble_server::config::Settings;
use rustix::process::{Pid, Signal, kill_process};

use crate::banner::FIRST_MACHINES;

const FLAG: &str = "--service";
/// How often to check whether the member has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Removes the flag from the command line of `init` or `join`, and returns whether it was there.
pub fn take_flag(argv: &mut Vec<String>) -> bool {
    let is_setup = argv.get(1).is_some_and(|command| ["init", "join"].contains(&command.as_str()));
    let length = argv.len();
    if is_setup {
        argv.retain(|word| word.trim_end() != FLAG);
    }
    argv.len() < length
}

/// Runs this command line, which no longer has the flag.
pub fn run(argv: &[String], settings: &Settings) -> ExitCode {
    let result = match settings.secure() {
        Some(setup) if setup.runs_as_service => hand_over(argv, setup.is_init),
        Some(_) => Err(io::Error::other(format!(
            "{FLAG} needs sudo, the installed package, and the service's own data directory"
        ))),
        None => Err(io::Error::other(format!("{FLAG} is for clusters from `bramble init`"))),
    };

    result.unwrap_or_else(|error| {
        eprint!("{}", crate::logging::error_line(&settings.log, &error.to_string()));
        ExitCode::FAILURE
    })
}

fn hand_over(argv: &[String], is_init: bool) -> io::Result<ExitCode> {
    let program = std::env::current_exe()?;
    let readiness = ReadinessSocket::bind()?;
    let mut first_run = Command::new(&program);
    first_run.args(&argv[1..]).env("NOTIFY_SOCKET", &readiness.path).stdout(Stdio::null());

    let mut member = first_run.spawn()?;
    if let Some(code) = readiness.wait_for(&mut member)? {
        return Ok(code);
    }
    kill_process(Pid::from_child(&member), Signal::TERM)?;
    member.wait()?;

    if !Command::new("systemctl").args(["enable", "--now", "bramble"]).status()?.success() {
        return Err(io::Error::other(
            "the member is set up, but its service does not start: see `sudo journalctl -u bramble`",
        ));
    }
    println!("\nThe member is ready, and runs as the service bramble.");

    // The token of the first run has ended with it.
    if is_init {
        let mut invite = Command::new(program.with_file_name("bramblectl"));
        invite.args(["invite-first", &FIRST_MACHINES.to_string()]);
        if !invite.status().is_ok_and(|status| status.success()) {
            println!("To add a board: sudo bramblectl member invite");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Takes the place of systemd's socket. The member reaches it as the service's user.
struct ReadinessSocket {
    socket: UnixDatagram,
    path: PathBuf,
}

impl ReadinessSocket {
    fn bind() -> io::Result<ReadinessSocket> {
        // Any user could report the member as ready, but only one who knows this name.
        let name = getrandom::u64().map_err(io::Error::other)?;
        let dir = PathBuf::from(format!("/run/bramble-setup-{}", std::process::id()));
        fs::create_dir_all(&dir)?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o711))?;

        let path = dir.join(format!("{name:016x}"));
        let socket = UnixDatagram::bind(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        Ok(ReadinessSocket { socket, path })
    }

    /// Returns the member's exit code if it has ended instead of becoming ready.
    fn wait_for(&self, member: &mut Child) -> io::Result<Option<ExitCode>> {
        let mut message = [0; 4096];
        loop {
            let length = self.socket.recv(&mut message).unwrap_or(0);
            if String::from_utf8_lossy(&message[..length]).lines().any(|line| line == "READY=1") {
                return Ok(None);
            }
            if let Some(status) = member.try_wait()? {
                let code = status.code().and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0);
                return Ok(Some(code.map_or(ExitCode::FAILURE, ExitCode::from)));
            }
        }
    }
}

impl Drop for ReadinessSocket {
    fn drop(&mut self) {
        let _ = self.path.parent().map(fs::remove_dir_all);
    }
}
