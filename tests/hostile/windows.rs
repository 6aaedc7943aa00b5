//! The window of a stream: small while its call waits, and as large as the message once that has its memory.
use std::collections::BTreeMap;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::process::Setup;
use prost::Message;

use crate::raw::*;

const PUT: &str = "/etcdserverpb.KV/Put";
const PADDED: u8 = 8;
const FRAME_BYTES: usize = 16_000;

fn number(bytes: &[u8]) -> usize {
    u32::from_be_bytes(bytes.try_into().expect("four bytes")) as usize
}

/// Sends a put of 1 MB as fast as flow control allows. Returns how often it had to wait for a window.
async fn waits_of_a_large_put(padding: Option<u8>) -> usize {
    let server = Setup::bramble().in_memory().arg("--profile=pi").arg("--memory-max=128MiB").start();
    let mut raw = Raw::connect(2, server.address(), &[]).await.expect("a connection");
    let settings = raw.next().await.expect("the server's settings").payload;
    let entry = settings.chunks(6).find(|entry| entry[..2] == INITIAL_WINDOW_SIZE.to_be_bytes());
    let mut window = number(&entry.expect("a window")[2..]);
    assert_eq!(window, 32 << 10);
    raw.send(SETTINGS, ACK, 0, &[]).await.expect("sent");
    raw.begin(1, PUT).await.expect("sent");

    let put = pb::PutRequest { key: "k".into(), value: vec![7; 1_000_000].into(), ..Default::default() };
    let mut waits = 0;
    for piece in message(0, &put.encode_to_vec()).chunks(if padding.is_some() { 1000 } else { FRAME_BYTES }) {
        let (flags, payload) = match padding {
            Some(bytes) => (PADDED, [&[bytes], piece, &vec![0; bytes.into()]].concat()),
            None => (0, piece.to_vec()),
        };

        waits += usize::from(window < payload.len());
        while window < payload.len() {
            let frame = raw.next().await.expect("the connection is open");
            if (frame.kind, frame.stream) == (WINDOW_UPDATE, 1) {
                window += number(&frame.payload);
            }
        }
        window -= payload.len();
        raw.send(DATA, flags, 1, &payload).await.expect("sent");
    }

    raw.send(DATA, END_STREAM, 1, &[]).await.expect("sent");
    while raw.next().await.expect("the response has a message").kind != DATA {}
    waits
}

#[tokio::test]
async fn a_large_message_waits_for_one_window_only() {
    // The second wait can be for an update that was sent before the message had its memory.
    assert!(waits_of_a_large_put(None).await <= 2);
}

#[tokio::test]
async fn padding_does_not_use_a_window_up() {
    waits_of_a_large_put(Some(255)).await;
}

/// Sends puts of 900 kB as a proxy does that forwards frames in order: in turns, and none passes a closed window. Returns
/// how many were stored; the others must end with a status.
async fn stored_in_order(puts: u32) -> usize {
    let server = Setup::bramble().in_memory().arg("--profile=pi").arg("--memory-max=128MiB").start();
    let mut raw = Raw::connect(2, server.address(), &[]).await.expect("a connection");
    raw.send(SETTINGS, ACK, 0, &[]).await.expect("sent");

    // A call that has ended has no window.
    let mut windows: BTreeMap<u32, usize> = (0..puts).map(|call| (2 * call + 1, 32 << 10)).collect();
    let streams: Vec<u32> = windows.keys().copied().collect();
    for stream in &streams {
        raw.begin(*stream, PUT).await.expect("sent");
    }

    let mut stored = 0;
    let mut receive = async |raw: &mut Raw, windows: &mut BTreeMap<u32, usize>| {
        let frame = raw.next().await.expect("the connection is open");
        match frame.kind {
            WINDOW_UPDATE => {
                windows.entry(frame.stream).and_modify(|window| *window += number(&frame.payload));
            }
            HEADERS if frame.flags & END_STREAM != 0 => windows.retain(|stream, _| *stream != frame.stream),
            DATA => stored += 1,
            _ => {}
        }
    };

    let put = pb::PutRequest { key: "k".into(), value: vec![7; 900_000].into(), ..Default::default() };
    let message = message(0, &put.encode_to_vec());
    let last = message.len().div_ceil(FRAME_BYTES) - 1;
    for (at, piece) in message.chunks(FRAME_BYTES).enumerate() {
        for stream in &streams {
            while windows.get(stream).is_some_and(|window| *window < piece.len()) {
                receive(&mut raw, &mut windows).await;
            }
            if let Some(window) = windows.get_mut(stream) {
                *window -= piece.len();
                raw.send(DATA, if at == last { END_STREAM } else { 0 }, *stream, piece).await.expect("sent");
            }
        }
    }

    while !windows.is_empty() {
        receive(&mut raw, &mut windows).await;
    }
    stored
}

#[tokio::test]
async fn large_puts_pass_a_proxy_that_forwards_in_order() {
    assert_eq!(stored_in_order(8).await, 8);
}

#[tokio::test]
async fn puts_that_fit_nowhere_give_way_to_the_others() {
    let stored = stored_in_order(40).await;
    assert!((8..40).contains(&stored), "{stored}");
}
