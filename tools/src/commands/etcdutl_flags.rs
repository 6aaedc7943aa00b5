//! Accepts the command lines of `etcdutl snapshot restore` and `etcdctl snapshot restore`, so that existing runbooks
//! work.
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use bramble_store::data_dir::member_folder::RestoredCluster;
use clap::{Args, Command};

use super::command_line::USAGE_ERROR;
use crate::cli::report::Failure;

/// Flags specific to etcdutl. The membership flags apply only if the program is invoked as etcdutl.
#[derive(Debug, Args)]
pub struct EtcdutlFlags {
    /// Names the directory that is created without --data-dir: NAME.etcd
    #[arg(long = "name", value_name = "NAME", hide = true, default_value = "default")]
    name: String,
    /// Raised revisions are always compacted
    #[arg(long, hide = true)]
    mark_compacted: bool,
    /// Ignored with a warning
    #[arg(long, hide = true)]
    wal_dir: Option<String>,
    /// The members of the restored cluster
    #[arg(long, hide = true)]
    initial_cluster: Option<String>,
    /// Seeds the cluster and member IDs of the restored cluster
    #[arg(long, hide = true)]
    initial_cluster_token: Option<String>,
    /// Must be this member's URLs in --initial-cluster
    #[arg(long, hide = true)]
    initial_advertise_peer_urls: Option<String>,
    /// Ignored
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,
}

/// Returns whether the program was started under the name `etcdutl` or `etcdctl`.
pub(crate) fn stands_in_for_etcd() -> bool {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    program.ends_with("etcdutl") || program.ends_with("etcdctl")
}

impl EtcdutlFlags {
    /// Returns the directory to create if `--data-dir` is not given.
    pub(crate) fn default_dir(&self) -> PathBuf {
        format!("{}.etcd", self.name).into()
    }

    /// Returns the cluster defined by `--initial-cluster`, if it has more than one member.
    pub(crate) fn cluster(&self) -> Result<Option<RestoredCluster>, Failure> {
        let wrong = |text| Failure { code: USAGE_ERROR, text };
        let mut members = BTreeMap::<&str, Vec<String>>::new();
        for member in self.initial_cluster.iter().flat_map(|list| list.split(',')).map(str::trim) {
            match member.split_once('=') {
                Some((name, url)) if url.contains("://") && !url.contains(char::is_whitespace) => {
                    members.entry(name).or_default().push(url.to_owned());
                }
                _ if member.is_empty() => {}
                _ => {
                    return Err(wrong(format!(
                        "--initial-cluster: write {member:?} as NAME=https://HOST:PORT"
                    )));
                }
            }
        }
        if members.len() < 2 {
            return Ok(None);
        }
        let name = self.name.as_str();
        let Some(own) = members.remove(name) else {
            return Err(wrong(format!(
                "--initial-cluster has no member {name:?}: set --name to this member's name"
            )));
        };
        let is_own = |url: &str| own.iter().any(|own| own == url.trim());
        if self.initial_advertise_peer_urls.as_ref().is_some_and(|urls| !urls.split(',').all(is_own)) {
            let own = own.join(",");
            return Err(wrong(format!(
                "--initial-advertise-peer-urls must be {own}, as for {name} in --initial-cluster"
            )));
        }
        let token = self.initial_cluster_token.as_deref().unwrap_or("etcd-cluster").replace('\n', " ");
        Ok(Some(RestoredCluster {
            token,
            peer_urls: [own].into_iter().chain(members.into_values()).collect(),
        }))
    }

    /// Validates the flags for a restore into `data_dir` that bumps the revision by `raise`, and warns if `--wal-dir`
    /// is set.
    ///
    /// # Errors
    /// `--mark-compacted` is set without a revision bump.
    pub fn check(&self, raise: i64, data_dir: &Path) -> Result<(), Failure> {
        if self.mark_compacted && raise == 0 {
            let text = "--mark-compacted needs a revision bump: remove it, or set --bump-revision above 0";
            return Err(Failure { code: USAGE_ERROR, text: text.into() });
        }
        if let Some(wal_dir) = self.wal_dir.as_deref().filter(|dir| !dir.is_empty()) {
            eprintln!(
                "Warning: --wal-dir {wal_dir} is not used: the log is created in {}",
                data_dir.display()
            );
        }
        Ok(())
    }
}

/// Reorders the arguments so that flags given before `snapshot restore` follow it. etcd's tools accept flags in any
/// position, and the Kubernetes documentation uses `etcdutl --data-dir DIR snapshot restore FILE`. `program` is the
/// definition of the whole command line, and `words` starts with the program name.
pub fn behind_the_command(program: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let restore =
        program.find_subcommand("snapshot").and_then(|snapshot| snapshot.find_subcommand("restore"));
    let Some(restore) = restore else { return words };
    let takes_next_word = |flag: &str| {
        let mut known = program.get_arguments().chain(restore.get_arguments());
        let is_it = |arg: &&clap::Arg| {
            let longs = arg.get_long_and_visible_aliases().unwrap_or_default().into_iter();
            let shorts = arg.get_short_and_visible_aliases().unwrap_or_default().into_iter();
            longs
                .map(|long| format!("--{long}"))
                .chain(shorts.map(|short| format!("-{short}")))
                .any(|one| one == flag)
        };
        known.find(is_it).is_some_and(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set())
    };
    let (mut rest, mut flags) = (words.iter().skip(1), Vec::new());
    let command = ["snapshot", "restore"];
    for wanted in command {
        loop {
            let Some(word) = rest.next() else { return words };
            let text = word.to_string_lossy();
            if text == wanted {
                break;
            }
            if !text.starts_with('-') || text == "--" {
                return words;
            }
            flags.push(word);
            if takes_next_word(&text) {
                flags.extend(rest.next());
            }
        }
    }
    let name = words.iter().take(1).cloned();
    name.chain(command.map(OsString::from)).chain(flags.into_iter().chain(rest).cloned()).collect()
}
