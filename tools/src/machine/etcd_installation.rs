//! The server that this machine runs under etcd's name: etcd itself, or Bramble in its place. A restore into any other
//! directory than that server's would leave it with an empty store, so a path is read from its settings and never guessed.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bramble_core::members::RosterMember;
use bramble_core::shell;
use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::settings::flags::FlagValues;
use bramble_setup::settings::spelling;
use bramble_setup::startup::shares_url;
use bramble_setup::systemd::Unit;

use crate::context::{Context, EtcdInstallation, Starter};
use crate::files::account;
use crate::files::handover::is_same_path;
use crate::kubernetes::kubeadm::{ETCD_MANIFEST, EtcdPod, MANIFESTS, STOPPED_MANIFESTS};

/// The unit of Debian's package, and of etcd's own guide.
const UNIT: &str = "etcd";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// How a server is started.
struct ServerProcess<'a> {
    starter: Starter,
    is_bramble: bool,
    words: &'a [String],
    variables: &'a BTreeMap<String, String>,
    home: Option<PathBuf>,
    /// Returns where a path in its settings is on this machine.
    locate: &'a dyn Fn(&str) -> Option<PathBuf>,
}

impl EtcdInstallation {
    /// Returns those whose data directory is known, as root sees them. The static pod comes first.
    pub(crate) fn all(context: Context) -> &'static [EtcdInstallation] {
        context.etcd_servers().get_or_init(|| {
            if context.installation().is_ignored() {
                return Vec::new();
            }
            let _root = account::as_root();
            EtcdInstallation::of_pod().into_iter().chain(EtcdInstallation::of_unit()).collect()
        })
    }

    /// Returns the Bramble that serves this directory.
    pub(crate) fn of_bramble_in(dir: &Path, context: Context) -> Option<&'static EtcdInstallation> {
        let serves_dir =
            |server: &EtcdInstallation| server.data_dir == dir || is_same_path(&server.data_dir, dir);
        EtcdInstallation::all(context).iter().find(|server| server.is_bramble && serves_dir(server))
    }

    fn of_pod() -> Option<EtcdInstallation> {
        let pod = EtcdPod::read()?;
        EtcdInstallation::of(ServerProcess {
            starter: Starter::Kubelet { is_stopped: pod.is_stopped },
            is_bramble: pod.runs_bramble(),
            words: &pod.command_line(),
            variables: &pod.variables(),
            home: None,
            locate: &|path| pod.host_path(path),
        })
    }

    fn of_unit() -> Option<EtcdInstallation> {
        let unit = Unit::read(UNIT).ok()??;
        let program = unit.program().canonicalize().unwrap_or_else(|_| unit.program().to_owned());
        let is_bramble = program.ends_with("bramble");
        // A shell or a container engine may give the server other settings, and other files.
        if !is_bramble && !unit.program().ends_with("etcd") {
            return None;
        }

        EtcdInstallation::of(ServerProcess {
            starter: Starter::Systemd { user: unit.directive("User").map(str::to_owned) },
            is_bramble,
            words: unit.arguments(),
            variables: unit.variables(),
            // etcd takes `~` literally.
            home: if is_bramble { unit.home() } else { None },
            locate: &|path| Some(unit.path(path)),
        })
    }

    fn of(process: ServerProcess<'_>) -> Option<EtcdInstallation> {
        let home = process.home.as_deref();
        let locate = |path: &str| Some((process.locate)(path)?.components().collect::<PathBuf>());

        let mut values = FlagValues::of_command(process.words, process.variables, home);
        if let Some(path) = values.get("config-file") {
            let in_file = FlagValues::of_file(&account::read_found(&locate(path)?).ok()?, home);
            // With a config file, etcd ignores its flags and variables.
            values = if process.is_bramble { values.over(in_file) } else { in_file };
        }

        let name = values.get("name").unwrap_or("default").to_owned();
        let data_dir = match values.get("data-dir") {
            Some(dir) => locate(dir)?,
            // Bramble's default depends on the name that it is started under, and on its image.
            None if process.is_bramble => return None,
            None => locate(&format!("{name}.etcd"))?,
        };
        let wal_dir = match values.get("wal-dir") {
            Some(dir) => Some(locate(dir)?),
            None => None,
        };

        let peer_urls = spelling::list(values.get("initial-advertise-peer-urls").unwrap_or(DEFAULT_PEER_URL));
        let listen_urls = values.get("listen-peer-urls").map(spelling::list);
        let peer_port =
            listen_urls.as_ref().unwrap_or(&peer_urls).iter().find_map(|url| MemberUrl::parse(url)?.port());

        let initial_members = spelling::list(values.get("initial-cluster").unwrap_or_default());
        let has_cofounders =
            initial_members.iter().any(|entry| entry.split('=').next() != Some(name.as_str()));
        Some(EtcdInstallation {
            has_cofounders,
            starter: process.starter,
            is_bramble: process.is_bramble,
            data_dir,
            wal_dir,
            name,
            peer_urls,
            peer_port,
        })
    }

    /// Returns whether its settings describe this member.
    pub(crate) fn is_member(&self, member: &RosterMember) -> bool {
        self.name == member.name || shares_url(&self.peer_urls, &member.peer_urls)
    }

    pub(crate) fn is_pod(&self) -> bool {
        matches!(self.starter, Starter::Kubelet { .. })
    }

    /// Returns whether it is the pod of a node that has joined another, and has not been stopped.
    pub(crate) fn is_active_joined_pod(&self) -> bool {
        self.has_cofounders && matches!(self.starter, Starter::Kubelet { is_stopped: false })
    }

    /// Returns the command with which a stopped pod founds its cluster alone. Otherwise it would wait for the nodes that it
    /// has once joined, while those wait to join it.
    pub(crate) fn founding_command(&self) -> Option<String> {
        let own: Vec<_> = self.peer_urls.iter().map(|url| format!("{}={url}", self.name)).collect();
        let edit = format!("s|--initial-cluster=[^ \"]*|--initial-cluster={}|", own.join(","));
        let manifest = Path::new(STOPPED_MANIFESTS).join(ETCD_MANIFEST);
        (self.has_cofounders && matches!(self.starter, Starter::Kubelet { is_stopped: true }))
            .then(|| shell::command("sudo sed -i {} {}", &[&edit, &manifest]))
    }

    /// Returns its name in a sentence.
    pub(crate) fn describe(&self) -> &'static str {
        if self.is_pod() { "the static pod etcd" } else { "etcd.service" }
    }

    /// Returns the commands that stop it, and wait until it has closed its data. They may be repeated.
    pub(crate) fn stop_commands(&self) -> Vec<String> {
        if !self.is_pod() {
            return vec![format!("sudo systemctl stop {UNIT}")];
        }

        let dir = shell::command("{}", &[&self.data_dir]);
        let mut commands = vec![
            format!("sudo mkdir -p {STOPPED_MANIFESTS} {dir}"),
            move_contents(MANIFESTS, STOPPED_MANIFESTS),
        ];

        // A pod that waits for its data holds no lock, but a restore would take it for a surviving member.
        commands.extend(self.peer_port.map(await_closed_port));
        commands.push(format!("sudo find -H {dir} '(' -name db -o -name LOCK ')' -exec flock {{}} true ';'"));
        commands
    }

    /// Returns the commands that start it after [`EtcdInstallation::stop_commands`] and a restore by root. If that restore
    /// is a step that may have failed, `proof` names a file that it creates, without which no empty store is started.
    pub(crate) fn start_commands(&self, proof: Option<&str>) -> Vec<String> {
        let guard = proof.map(|file| shell::command("sudo test -e {} && ", &[&self.data_dir.join(file)]));
        let guard = guard.unwrap_or_default();
        let Starter::Systemd { user } = &self.starter else {
            let put_back = move_contents(STOPPED_MANIFESTS, MANIFESTS);
            return vec![format!("{guard}{put_back}"), "sudo systemctl restart kubelet".to_owned()];
        };

        let mut commands = Vec::new();
        if let Some(user) = user {
            let dirs = [&self.data_dir].into_iter().chain(&self.wal_dir);
            commands.extend(dirs.map(|dir| shell::command("sudo chown -RH {} {}", &[user, dir])));
        }
        // The unit is ready only with a quorum.
        commands.push(format!("{guard}sudo systemctl restart --no-block {UNIT}"));
        commands
    }
}

