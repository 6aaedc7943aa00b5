//! Finds the programs that are compared.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use super::{Certificates, Rival};

/// These files pin the versions that `bench/rivals` builds.
const ETCD_MODULE: &str = include_str!("../../../tests/clients/oracle/go.mod");
const KINE_MODULE: &str = include_str!("../../../tests/clients/kine/go.mod");

/// The flags with which every comparison finds its servers.
#[derive(clap::Args)]
pub struct ProgramFlags {
    /// Additional flag for `bramble`; may be repeated
    #[arg(long, allow_hyphen_values = true)]
    pub bramble_flag: Vec<String>,
    /// Path of `etcd`
    #[arg(long, default_value_os_t = default_etcd())]
    pub etcd: PathBuf,
    /// Path of `kine`
    #[arg(long, default_value_os_t = default_kine())]
    pub kine: PathBuf,
}

impl ProgramFlags {
    /// Returns the programs, with this `bramble` or else the one next to this program.
    pub fn with(&self, bramble: Option<&Path>) -> Programs {
        Programs {
            bramble: bramble.map_or_else(|| beside("bramble"), Path::to_owned),
            etcd: self.etcd.clone(),
            kine: self.kine.clone(),
            bramble_flags: self.bramble_flag.clone(),
            ..Programs::default()
        }
    }
}

/// The programs of the servers, and how they are started.
#[derive(Clone, Default)]
pub struct Programs {
    /// The path of `bramble`.
    pub bramble: PathBuf,
    /// The path of `etcd`.
    pub etcd: PathBuf,
    /// The path of `kine`.
    pub kine: PathBuf,
    /// Additional flags for `bramble`.
    pub bramble_flags: Vec<String>,
    /// Additional flags for `etcd`.
    pub etcd_flags: Vec<String>,
    /// An emulator with its arguments, which runs all programs but etcd and kine; empty to run them directly.
    pub through: Vec<String>,
    /// Requires mutual TLS from clients and peers.
    pub tls: Option<Arc<Certificates>>,
}

impl Programs {
    /// Returns a command for a program, run by the emulator if there is one.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut words = self.through.iter();
        let Some(first) = words.next() else { return Command::new(program) };
        let mut command = Command::new(first);
        command.args(words).arg(program);
        command
    }

    /// Returns the path of a server that is a program of its own.
    pub fn path(&self, rival: Rival) -> Option<&Path> {
        match rival {
            Rival::Bramble => Some(&self.bramble),
            Rival::Etcd => Some(&self.etcd),
            Rival::Kine => Some(&self.kine),
            Rival::Echo | Rival::Bare => None,
        }
    }

    /// Returns a message if the program of a server does not exist.
    pub fn missing(&self, rival: Rival) -> Option<String> {
        let name = rival.name();
        let path = self.path(rival).filter(|path| !path.exists())?;
        let build = if rival == Rival::Bramble { "" } else { "build it with bench/rivals, or " };
        Some(format!(
            "{name} is not at {}; {build}set its path with --{}",
            path.display(),
            name.to_lowercase()
        ))
    }

    /// Adds `--media=ssd` unless Bramble's flags name a medium. The writes of a first start's probe would be counted.
    pub fn skip_media_probe(&mut self) {
        if !self.bramble_flags.iter().any(|flag| flag.starts_with("--media")) {
            self.bramble_flags.push("--media=ssd".into());
        }
    }

    /// Returns the same programs with mutual TLS, on new certificates.
    ///
    /// # Errors
    /// The certificates cannot be written.
    pub fn with_tls(&self) -> std::io::Result<Programs> {
        Ok(Programs { tls: Some(Arc::new(Certificates::make()?)), ..self.clone() })
    }
}

/// Returns the path of a program in the directory of this one.
pub fn beside(name: &str) -> PathBuf {
    std::env::current_exe().map_or_else(|_| name.into(), |own| own.with_file_name(name))
}

/// Returns the path of a program that `bench/rivals` builds.
pub fn cached(name: &str) -> PathBuf {
    let cache =
        std::env::var_os("BRAMBLE_CACHE").map_or_else(|| home().join(".cache/bramble"), PathBuf::from);
    cache.join("tools").join(name)
}

/// Returns the home directory; under `sudo`, that of the user who ran it and built the programs.
fn home() -> PathBuf {
    let of_sudo_user = || {
        let entry = format!("{}:", std::env::var("SUDO_USER").ok()?);
        let users = std::fs::read_to_string("/etc/passwd").ok()?;
        users.lines().find(|line| line.starts_with(&entry))?.split(':').nth(5).map(PathBuf::from)
    };
    of_sudo_user().or_else(std::env::home_dir).unwrap_or_default()
}

/// Returns the default path of `etcd`.
pub fn default_etcd() -> PathBuf {
    default_etcd_program("etcd")
}

/// Finds `etcd`, `etcdctl` or `etcdutl`: next to this program, else from `bench/rivals`, else the system's.
pub fn default_etcd_program(name: &str) -> PathBuf {
    let built = cached(&format!("{name}-{}-optimized", pinned(ETCD_MODULE, "go.etcd.io/etcd/server/v3")));
    [beside(name), built.clone(), Path::new("/usr/bin").join(name)]
        .into_iter()
        .find(|path| path.exists())
        .unwrap_or(built)
}

/// Returns `kine` next to this program if it exists, else the one from `bench/rivals`.
pub fn default_kine() -> PathBuf {
    let built = || cached(&format!("kine-{}-cgo", pinned(KINE_MODULE, "github.com/k3s-io/kine")));
    Some(beside("kine")).filter(|path| path.exists()).unwrap_or_else(built)
}

/// Returns the version of a module that a `go.mod` requires.
fn pinned<'a>(go_mod: &'a str, module: &str) -> &'a str {
    let mut words = go_mod.split_whitespace().skip_while(|word| *word != module);
    words.nth(1).unwrap_or_default().trim_start_matches('v')
}

/// Returns the first line of a program's `--version`, and its file name.
pub fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output().map(|output| output.stdout);
    let text = String::from_utf8_lossy(&output.unwrap_or_default()).into_owned();
    let file = program.file_name().unwrap_or_default().display();
    format!("{} (`{file}`)", text.lines().next().unwrap_or("unknown version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pinned_versions_are_found() {
        for version in
            [pinned(ETCD_MODULE, "go.etcd.io/etcd/server/v3"), pinned(KINE_MODULE, "github.com/k3s-io/kine")]
        {
            assert_eq!(version.split('.').filter(|part| part.parse::<u32>().is_ok()).count(), 3, "{version}");
        }
    }
}
