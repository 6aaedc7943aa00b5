//! Several members of one cluster, as processes on this machine, each with its own ports and directory.
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::StatusRequest;

use crate::networks::Networks;
use crate::process::{Server, Setup, free_port};
use crate::wire::Wire;

/// How long a busy machine may take to elect a leader.
const PATIENCE: Duration = Duration::from_secs(60);

/// A cluster. A stopped member keeps its ports and its directory.
pub struct Cluster {
    /// The URL scheme between members.
    scheme: &'static str,
    members: Vec<Member>,
    setup: Setup,
    folder: tempfile::TempDir,
    /// The members' own networks, if they have some. Declared last, so that the members end before their
    /// networks.
    networks: Option<Networks>,
}

struct Member {
    name: String,
    /// Its data directory, if it is not in the cluster's folder.
    dir: Option<PathBuf>,
    ports: (u16, u16),
    server: Option<Server>,
}

impl Member {
    /// Returns a member that does not run yet, with free ports.
    fn number(number: usize) -> Member {
        Member { name: format!("n{number}"), dir: None, ports: (free_port(), free_port()), server: None }
    }
}

impl Cluster {
    /// Starts `size` members at once with these settings and waits until all serve.
    pub fn start(setup: &Setup, size: usize) -> Cluster {
        Cluster::start_speaking("http", None, setup, &vec![None; size])
    }

    /// Like [`Cluster::start`], with one member for each of these data directories.
    pub fn start_in(setup: &Setup, dirs: &[PathBuf]) -> Cluster {
        let dirs: Vec<_> = dirs.iter().cloned().map(Some).collect();
        Cluster::start_speaking("http", None, setup, &dirs)
    }

    /// Like [`Cluster::start`], with a network namespace for each member. Moves this thread to the network
    /// from which it reaches them.
    pub fn start_in_networks(setup: &Setup, size: usize) -> Cluster {
        Cluster::start_in_first_networks(setup, size, Networks::create(size))
    }

    /// Like [`Cluster::start_in_networks`], in the first `size` of these namespaces.
    pub fn start_in_first_networks(setup: &Setup, size: usize, networks: Networks) -> Cluster {
        networks.enter();
        Cluster::start_speaking("http", Some(networks), setup, &vec![None; size])
    }

    /// Like [`Cluster::start`], with TLS between members; `setup` names their certificates.
    pub fn start_secured(setup: &Setup, size: usize) -> Cluster {
        Cluster::start_speaking("https", None, setup, &vec![None; size])
    }

    fn start_speaking(
        scheme: &'static str,
        networks: Option<Networks>,
        setup: &Setup,
        dirs: &[Option<PathBuf>],
    ) -> Cluster {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let members =
            dirs.iter().enumerate().map(|(at, dir)| Member { dir: dir.clone(), ..Member::number(at + 1) });
        let mut cluster =
            Cluster { scheme, members: members.collect(), setup: setup.clone(), folder, networks };
        let everyone = cluster.initial(dirs.len());
        for at in 0..dirs.len() {
            let flags = [format!("--initial-cluster={everyone}")];
            cluster.spawn(at, &flags);
        }
        cluster.wait_all();
        cluster
    }

    /// Returns the `--initial-cluster` of the first `size` members.
    fn initial(&self, size: usize) -> String {
        let all: Vec<_> =
            (0..size).map(|at| format!("{}={}", self.members[at].name, self.peer_url(at))).collect();
        all.join(",")
    }

    /// Returns a member's peer URL.
    fn peer_url(&self, at: usize) -> String {
        format!("{}://{}:{}", self.scheme, self.host(at), self.members[at].ports.1)
    }

