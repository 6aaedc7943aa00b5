//! Builds the clusters of the matrix, on boards with the default ports and the default timing.
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bramble_bench::cardsim::{Card, CardOptions};
use bramble_bench::slow_link;
use bramble_test_cards as cards;
use bramble_tests::certs::Certs;
use bramble_tests::cluster::Cluster;
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::wait::until;
use bramble_tests::{networks, tools};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::terminal::{PAGE_ADDRESS, Terminal};

/// Enough for the log and far more than the reserve. Only what is written takes memory.
const DISK_BYTES: u64 = 512 << 20;

/// How a cluster is built. It has three members unless the name says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Build {
    /// One member without peer flags.
    Single,
    /// This many members with `--initial-cluster`.
    Listed(usize),
    /// By invitation, with peer TLS. All members advertise `localhost` to clients.
    Invited,
    /// One at a time with `member add`.
    Added,
    /// Listed, and clients need certificates.
    ClientTls,
    /// Listed, with a quota of 2 MB.
    SmallQuota,
    /// Listed, and the last member is on a simulated card.
    OnCard,
    /// Listed, and members and clients connect over links with this round trip.
    SlowLinks { round_trip: Duration, election_timeout_ms: u32 },
}

/// A running cluster.
pub struct Rig {
    /// Declared first, so that the members end before their disks.
    pub boards: Cluster,
    pub terminals: Vec<Terminal>,
    /// The board that gets the fault.
    pub victim: usize,
    /// Each board's disk.
    pub disks: Vec<SmallDisk>,
    pub card: Option<Arc<Card>>,
    pub certs: Certs,
    folder: tempfile::TempDir,
    /// Each thread ends when its sender is dropped.
    background: Vec<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Drop for Rig {
    fn drop(&mut self) {
        for (sender, thread) in self.background.drain(..) {
            drop(sender);
            thread.join().ok();
        }
    }
}

impl Rig {
    /// Starts a cluster, and waits until every member takes writes. `None` if this machine cannot.
    pub fn start(build: Build) -> Option<Rig> {
        let count = match build {
            Build::Single => 1,
            Build::Listed(count) => count,
            _ => 3,
        };
        let card =
            if build == Build::OnCard { Some(Arc::new(cards::card(CardOptions::ext4())?)) } else { None };
        if build == Build::ClientTls {
            tools::faketime()?;
        }

        let boards = Cluster::machines(count)?;
        let disks: Vec<_> = (0..count).map(|_| SmallDisk::mount(DISK_BYTES)).collect();
        let terminal = |at: usize| Terminal {
            namespace: boards.networks().file(at),
            home: disks[at].path().to_owned(),
            variables: Vec::new(),
        };

        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut rig = Rig {
            terminals: (0..count).map(terminal).collect(),
            boards,
            victim: count - 1,
            disks,
            card,
            certs: Certs::make(folder.path()),
            folder,
            background: Vec::new(),
        };

        for at in 0..count {
            let dir = rig.data_dir(at);
            let flags = rig.prepare(build, at);
            rig.boards.members[at].line = format!(
                "{flags} --name=b{at} --data-dir={} --listen-metrics-urls=http://{PAGE_ADDRESS}",
                dir.display()
            );
            rig.boards.restart(at);
            if matches!(build, Build::Invited | Build::Added) {
                rig.wait_for(at);
            }
        }
        (0..count).for_each(|at| rig.wait_for(at));
        Some(rig)
    }

    /// Returns a board's data directory.
    pub fn data_dir(&self, at: usize) -> PathBuf {
        let card = self.card.as_deref().filter(|_| at == self.victim);
        card.map_or_else(|| self.disks[at].path().to_owned(), Card::files).join("default.bramble")
    }

    /// Returns the file with a board's server certificate and its key.
    fn certificate(&self, at: usize) -> PathBuf {
        self.folder.path().join(format!("b{at}.pem"))
    }

    /// Gives a board this certificate and key, in one step.
    pub fn install_certificate(&self, at: usize, (cert, key): (PathBuf, PathBuf)) {
        let both = [cert, key].map(|file| std::fs::read(file).expect("a file of the harness")).concat();
        let new = self.certificate(at).with_extension("new");
        std::fs::write(&new, both).expect("written");
        std::fs::rename(new, self.certificate(at)).expect("renamed");
    }

