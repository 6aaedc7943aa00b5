//! The goals for the scenes of this program.
use bramble_bench::versus::Rival;
use bramble_bench::versus::goals::{Bound, COMMON, ETCD, Goal, goal};

use crate::idle::IDLE;
use crate::session::{AFTER_SCENES, THREE_IDLE, THREE_MEMBERS, UPDATES};
use crate::{card, fixed_rate};

const KINE: &[Rival] = &[Rival::Kine];

const OWN: &[Goal] = &[
    goal(UPDATES.name, "per s", ETCD, Bound::AtLeast(3.0)),
    goal(AFTER_SCENES, "RssAnon MB", ETCD, Bound::AtMost(0.5)),
    goal(THREE_MEMBERS, "per s", ETCD, Bound::AtLeast(2.0)),
    goal(THREE_MEMBERS, "p99 µs", ETCD, Bound::AtMost(0.5)),
    goal(THREE_IDLE, "CPU ms/s", ETCD, Bound::AtMost(0.33)),
    goal(IDLE, "device MB/day", KINE, Bound::AtMost(0.33)),
    goal(IDLE, "CPU s, store", KINE, Bound::AtMost(0.5)),
    goal(fixed_rate::UPDATE.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.33)),
    goal(fixed_rate::REPLICATED_UPDATE.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.4)),
    goal(fixed_rate::GET.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.25)),
    goal(fixed_rate::EVENT.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.5)),
    goal(fixed_rate::SHARED_STREAM_EVENT.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.5)),
    goal(fixed_rate::LAGGING_EVENT.name, fixed_rate::FIGURE, ETCD, Bound::AtMost(0.5)),
    goal(card::A1.alone, "per s", ETCD, Bound::AtLeast(4.0)),
    goal(card::A1.alone, "p99 µs", ETCD, Bound::AtMost(0.33)),
    goal(card::A1.alone, "device B/op", ETCD, Bound::AtMost(0.33)),
    goal(card::A1.with_image, "p99 µs", ETCD, Bound::AtMost(0.33)),
    goal(card::CHEAP.alone, "per s", ETCD, Bound::AtLeast(3.0)),
    goal(card::CHEAP.alone, "p99 µs", ETCD, Bound::AtMost(0.5)),
    goal(card::CHEAP.with_image, "p99 µs", ETCD, Bound::AtMost(0.5)),
];

pub fn all() -> Vec<Goal> {
    [&COMMON, OWN].concat()
}
