//! Programs that use earlier names of public items still compile, and get the same behaviour.
#![allow(deprecated)]
use std::path::Path;

use bramble_store::data_dir::{DataDir, Ids, is_nobodys, is_somebodys, whose};
use bramble_store::disk::Disk;
use bramble_store::disk::sim::SimDisk;
use bramble_store::engine::mem::Mem;
use bramble_store::log_place::Making;
use bramble_store::types::{KeyRange, RangeRequest};
use bramble_store::{mvcc, store};

#[test]
fn a_data_directory_is_recognised() {
    let disk = SimDisk::new(1);
    let dir = Path::new("/data");
    let ids = Ids { cluster: 1, member: 2, instance: 3 };
    disk.create_dir(dir).expect("a directory");
    assert!(!is_somebodys(&disk, dir) && whose(&disk, dir).is_none());
    drop(DataDir::open(std::sync::Arc::new(disk.clone()), dir, ids).expect("a new store"));
    disk.create_dir(&dir.join("log")).expect("a directory");
    assert!(is_somebodys(&disk, dir) && !is_nobodys(&disk, dir));
    assert_eq!(whose(&disk, dir), Some(ids));
}

#[test]
fn a_read_can_be_limited() {
    let (_writer, reader) = store::open(Mem::new()).expect("an empty state");
    let request = RangeRequest::new(KeyRange::all());
    let budget: store::Room<'_> = &|_| true;
    assert!(reader.view().range_within(&request, budget).expect("read").is_some());
    let budget: mvcc::Room<'_> = &|_| false;
    assert_eq!(reader.view().hash_within(budget).expect("read").map(|(_, revision)| revision), Some(1));
}

#[test]
fn a_partition_can_be_formatted() {
    assert_eq!(Making::with_id(7).id, 7);
}
