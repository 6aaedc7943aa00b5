//! The small files that released versions have written into data directories and backups stay readable.
use std::path::Path;

use bramble_core::data_dir::note;
use bramble_core::data_dir::note::ROSTER;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::Roster;
use bramble_core::snapshot::image::open_image;
use bramble_setup::startup::evidence::last_write;
use bramble_setup::startup::new_card::card_plan::{CardPlan, Course};

#[test]
fn the_notes_of_version_0_1_4_are_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/0.1.4");

    let plan = CardPlan::read(&RealDisk, &dir).expect("intact").expect("a plan");
    assert_eq!(plan.course, Course::FollowsReservation);
    let own = plan.own.expect("its member");
    assert_eq!(own.name, "hall");
    assert_eq!(own.peer_urls, ["https://10.77.0.2:2380"]);
    assert!(own.access.is_some());

    let roster = Roster::decode(&note::read(&RealDisk, &dir, ROSTER).expect("intact").expect("a roster"));
    let mut names = Vec::from_iter(roster.members.iter().map(|member| member.name.as_str()));
    names.sort_unstable();
    assert_eq!(names, ["cellar", "hall", "kitchen"]);

    assert_eq!(last_write::recorded(&RealDisk, &dir), Some(1_798_825_936));
}

#[test]
fn an_image_of_version_0_1_5_names_the_store_that_it_was_restored_from() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/0.1.5");
    let first = open_image(&dir.join("first.image")).expect("an image");
    let restored = open_image(&dir.join("restored.image")).expect("an image");

    assert_eq!(first.predecessor(), None);
    assert_eq!(restored.predecessor(), Some(!first.incarnation().expect("an incarnation")));
}
