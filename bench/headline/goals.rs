//! The goals for the scenes of this program.
use bramble_bench::versus::goals::{Bound, COMMON, ETCD, Goal, goal, limit};
use bramble_bench::versus::{Column, Rival};

use crate::idle::IDLE;
use crate::session::{AFTER_SCENES, FEW_PUTS, REPLICATED, THREE_IDLE, THREE_MEMBERS, UPDATES};
use crate::waits::{self, SceneNames, ValueKind};
use crate::{CommandLine, Part, card, fixed_rate, overload};

const KINE: &[Rival] = &[Rival::Kine];

const OWN: &[Goal] = &[
    goal(UPDATES.name, "per s", ETCD, Bound::AtLeast(3.0)),
    goal(AFTER_SCENES, "RssAnon MB", ETCD, Bound::AtMost(0.5)),
    goal(THREE_MEMBERS, "per s", ETCD, Bound::AtLeast(2.0)),
    goal(THREE_MEMBERS, "p99 µs", ETCD, Bound::AtMost(0.5)),
    goal(FEW_PUTS.name, "CPU µs/op", ETCD, Bound::AtMost(0.55)),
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

/// Returns the columns of one binary of Bramble, each with its goals.
pub fn of(bramble: &Column, line: &CommandLine) -> Vec<(Column, Vec<Goal>)> {
    let at_most = |scene: String, figure, ratio| goal(scene.leak(), figure, ETCD, Bound::AtMost(ratio));
    let large_put = goal(waits::LARGE_PUT, waits::TIME, ETCD, Bound::AtMost(1.5));
    let mut unlimited = [&COMMON, OWN, &[large_put]].concat();
    unlimited.extend(REPLICATED.map(|scene| goal(scene.name, "per s", ETCD, Bound::AtLeast(2.0))));
    let mut limited = vec![large_put];

    for keys in line.list_keys.iter().copied() {
        for (goals, ratio) in [(&mut unlimited, 0.8), (&mut limited, 1.0)] {
            let pods = SceneNames::of(keys, ValueKind::Pods);
            goals.extend([pods.stream, pods.pages].map(|scene| at_most(scene, waits::CPU, ratio)));
            goals.push(at_most(SceneNames::of(keys, ValueKind::Small).cold, waits::CPU, 1.5));
        }
        let catch_up = SceneNames::of(keys, ValueKind::Pods).catch_up;
        unlimited.extend([at_most(catch_up.clone(), waits::CPU, 2.0), at_most(catch_up, waits::SENT, 1.0)]);
    }

    for case in overload::cases(line) {
        let scene = case.name.leak();
        unlimited.extend([
            limit(scene, overload::FAILED_SMALL, Bound::Zero),
            limit(scene, overload::SMALL_P99, Bound::AtMost(2000.0)),
            limit(scene, overload::LARGE_SHARE, Bound::AtLeast(0.7)),
            limit(scene, overload::RECOVERY, Bound::AtMost(2.0)),
        ]);
    }

    let mut columns = vec![(bramble.clone(), unlimited)];
    if line.parts.contains(&Part::Waits) {
        columns.push((waits::limited_column(bramble), limited));
    }
    columns
}
