//! A server that runs under etcd's name on this machine. `machine::etcd_installation` finds it.
use std::path::PathBuf;

/// What starts the server.
pub(crate) enum Starter {
    /// `is_stopped` if the manifest has been moved away.
    Kubelet { is_stopped: bool },
    /// `user` is `None` for root.
    Systemd { user: Option<String> },
}

pub(crate) struct EtcdInstallation {
    pub(crate) starter: Starter,
    pub(crate) is_bramble: bool,
    /// As this machine sees it, without a trailing slash.
    pub(crate) data_dir: PathBuf,
    /// Set if the server looks for etcd's log outside the data directory.
    pub(crate) wal_dir: Option<PathBuf>,
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    /// The port on which it listens for peers. Behind NAT, `peer_urls` have another.
    pub(crate) peer_port: Option<u16>,
    /// Whether its `--initial-cluster` lists other members.
    pub(crate) has_cofounders: bool,
}
