//! An image, as anybody may hand it over: it is refused, or it can be looked up in and made a state of, which can
//! be read, written and compacted. The input is blocks to make an image of or, after a 255, the image.
#![no_main]
use bramble_core::engine::mem::Mem;
use bramble_core::snapshot::etcd::Given;
use bramble_core::snapshot::image::{Image, ImageLoadError, load};
use bramble_core::store;
use bramble_core::types::KeyRange;
use bramble_store_fuzz::{Parts, afterwards, images};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let mut parts = Parts::new(input);
    let raise = i64::from(parts.byte() % 2) * 1_000;
    let file = match input.get(1) {
        Some(255) => input[2..].to_vec(),
        _ => images::of(&mut parts),
    };
    let Ok(image) = Image::open(&file[..]) else { return };
    let mut keys = image.live_keys(KeyRange::all());
    while let Ok(Some(_)) = keys.next_kv() {}
    let walked = image.verify();
    let engine = Mem::new();
    match load(&image, &engine, Given { raise }) {
        Ok(_) => assert!(walked.is_ok(), "a state was made of what is damaged"),
        Err(ImageLoadError::Fatal(fatal)) => panic!("the engine is in memory: {fatal}"),
        Err(refused) => {
            assert!(!refused.to_string().is_empty());
            return;
        }
    }
    let (mut writer, reader) = store::open(engine).expect("what was loaded opens");
    afterwards::live_through(&mut writer, &reader);
});
