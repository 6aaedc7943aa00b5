//! The reasons why a machine cannot join a cluster.
use std::path::PathBuf;

use bramble_core::data_dir::DataDirError;
use bramble_core::shell;

/// Why a machine cannot join a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// No member of the cluster responded.
    #[error(
        "--initial-cluster-state=existing: cannot fetch the membership from any member in --initial-cluster \
         ({reasons}); start one of them, or check their URLs"
    )]
    Nobody {
        /// The response or error from each member.
        reasons: String,
    },
    /// The invitation was refused, or the inviting member did not respond.
    #[error("cannot join the cluster through {address}: {reason}")]
    NotInvited {
        /// The address of the member that was contacted.
        address: String,
        /// The reason for the refusal, or why the member did not respond.
        reason: String,
    },
    /// The machine was added, but did not receive the CA for client certificates.
    #[error(
        "cannot fetch the CA for client certificates from any member ({reasons}); run the same command again"
    )]
    NoClientAuthority {
        /// The response or error from each member.
        reasons: String,
    },
    /// The cluster does not know this member.
    #[error(
        "the cluster has no member at {urls}; add it first with `{}` or `Client::add_member`",
        shell::command("etcdctl member add {} --peer-urls={}", &[name, urls])
    )]
    Unknown {
        /// This member's name.
        name: String,
        /// This member's peer URLs.
        urls: String,
    },
    /// The flags describe a new cluster, but one of its initial members already belongs to a cluster that does not list
    /// this machine.
    #[error(
        "{who} belongs to a cluster that has no member at {urls}; this machine has no data and will not bootstrap a \
         second cluster. To join, run `{}` on that cluster, or call `Client::add_member`",
        shell::command("bramblectl member add {} --peer-urls={}", &[name, urls])
    )]
    Stranger {
        /// The member that reported the conflict.
        who: String,
        /// This member's name.
        name: String,
        /// This member's peer URLs.
        urls: String,
    },
    /// The machine holds restored data for seeding a cluster, but the other members bootstrapped without that data.
    #[error(
        "{who} belongs to a cluster that was bootstrapped without the data restored into {}. To join that cluster, \
         and keep the restored data in a subdirectory, run `{}`, or call `Node::choose` with \
         `StoreChoice::SetAside`. To use the restored data, stop all its members, restore into the data directory of each, and start them together",
        dir.display(),
        bramble_setup::startup::set_aside(dir)
    )]
    HasData {
        /// The data directory.
        dir: PathBuf,
        /// The member that reported the conflict.
        who: String,
    },
    /// The machine and another founder were restored from different backups.
    #[error(
        "{} and the data directory of {who} were restored from different backups: choose one, run `bramblectl snapshot \
         restore FILE --data-dir DIR` with it on both machines, or call `Node::restore`, and start them again",
        dir.display()
    )]
    OtherData {
        /// The data directory.
        dir: PathBuf,
        /// The other founder.
        who: String,
    },
    /// The data belongs to one member of a multi-member etcd cluster, and this machine does not serve that member's
    /// peer URLs.
    #[error(
        "{} holds the data of one of several etcd members, and its peers expect it at {urls}: start it with {} and \
         --listen-peer-urls. To continue as a single member from this data, which may lack the newest writes, start \
         once with --force-new-cluster",
        dir.display(),
        shell::command("--initial-advertise-peer-urls={}", &[urls])
    )]
    EtcdPeerUrls {
        /// The data directory.
        dir: PathBuf,
        /// The member's peer URLs in etcd's cluster.
        urls: String,
    },
    /// The data belongs to an etcd member that is not listed in its own copy of the membership.
    #[error(
        "{} holds the data of an etcd member that was removed from its cluster or had not finished joining it: \
         start with an empty data directory to join. To continue as a single member from this data, start once with \
         --force-new-cluster",
        dir.display()
    )]
    NoEtcdMember {
        /// The data directory.
        dir: PathBuf,
    },
    /// The machine has imported etcd's data, but the running cluster was not bootstrapped from it.
    #[error(
        "{who} belongs to a cluster that was bootstrapped without the etcd data in {}/member: to restore a \
         snapshot, stop all members, restore the same one on each, and start them; to join the cluster as it is, \
         start with an empty data directory",
        dir.display()
    )]
    BegunWithoutEtcdData {
        /// The data directory.
        dir: PathBuf,
        /// The member that reported the conflict.
        who: String,
    },
    /// etcd accepted writes after the other members imported its data.
    #[error(
        "{who} belongs to a cluster that was bootstrapped from etcd's data at revision {theirs}, but {}/member has \
         reached revision {own}: etcd has run since, so each may have writes that the other lacks. To continue with \
         etcd's data, stop all members, run `bramblectl set-aside --restore-etcd --data-dir DIR` on each, and start them; \
         to join the cluster as it is, start with an empty data directory",
        dir.display()
    )]
    NewerEtcdData {
        /// The data directory.
        dir: PathBuf,
        /// The member that reported the conflict.
        who: String,
        /// The revision that etcd has committed on this member.
        own: i64,
        /// The revision that the cluster was bootstrapped with.
        theirs: i64,
    },
    /// This member's vote for another member's imported data cannot be persisted.
    #[error(transparent)]
    Vote {
        /// The disk error.
        source: DataDirError,
    },
    /// The inviting member has answered, but no member does at the peer URL that it advertises.
    #[error(
        "the member at {address} has accepted the invitation, but this machine cannot reach the addresses that the \
         members advertise ({reasons}). Restart that member with --initial-advertise-peer-urls={address}, which for the \
         service is ETCD_INITIAL_ADVERTISE_PEER_URLS in /etc/default/bramble, and each other member with its own address \
         in that network. Then join with a new token from `bramblectl member invite` or `Handle::invite`"
    )]
    AdvertisedUnreachable {
        /// The address of the member that was contacted.
        address: String,
        /// Each member's URLs, and the error there.
        reasons: String,
    },
    /// The record of how the cluster was founded cannot be read.
    #[error(transparent)]
    DataDir(DataDirError),
}