    fn host(&self, at: usize) -> IpAddr {
        self.networks.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), |networks| networks.host(at))
    }

    /// Returns the networks of a cluster that [`Cluster::start_in_networks`] started.
    pub fn networks(&self) -> &Networks {
        self.networks.as_ref().expect("a cluster that was started apart")
    }

    /// Starts a member with a command line that an operator would paste.
    pub fn start_with_command(&mut self, at: usize, line: &[String]) {
        self.spawn_as(self.setup.clone().begin_with(line), at, &[]);
    }

    fn spawn(&mut self, at: usize, flags: &[String]) {
        self.spawn_as(self.setup.clone(), at, flags);
    }

    fn spawn_as(&mut self, setup: Setup, at: usize, flags: &[String]) {
        let dir = self.dir(at);
        let url = self.peer_url(at);
        let setup = match &self.networks {
            Some(networks) => setup.in_net(&networks.file(at), networks.host(at)),
            None => setup,
        };
        let member = &mut self.members[at];
        let mut setup = setup.data_dir(&dir).arg(format!("--name={}", member.name));
        setup = setup
            .arg(format!("--listen-peer-urls={url}"))
            .arg(format!("--initial-advertise-peer-urls={url}"));
        for flag in flags {
            setup = setup.arg(flag);
        }
        member.server = Some(setup.spawn_on(member.ports.0, member.ports.1));
    }

    /// Waits until every running member serves.
    pub fn wait_all(&mut self) {
        for server in self.members.iter_mut().filter_map(|member| member.server.as_mut()) {
            server.wait_ready();
        }
    }

    /// Sets the settings of members that are started from now on.
    pub fn set_setup(&mut self, setup: &Setup) {
        self.setup = setup.clone();
    }

    /// Gives a member that was never started the name of another member.
    pub fn give_name_of(&mut self, at: usize, other: usize) {
        let dir = self.dir(at);
        let name = self.members[other].name.clone();
        self.members[at].dir = Some(dir);
        self.members[at].name = name;
    }

    /// Starts a stopped member again.
    pub fn restart(&mut self, at: usize) {
        let everyone = self.initial(self.members.len());
        self.spawn(at, &[format!("--initial-cluster={everyone}")]);
    }

    /// Gives a stopped member another peer URL for its next start, and returns it.
    pub fn change_peer_url(&mut self, at: usize) -> String {
        self.members[at].ports.1 = free_port();
        self.peer_url(at)
    }

    /// Prepares one more member. Returns its number and its peer URL.
    pub fn add_member_slot(&mut self) -> (usize, String) {
        self.members.push(Member::number(self.members.len() + 1));
        let at = self.members.len() - 1;
        (at, self.peer_url(at))
    }

    /// Starts a new member that was added to the cluster.
    pub fn join(&mut self, at: usize) {
        let everyone = self.initial(at + 1);
        self.spawn(at, &[format!("--initial-cluster={everyone}"), "--initial-cluster-state=existing".into()]);
    }

    /// Like [`Cluster::join`], for a cluster whose only member is the first one.
    pub fn join_single(&mut self, at: usize) {
        let both = [0, at].map(|at| format!("{}={}", self.members[at].name, self.peer_url(at)));
        let flags =
            [format!("--initial-cluster={}", both.join(",")), "--initial-cluster-state=existing".into()];
        self.spawn(at, &flags);
    }

    /// Starts a member with `--force-new-cluster`.
    pub fn force_new(&mut self, at: usize) {
        self.spawn(at, &["--force-new-cluster".into()]);
    }

    /// Ends a member with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        drop(self.members[at].server.take().expect("the member is up"));
    }

    /// Deletes a stopped member's data.
    pub fn wipe(&self, at: usize) {
        std::fs::remove_dir_all(self.dir(at)).expect("its directory is there");
    }

    /// Returns a member's data directory.
    pub fn dir(&self, at: usize) -> PathBuf {
        let Member { name, dir, .. } = &self.members[at];
        dir.clone().unwrap_or_else(|| self.folder.path().join(name))
    }

    /// Returns a running member.
    pub fn server(&mut self, at: usize) -> &mut Server {
        self.members[at].server.as_mut().expect("the member is up")
    }

    /// Returns the numbers of the running members.
    pub fn up(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| self.members[*at].server.is_some()).collect()
    }

    /// Returns the client URLs of the running members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members
            .iter()
            .filter_map(|member| member.server.as_ref())
            .map(|server| server.url.clone())
            .collect()
    }

    /// Returns the client URLs of all members.
    pub fn all_endpoints(&self) -> Vec<String> {
        let url = |at: usize| format!("http://{}:{}", self.host(at), self.members[at].ports.0);
        (0..self.members.len()).map(url).collect()
    }

    /// Returns the peer URLs of all members.
    pub fn peer_urls(&self) -> Vec<String> {
        (0..self.members.len()).map(|at| self.peer_url(at)).collect()
    }

    /// Waits until one of the running members leads, and returns its number.
    pub async fn leader(&self) -> usize {
        let begun = Instant::now();
        let urls = self.all_endpoints();
        while begun.elapsed() < PATIENCE {
            for at in self.up() {
                let asked = Wire::connect_later(&urls[at]).maintenance().status(StatusRequest {}).await;
                let Ok(status) = asked.map(tonic::Response::into_inner) else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    return at;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("there is no leader within {PATIENCE:?}");
    }
}
