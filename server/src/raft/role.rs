//! Publishes the changes of this member's role, vote and membership.
//!
//! openraft's server metrics also change with every message from the leader. Tasks that waited on them, such as one for
//! each watch stream that requires a leader, would all wake up for every write.
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;

use super::types::TypeConfig;

type ServerMetrics = RaftServerMetrics<TypeConfig>;

/// openraft's server metrics without the time of the last contact. The channel closes when openraft stops.
pub(super) type RoleWatch = watch::Receiver<ServerMetrics>;

/// Returns the channel, and the task that feeds it.
pub(super) fn follow(
    mut server: WatchReceiverOf<TypeConfig, ServerMetrics>,
) -> (RoleWatch, impl Future<Output = ()>) {
    let (sender, role) = watch::channel(without_contact(&server.borrow_and_update()));
    let publish = async move {
        while server.changed().await.is_ok() {
            let now = without_contact(&server.borrow_and_update());
            if *sender.borrow() != now {
                sender.send_replace(now);
            }
        }
    };
    (role, publish)
}

fn without_contact(metrics: &ServerMetrics) -> ServerMetrics {
    ServerMetrics { last_leader_contact: None, ..metrics.clone() }
}

#[cfg(test)]
mod tests {
    use openraft::ServerState;
    use openraft::async_runtime::WatchSender;
    use openraft::type_config::TypeConfigExt;
    use tokio::task::yield_now;

    use super::super::types::RaftVote;
    use super::*;

    #[tokio::test]
    async fn messages_from_the_leader_wake_nobody() {
        let follower = ServerMetrics {
            id: 1,
            vote: RaftVote::new_committed(1, 2),
            state: ServerState::Follower,
            current_leader: Some(2),
            last_leader_contact: None,
            membership_config: Default::default(),
            committed_membership_config: Default::default(),
        };
        let (raft, server) = TypeConfig::watch_channel(follower.clone());
        let (role, publish) = follow(server);
        tokio::spawn(publish);

        let last_leader_contact = Some(TypeConfig::now().into());
        raft.send(ServerMetrics { last_leader_contact, ..follower.clone() }).expect("followed");
        yield_now().await;
        assert!(!role.has_changed().expect("open"));

        raft.send(ServerMetrics { current_leader: None, ..follower }).expect("followed");
        yield_now().await;
        assert!(role.has_changed().expect("open"));
    }
}
