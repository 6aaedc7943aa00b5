//! Members with the settings that the manual recommends for a Raspberry Pi, each in a cgroup of its own.
use crate::cgroup::Cgroup;
use crate::cluster::Cluster;
use crate::process::Setup;
use crate::{memory, tools};

/// The value of `--memory-max`.
const MEMORY_MAX_MIB: u64 = 128;
/// The manual says that a member gets three quarters of its cgroup.
const CGROUP_BYTES: u64 = (MEMORY_MAX_MIB << 20) / 3 * 4;

/// A cluster of such members.
pub struct SmallBoards {
    /// The members.
    pub cluster: Cluster,
    setup: Setup,
    /// Dropped after the members, because only an empty cgroup can be removed.
    cgroups: Vec<Cgroup>,
}

impl SmallBoards {
    /// Starts the members. Without the right to create cgroups, it reports a skip and only sets the flags.
    pub fn start(setup: Setup, members: usize) -> SmallBoards {
        let setup = setup.arg("--profile=pi").arg(format!("--memory-max={MEMORY_MAX_MIB}MiB"));
        let cgroups: Vec<_> = (0..members).map_while(|_| Cgroup::with_memory(CGROUP_BYTES).ok()).collect();
        if cgroups.len() < members {
            tools::skip("memory is measured but not limited: no cgroup can be created", tools::PRIVILEGED);
        }

        let mut boards = SmallBoards { cluster: Cluster::start(&setup, members), setup, cgroups };
        (0..members).for_each(|at| boards.restart(at));
        boards.cluster.wait_all();
        boards
    }

    /// Kills a member if it runs, and starts it in its cgroup.
    pub fn restart(&mut self, at: usize) {
        self.cluster.kill(at);
        if let Some(cgroup) = self.cgroups.get(at) {
            self.cluster.set_setup(&self.setup.clone().in_cgroup(cgroup.folder()));
        }
        self.cluster.restart(at);
    }

    /// Checks that no member was killed for lack of memory, or has exceeded its limit since its last start.
    pub fn assert_within_memory(&mut self) {
        assert_eq!(self.cgroups.iter().map(Cgroup::kills).sum::<u64>(), 0, "out of memory");
        for at in self.cluster.up() {
            let peak_mib = memory::peak_bytes(self.cluster.server(at).pid()) >> 20;
            println!("member {at}: at most {peak_mib} MiB resident");
            assert!(peak_mib < MEMORY_MAX_MIB, "member {at} had {peak_mib} MiB resident");
        }
    }
}
