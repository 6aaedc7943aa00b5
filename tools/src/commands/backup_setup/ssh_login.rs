//! Gives the service what `sftp://` needs: a key of its own, and the server's host key.
//!
//! OpenSSH's programs run as root in a private directory. The files in the service's home are read and written as the service.
use std::fs;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::Command;

use bramble_core::shell::quoted;
use url::Url;

use crate::cli::confirm::{Consent, has_terminal};
use crate::cli::report::Failure;
use crate::files::account;
use crate::files::atomic_file::AtomicFile;
use crate::machine::saver::Saver;
use crate::machine::systemd::{private_dir, run};

/// The keys that backups carry. The first is created if there is none.
const KEYS: [&str; 3] = ["id_ed25519", "id_ecdsa", "id_rsa"];
const KNOWN_HOSTS: &str = "known_hosts";
const DEFAULT_PORT: u16 = 22;

pub(super) struct SshTarget {
    user: String,
    host: String,
    port: u16,
}

impl SshTarget {
    pub(super) fn of(url: &Url) -> Option<SshTarget> {
        if url.scheme() != "sftp" {
            return None;
        }
        Some(SshTarget {
            user: percent_encoding::percent_decode_str(url.username()).decode_utf8_lossy().into_owned(),
            host: url.host_str()?.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(DEFAULT_PORT),
        })
    }

    /// Returns the arguments of `ssh` for this login, quoted for a shell.
    pub(super) fn arguments(&self, saver: &Saver) -> String {
        let port = if self.port == DEFAULT_PORT { String::new() } else { format!("-p {} ", self.port) };
        port + &quoted(&format!("{}@{}", self.user(saver), self.host))
    }

    fn user<'a>(&'a self, saver: &'a Saver) -> &'a str {
        if self.user.is_empty() { saver.setup.account_name() } else { &self.user }
    }

    pub(super) fn describe(&self, saver: &Saver) -> String {
        let dir = saver.setup.home().join(".ssh");
        format!(
            "Add an SSH key and the host key of {} to {}, unless they are there",
            self.host,
            dir.display()
        )
    }

    /// Returns the lines that say where the public key belongs.
    pub(super) fn prepare(&self, saver: &Saver, consent: Consent) -> Result<String, Failure> {
        let home = saver.setup.home();
        let scratch = private_dir()?;
        self.learn_host_key(&home, scratch.path(), consent)?;

        let mut public_key = None;
        for name in KEYS {
            if public_key.is_none() && read(&home, name)?.is_some() {
                public_key =
                    Some(read(&home, &format!("{name}.pub"))?.unwrap_or(format!("the public key of {name}")));
            }
        }
        let is_new = public_key.is_none();
        let public_key = public_key.map_or_else(|| create_key(&home, scratch.path()), Ok)?;

        let advice = format!(
            "On {}, the file ~/.ssh/authorized_keys of the user {} needs this line:\n\n{}\n",
            self.host,
            self.user(saver),
            public_key.trim().replace(char::is_control, " ")
        );
        // OpenSSH blocks a client after a few refused logins, so do not try a login before the owner has added the new
        // key.
        if is_new && has_terminal() {
            consent.confirm(&format!("{advice}\nAdd it before you continue."))?;
        }
        Ok(advice)
    }

    /// If the server does not answer, or is an alias in `.ssh/config`, the probe says what is wrong.
    fn learn_host_key(&self, home: &Path, scratch: &Path, consent: Consent) -> Result<(), Failure> {
        let SshTarget { host, port, .. } = self;
        let name = if *port == DEFAULT_PORT { host.clone() } else { format!("[{host}]:{port}") };
        let known = read(home, KNOWN_HOSTS)?.unwrap_or_default();
        let file = scratch.join(KNOWN_HOSTS);
        fs::write(&file, &known)?;
        if run(Command::new("ssh-keygen").args(["-F", &name, "-f"]).arg(&file)).is_ok() {
            return Ok(());
        }

        // Ask for few key types. Each type takes a connection without a login, which OpenSSH also counts against the
        // client.
        let scan = |kind| {
            let words = ["-T", "20", "-t", kind, "-p", &port.to_string(), "--", host].map(String::from);
            run(Command::new("ssh-keyscan").args(words)).ok().filter(|keys| !keys.trim().is_empty())
        };
        let Some(keys) = scan("ed25519").or_else(|| scan("ecdsa,rsa")) else { return Ok(()) };
        fs::write(&file, &keys)?;
        let fingerprints = run(Command::new("ssh-keygen").arg("-lf").arg(&file))?;

        consent.confirm(&format!(
            "The service will trust these host keys of {host}:\n{}",
            fingerprints.trim_end()
        ))?;
        let separator = if known.is_empty() || known.ends_with('\n') { "" } else { "\n" };
        write(home, KNOWN_HOSTS, &format!("{known}{separator}{keys}"))
    }
}

/// Returns the public key.
fn create_key(home: &Path, scratch: &Path) -> Result<String, Failure> {
    let name = KEYS[0];
    let public_name = format!("{name}.pub");
    let comment = format!("bramble-backups@{}", rustix::system::uname().nodename().to_string_lossy());
    run(Command::new("ssh-keygen")
        .args(["-q", "-t", "ed25519", "-N", "", "-C", &comment, "-f"])
        .arg(scratch.join(name)))?;

    // The private key comes last, because it marks the pair as complete.
    let public_key = fs::read_to_string(scratch.join(&public_name))?;
    write(home, &public_name, &public_key)?;
    write(home, name, &fs::read_to_string(scratch.join(name))?)?;
    eprintln!("Created the SSH key {}", home.join(".ssh").join(name).display());
    Ok(public_key)
}

fn read(home: &Path, name: &str) -> Result<Option<String>, Failure> {
    let _owner = account::act_for_data_dir(home, None)?;
    let path = home.join(".ssh").join(name);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => {
            Err(Failure::new(format!("the service cannot read {}: {error}; check its owner", path.display())))
        }
        Ok(text) => Ok(Some(text)),
    }
}

fn write(home: &Path, name: &str, text: &str) -> Result<(), Failure> {
    let _owner = account::act_for_data_dir(home, None)?;
    let dir = home.join(".ssh");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;

    let mut file = AtomicFile::create(&dir.join(name))?;
    file.write_all(text.as_bytes())?;
    Ok(file.finish()?)
}
