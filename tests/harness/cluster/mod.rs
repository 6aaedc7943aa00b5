//! Several members of one cluster, as processes on this machine.
//!
//! [`Cluster::start`] configures them with etcd's flags, and needs no privileges. On [`Cluster::machines`], the test
//! types the commands of the manual instead.
mod machines;
mod member;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use bramble_proto::etcdserverpb::StatusRequest;

use crate::daemon::Signal;
use crate::networks::Networks;
use crate::process::{Server, Setup};
use crate::wait::eventually;
use crate::wire::Wire;
pub use machines::join_line;
pub use member::Member;

/// A cluster. Dropping it kills the members.
pub struct Cluster {
    /// The members by their numbers, also the stopped ones.
    pub members: Vec<Member>,
    /// `NAME=VALUE` for all typed commands.
    pub environment: Vec<String>,
    is_typed: bool,
    peer_scheme: &'static str,
    setup: Setup,
    folder: tempfile::TempDir,
    /// The members' own networks, if they have some. Declared last, so that the members end before their
    /// networks.
    networks: Option<Networks>,
}

impl Cluster {
    /// Returns a cluster whose members do not run yet.
    fn new(setup: &Setup, size: usize, peer_scheme: &'static str, networks: Option<Networks>) -> Cluster {
        let mut cluster = Cluster {
            members: Vec::new(),
            environment: Vec::new(),
            is_typed: false,
            peer_scheme,
            setup: setup.clone(),
            folder: tempfile::tempdir().expect("a temporary directory"),
            networks,
        };

        for _ in 0..size {
            cluster.add_member_slot();
        }
        cluster
    }

    /// Starts `size` members at once with these settings and waits until all serve.
    pub fn start(setup: &Setup, size: usize) -> Cluster {
        Cluster::new(setup, size, "http", None).started()
    }

    /// Like [`Cluster::start`], with one member for each of these data directories.
    pub fn start_in(setup: &Setup, dirs: &[PathBuf]) -> Cluster {
        let mut cluster = Cluster::new(setup, dirs.len(), "http", None);
        for (member, dir) in cluster.members.iter_mut().zip(dirs) {
            member.dir = Some(dir.clone());
        }
        cluster.started()
    }

    /// Like [`Cluster::start`], with a network namespace for each member. Moves this thread to the network
    /// from which it reaches them.
    pub fn start_in_networks(setup: &Setup, size: usize) -> Cluster {
        Cluster::start_in_first_networks(setup, size, Networks::create(size))
    }

    /// Like [`Cluster::start_in_networks`], in the first `size` of these namespaces.
    pub fn start_in_first_networks(setup: &Setup, size: usize, networks: Networks) -> Cluster {
        networks.enter();
        Cluster::new(setup, size, "http", Some(networks)).started()
    }

    /// Like [`Cluster::start`], with TLS between members; `setup` names their certificates.
    pub fn start_secured(setup: &Setup, size: usize) -> Cluster {
        Cluster::new(setup, size, "https", None).started()
    }

    fn started(mut self) -> Cluster {
        (0..self.members.len()).for_each(|at| self.restart(at));
        self.wait_all();
        self
    }

    fn initial_cluster_flag(&self, members: impl IntoIterator<Item = usize>) -> String {
        let entries: Vec<_> = members.into_iter().map(|at| self.members[at].initial_entry()).collect();
        format!("--initial-cluster={}", entries.join(","))
    }

    /// Returns the networks of a cluster whose members have their own.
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
        let setup = match &self.networks {
            Some(networks) => setup.in_net(&networks.file(at), networks.host(at)),
            None => setup,
        };
        self.members[at].start(setup, flags);
    }

    /// Waits until every running member serves.
    pub fn wait_all(&mut self) {
        for server in self.members.iter_mut().filter_map(Member::server_mut) {
            server.wait_ready();
        }
    }

    /// Sets the settings of members that are started from now on.
    pub fn set_setup(&mut self, setup: &Setup) {
        self.setup = setup.clone();
    }

    /// Changes the name with which a member starts from now on.
    pub fn rename(&mut self, at: usize, name: &str) {
        name.clone_into(&mut self.members[at].name);
    }

    /// Starts a member again, in place of the process that runs.
    pub fn restart(&mut self, at: usize) {
        if self.is_typed {
            self.start_typed(at, &self.members[at].line.clone());
        } else {
            self.spawn(at, &[self.initial_cluster_flag(0..self.members.len())]);
        }
    }

    /// Prepares one more member. Returns its number and its peer URL.
    pub fn add_member_slot(&mut self) -> (usize, String) {
        let at = self.members.len();
        let host = self.networks.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), |networks| networks.host(at));
        let home = self.folder.path().join(at.to_string());

        self.members.push(Member::new(format!("n{}", at + 1), home, host, self.peer_scheme));
        (at, self.members[at].peer_url())
    }

    /// Starts a new member that was added to the cluster.
    pub fn join(&mut self, at: usize) {
        self.spawn(at, &[self.initial_cluster_flag(0..=at), "--initial-cluster-state=existing".into()]);
    }

    /// Like [`Cluster::join`], for a cluster whose only member is the first one.
    pub fn join_single(&mut self, at: usize) {
        self.spawn(at, &[self.initial_cluster_flag([0, at]), "--initial-cluster-state=existing".into()]);
    }

    /// Starts a member with `--force-new-cluster`.
    pub fn force_new(&mut self, at: usize) {
        self.spawn(at, &["--force-new-cluster".into()]);
    }

    /// Ends a member and its children with SIGKILL, if it runs.
    pub fn kill(&mut self, at: usize) {
        self.members[at].stop(Signal::KILL);
    }

    /// Stops a member and deletes its data.
    pub fn wipe(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.dir(at)).expect("its directory is there");
    }

    /// Returns a member's data directory.
    pub fn dir(&self, at: usize) -> PathBuf {
        self.members[at].dir()
    }

    /// Returns the output of a member since its last start.
    pub fn log(&self, at: usize) -> String {
        self.members[at].log()
    }

    /// Returns a running member.
    pub fn server(&mut self, at: usize) -> &mut Server {
        self.members[at].server_mut().expect("the member is up, with flags from the harness")
    }

    /// Returns the numbers of the running members.
    pub fn up(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| self.members[*at].is_up()).collect()
    }

    /// Returns the client URLs of the running members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().filter_map(Member::server).map(|server| server.url.clone()).collect()
    }

    /// Returns the client URLs of all members.
    pub fn all_endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::client_url).collect()
    }

    /// Returns the peer URLs of all members.
    pub fn peer_urls(&self) -> Vec<String> {
        self.members.iter().map(Member::peer_url).collect()
    }

    /// Waits until one of the running members leads, and returns its number.
    pub async fn leader(&self) -> usize {
        let urls = self.all_endpoints();
        eventually("a member leads", async || {
            for at in self.up() {
                let asked = Wire::connect_later(&urls[at]).maintenance().status(StatusRequest {}).await;
                let Ok(status) = asked.map(tonic::Response::into_inner) else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    return Some(at);
                }
            }
            None
        })
        .await
    }
}
