//! The files without which a cluster's data is useless, and which no backup holds: its CAs, the key of the service
//! accounts, the key of the Secrets, its token, and the settings that name them.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bramble_core::disk::with_suffix;
use bramble_core::shell;
use bramble_setup::systemd::Unit;

use super::{Rancher, kubeadm, microk8s};
use crate::context::Context;
use crate::files::durable;
use crate::k3s::config::{CERTIFICATE_DIR, K3sConfig};
use crate::k3s::datastore::OwnDatastore;
use crate::k3s::tokens::KeptTokens;

const ARCHIVE: &str = "/var/backups/kubernetes-keys.tar.gz";
const WHAT: &str = "CAs, service account key, encryption key of the Secrets, and token";
/// The flags of the API server that name such a file, which may be anywhere.
const KEY_FLAGS: [&str; 5] = [
    "encryption-provider-config",
    "service-account-signing-key-file",
    "service-account-key-file",
    "client-ca-file",
    "token-auth-file",
];
const K0S_UNIT: &str = "k0scontroller";

#[derive(Default)]
struct KeyFiles {
    present: BTreeSet<PathBuf>,
    /// Files that a flag names, and that do not exist here. A pod may mount them from another path.
    unresolved: BTreeSet<PathBuf>,
}

/// Says what to keep besides encrypted backups, with the command that archives it. Returns `None` if they hold all.
pub(crate) fn advice(context: Context) -> Option<String> {
    let files = KeyFiles::of_machine(context);
    if files.present.is_empty() {
        let elsewhere =
            format!("If Kubernetes uses this store, also keep its {WHAT}. This machine has none of them.");
        return (!has_saved_k3s_token(context)).then_some(elsewhere);
    }

    let mut text = format!(
        "Kubernetes cannot use restored data without its {WHAT}. Archive those that the backups lack, and keep the archive \
         outside the cluster. Repeat that when its keys or settings change:\n  {}\n\
         On a new machine, unpack it while Kubernetes is stopped:\n  sudo tar -xzf {ARCHIVE} -C /",
        files.archive_command()
    );
    for path in &files.unresolved {
        text += &format!(
            "\nAlso keep the file that the API server knows as {}. It is not at that path here.",
            path.display()
        );
    }
    Some(text)
}

/// k3s keeps its other keys in the datastore, under the token.
fn has_saved_k3s_token(context: Context) -> bool {
    let uses_member =
        K3sConfig::read().is_ok_and(|config| config.uses_bramble() && OwnDatastore::of(&config).is_none());
    uses_member
        && context.installation().data_dir().is_some_and(|dir| KeptTokens::read(dir).current().is_some())
}

impl KeyFiles {
    fn of_machine(context: Context) -> KeyFiles {
        let mut files = KeyFiles::default();
        files.add_kubeadm();
        files.add_microk8s();
        files.add_k0s();
        files.add_named_by_unit("kube-apiserver");
        if !files.present.is_empty() {
            files.add(CERTIFICATE_DIR);
        }

        for distribution in Rancher::ALL {
            files.add_rancher(distribution, context);
        }
        files
    }

    fn add_kubeadm(&mut self) {
        if !Path::new("/etc/kubernetes/pki").exists() {
            return;
        }

        self.add("/etc/kubernetes");
        for name in ["config.yaml", "instance-config.yaml", "kubeadm-flags.env", "pki"] {
            self.add(Path::new("/var/lib/kubelet").join(name));
        }
        self.add_named_by_file(&Path::new(kubeadm::MANIFESTS).join("kube-apiserver.yaml"));
    }

    fn add_microk8s(&mut self) {
        for name in ["certs", "credentials", "args"] {
            self.add(microk8s::path(name));
        }
        self.add_named_by_file(&microk8s::path(microk8s::ARGUMENTS));
    }

    fn add_k0s(&mut self) {
        let unit = Unit::read(K0S_UNIT).ok().flatten().unwrap_or_default();
        let data_dir = Path::new(unit.flag("data-dir").unwrap_or("/var/lib/k0s"));
        let config = unit.flag("config").or(unit.flag("c")).unwrap_or("/etc/k0s/k0s.yaml");

        self.add(data_dir.join("pki"));
        self.add(data_dir.join("manifests"));
        self.add("/etc/k0s");
        self.add(config);
        self.add_named_by_file(Path::new(config));
        self.add_unit(K0S_UNIT);
    }

    fn add_rancher(&mut self, distribution: Rancher, context: Context) {
        let config = distribution.config_file();
        let drop_ins = with_suffix(&config, ".d");
        let token = distribution.server_dir().join("token");
        let is_saved = distribution == Rancher::K3s && has_saved_k3s_token(context);
        if token.exists() && !is_saved {
            self.add(token);
            self.add("/etc/rancher/node/password");
            self.add(&config);
            self.add(&drop_ins);
        }

        self.add_named_by_unit(distribution.unit());
        self.add_named_by_file(&config);
        for name in durable::names(&drop_ins).unwrap_or_default() {
            self.add_named_by_file(&drop_ins.join(name));
        }
    }

    fn add_unit(&mut self, name: &str) {
        self.add(format!("/etc/systemd/system/{name}.service"));
        self.add(format!("/etc/systemd/system/{name}.service.d"));
    }

    fn add_named_by_unit(&mut self, name: &str) {
        let unit = Unit::read(name).ok().flatten().unwrap_or_default();
        for path in named_files(&unit.arguments().join(" ")) {
            self.add_named(path);
        }
    }

    fn add_named_by_file(&mut self, settings: &Path) {
        let text = std::fs::read_to_string(settings).unwrap_or_default();
        for path in named_files(&microk8s::expand(&text)) {
            self.add(settings);
            self.add_named(path);
        }
    }

    fn add_named(&mut self, path: PathBuf) {
        if path.exists() {
            self.add(path);
        } else {
            self.unresolved.insert(path);
        }
    }

    fn add(&mut self, path: impl AsRef<Path>) {
        let path = path.as_ref();
        if !path.is_absolute() || !path.exists() {
            return;
        }

        // tar would store only the link, so its target is added too.
        if path.is_symlink() {
            self.present.extend(path.canonicalize());
        }
        self.present.insert(path.to_owned());
    }

    /// An earlier archive is renamed, so it is not lost, and the new one does not inherit its mode.
    fn archive_command(&self) -> String {
        let mut command =
            format!("mkdir -p /var/backups && umask 077 && tar --backup=numbered -czf {ARCHIVE} -C /");
        for path in &self.present {
            let is_covered = path.ancestors().skip(1).any(|dir| self.present.contains(dir));
            if !is_covered {
                command += &shell::command(" {}", &[&path.strip_prefix("/").unwrap_or(path)]);
            }
        }
        shell::command("sudo sh -c {}", &[&command])
    }
}

/// Returns the values of [`KEY_FLAGS`] in a command line, or in YAML as a list or a map.
fn named_files(settings: &str) -> Vec<PathBuf> {
    let lines = settings.lines().filter(|line| !line.trim_start().starts_with('#'));
    let is_separator = |letter: char| letter.is_whitespace() || "=:,\"'[]{}".contains(letter);
    let words: Vec<_> =
        lines.flat_map(|line| line.split(is_separator)).filter(|word| !word.is_empty()).collect();

    let flags = words.windows(2).filter(|pair| KEY_FLAGS.contains(&pair[0].trim_start_matches('-')));
    flags.map(|pair| PathBuf::from(pair[1])).collect()
}