/// Returns a command that ends when nothing listens on this port of the machine, whose network a static pod shares. It reads
/// the kernel's tables, because `ss` may not be installed.
fn await_closed_port(port: u16) -> String {
    let listens = format!(r#"grep -qs ":{port:04X} 0*:0000 0A" /proc/net/tcp /proc/net/tcp6"#);
    format!(
        "sudo sh -c 'while {listens}; do echo waiting for the kubelet to stop etcd on port {port}; sleep 2; done'"
    )
}

/// Unlike `mv FROM/*`, this works on an empty directory, and on one that only root can list.
pub(crate) fn move_contents(from: &str, to: &str) -> String {
    format!("sudo find -H {from} -mindepth 1 -maxdepth 1 -exec mv -t {to} {{}} +")
}

/// Sets commands off from the text around them.
pub(crate) fn indented(commands: Vec<String>) -> impl Iterator<Item = String> {
    commands.into_iter().map(|command| format!("  {command}"))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_stop_of_a_pod_waits_for_the_port_that_it_listens_on() {
        for (flags, port) in [
            ("", 2380),
            ("--initial-advertise-peer-urls=https://a:32380", 32380),
            ("--initial-advertise-peer-urls=https://a:32380 --listen-peer-urls=https://[::]:2390", 2390),
        ] {
            let words: Vec<_> = flags.split_whitespace().map(str::to_owned).collect();
            let pod = EtcdInstallation::of(ServerProcess {
                starter: Starter::Kubelet { is_stopped: false },
                is_bramble: false,
                words: &words,
                variables: &BTreeMap::new(),
                home: None,
                locate: &|path| Some(path.into()),
            });
            let commands = pod.expect("it has a data directory").stop_commands();
            assert!(commands.contains(&await_closed_port(port)), "{flags}: {commands:?}");
        }
    }

    #[test]
    fn the_wait_for_a_pod_ends_when_its_port_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let command = await_closed_port(port).replacen("sudo", "timeout 60", 1);
        let mut shell = Command::new("sh").args(["-c", &command]).stdout(Stdio::piped()).spawn().expect("sh");

        let mut lines = BufReader::new(shell.stdout.take().expect("a pipe")).lines();
        let first = lines.next().expect("it waits").expect("text");
        assert!(first.ends_with(&format!("port {port}")), "{first}");

        drop(listener);
        assert!(shell.wait().expect("it ends").success());
    }
}
