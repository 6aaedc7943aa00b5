//! Names that programs know from earlier versions.
#![allow(deprecated)]
use std::any::TypeId;

use bramble_server::config::table;
use bramble_server::media;
use bramble_server::node::{blocking_pool, budget, desks};
use bramble_server::raft::Group;
use bramble_store::repair;

use super::start;

#[test]
fn earlier_names_are_those_of_the_same_types() {
    let pairs = [
        (TypeId::of::<desks::Desks>(), TypeId::of::<blocking_pool::BlockingPool>()),
        (TypeId::of::<desks::Desk>(), TypeId::of::<blocking_pool::BlockingThread>()),
        (TypeId::of::<budget::Place>(), TypeId::of::<budget::BudgetPermit>()),
        (TypeId::of::<table::Kind>(), TypeId::of::<table::ValueKind>()),
        (TypeId::of::<media::Source>(), TypeId::of::<media::MediaSource>()),
        (TypeId::of::<repair::Source>(), TypeId::of::<repair::RepairSource>()),
    ];

    for (earlier, now) in pairs {
        assert_eq!(earlier, now);
    }
}

/// Does not compile if `Group` gets another field.
const _: fn(Group) -> Group = |Group { entries, done }| Group { entries, done };

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earlier_functions_do_the_same() {
    let limit = budget::Limit { all: 1, one: 1, sure: 0 };
    let share = budget::Budget::new([limit; budget::KINDS.len()]).connection().expect("the first one");
    let _permit = share.place(budget::Kind::Requests).expect("the first one");
    assert_eq!((share.places(), share.open_calls()), (1, 1));
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = start(dir.path()).await;
    let earlier = node.client().desks();
    let now = node.client().blocking_pool();
    assert_eq!(format!("{earlier:?}"), format!("{now:?}"));
    node.shutdown().await;
}