    /// Returns the leader's board.
    pub fn leader(&self) -> usize {
        let leads = |terminal: &Terminal| {
            let Some(page) = terminal.page() else { return false };
            let mut members = page["members"].as_array().expect("members").iter();
            members.any(|member| member["is_this"] == true && member["role"] == "leader")
        };
        let mut leader = None;
        until("a leader", || {
            leader = self.terminals.iter().position(leads);
            leader.is_some()
        });
        leader.expect("it was found")
    }

    /// Runs `work` on a thread. It must return once its receiver is closed.
    pub fn in_background(&mut self, work: impl FnOnce(oneshot::Receiver<()>) + Send + 'static) {
        let (sender, dropped) = oneshot::channel();
        self.background.push((sender, std::thread::spawn(|| work(dropped))));
    }

    fn wait_for(&self, at: usize) {
        until(&format!("board {at} takes writes"), || self.terminals[at].put("k", "v"));
    }

    /// Does what has to happen before a board starts, and returns its flags.
    fn prepare(&mut self, build: Build, at: usize) -> String {
        let host = self.boards.networks().host(at);
        let count = self.terminals.len();
        let peer = |scheme: &str| {
            format!(
                "--listen-peer-urls={scheme}://{host}:2380 --initial-advertise-peer-urls={scheme}://{host}:2380"
            )
        };

        let client = |scheme: &str| {
            format!(
                "--listen-client-urls={scheme}://0.0.0.0:2379 --advertise-client-urls={scheme}://{host}:2379"
            )
        };
        let members = |count: usize| {
            let member = |at| format!("b{at}=http://{}:2380", self.boards.networks().host(at));
            format!("--initial-cluster={}", (0..count).map(member).collect::<Vec<_>>().join(","))
        };

        let plain = format!("{} {}", peer("http"), client("http"));
        let all = members(count);
        match build {
            Build::Single => String::new(),
            Build::Listed(_) | Build::OnCard => format!("{plain} {all}"),
            Build::SmallQuota => format!("{plain} {all} --quota-backend-bytes=2000000"),
            Build::Invited if at == 0 => peer("https"),
            Build::Invited => self.boards.invitation(0),
            Build::Added if at == 0 => format!("{plain} {}", members(1)),
            Build::Added => {
                let add = format!("member add b{at} --peer-urls=http://{host}:2380");
                until(&add, || self.terminals[0].ctl(&add).status.success());
                format!("{plain} {} --initial-cluster-state=existing", members(at + 1))
            }
            Build::ClientTls => format!("{} {} {all} {}", peer("http"), client("https"), self.use_tls(at)),
            Build::SlowLinks { round_trip, election_timeout_ms } => {
                self.slow_down(at, round_trip);
                format!(
                    "--listen-peer-urls=http://127.0.0.1:2380 --initial-advertise-peer-urls=http://{host}:2380 \
                     --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://{host}:2379 {all} \
                     --election-timeout={election_timeout_ms}"
                )
            }
        }
    }

    /// Gives a board's member and its user certificates, and returns the member's flags.
    fn use_tls(&mut self, at: usize) -> String {
        let Certs { authority, server_cert, server_key, client_cert, client_key, .. } = self.certs.clone();
        self.install_certificate(at, (server_cert, server_key));
        let text = |file: &PathBuf| file.display().to_string();
        self.terminals[at].variables = vec![
            ("ETCDCTL_ENDPOINTS", "https://127.0.0.1:2379".to_owned()),
            ("ETCDCTL_CACERT", text(&authority)),
            ("ETCDCTL_CERT", text(&client_cert)),
            ("ETCDCTL_KEY", text(&client_key)),
        ];

        let own = text(&self.certificate(at));
        let authority = text(&authority);
        format!("--cert-file={own} --key-file={own} --trusted-ca-file={authority} --client-cert-auth")
    }

    /// Forwards a board's public ports to its loopback with a delay. Its user connects that way, too.
    fn slow_down(&mut self, at: usize, round_trip: Duration) {
        let host = self.boards.networks().host(at);
        let namespace = self.boards.networks().file(at);
        self.terminals[at].variables = vec![("ETCDCTL_ENDPOINTS", format!("http://{host}:2379"))];
        self.in_background(move |dropped| {
            networks::enter(&namespace);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                for port in [2379, 2380] {
                    let listener = TcpListener::bind((host, port)).await.expect("the port is free");
                    tokio::spawn(slow_link::relay(listener, port, round_trip));
                }
                dropped.await.ok();
            });
        });
    }
}
