//! The window of a stream: small while its call waits, and as large as the message once that has its memory.
use std::collections::BTreeMap;
use std::time::Instant;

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

/// A client's puts of 900 kB, behind a proxy that forwards frames in order: none passes a closed window.
struct InOrderProxy {
    raw: Raw,
    /// A call that has ended has no window.
    windows: BTreeMap<u32, usize>,
    stored: usize,
    /// How often the connection has stood still for several seconds.
    standstills: usize,
}

impl InOrderProxy {
    /// Sends the puts in turns of several frames, and waits until each has ended with a status.
    async fn send(puts: u32, frames_per_turn: usize) -> InOrderProxy {
        let server = Setup::bramble().in_memory().arg("--profile=pi").arg("--memory-max=128MiB").start();
        let mut raw = Raw::connect(2, server.address(), &[]).await.expect("a connection");
        raw.send(SETTINGS, ACK, 0, &[]).await.expect("sent");
        let mut proxy = InOrderProxy { raw, windows: BTreeMap::new(), stored: 0, standstills: 0 };

        let put = pb::PutRequest { key: "k".into(), value: vec![7; 900_000].into(), ..Default::default() };
        let message = message(0, &put.encode_to_vec());
        let mut frames: Vec<_> = message.chunks(FRAME_BYTES).map(|piece| (0, piece)).collect();
        frames.last_mut().expect("a frame").0 = END_STREAM;

        for (turn, frames) in frames.chunks(frames_per_turn).enumerate() {
            for stream in (0..puts).map(|call| 2 * call + 1) {
                if turn == 0 {
                    proxy.raw.begin(stream, PUT).await.expect("sent");
                    proxy.windows.insert(stream, 32 << 10);
                }
                for (flags, piece) in frames {
                    proxy.forward(stream, *flags, piece).await;
                }
            }
        }

        while !proxy.windows.is_empty() {
            proxy.receive().await;
        }
        proxy
    }

    async fn forward(&mut self, stream: u32, flags: u8, piece: &[u8]) {
        while self.windows.get(&stream).is_some_and(|window| *window < piece.len()) {
            self.receive().await;
        }
        if let Some(window) = self.windows.get_mut(&stream) {
            *window -= piece.len();
            self.raw.send(DATA, flags, stream, piece).await.expect("sent");
        }
    }

    async fn receive(&mut self) {
        let begun = Instant::now();
        let frame = self.raw.next().await.expect("the connection is open");
        self.standstills += usize::from(begun.elapsed().as_secs() >= 4);
        assert!(self.standstills <= 2, "the connection stands still for each call");

        match frame.kind {
            WINDOW_UPDATE => {
                self.windows.entry(frame.stream).and_modify(|window| *window += number(&frame.payload));
            }
            HEADERS if frame.flags & END_STREAM != 0 => {
                self.windows.retain(|stream, _| *stream != frame.stream)
            }
            DATA => self.stored += 1,
            _ => {}
        }
    }
}

#[tokio::test]
async fn large_puts_pass_a_proxy_that_forwards_in_order() {
    for frames_per_turn in [1, 4] {
        assert_eq!(InOrderProxy::send(8, frames_per_turn).await.stored, 8);
    }
}

#[tokio::test]
async fn puts_that_fit_nowhere_give_way_to_the_others() {
    let stored = InOrderProxy::send(40, 1).await.stored;
    assert!((8..40).contains(&stored), "{stored}");
}

/// HAProxy takes more than a window of each stream, so each call blocks the connection before the next has begun.
#[tokio::test]
async fn puts_that_block_one_after_the_other_give_way_together() {
    let stored = InOrderProxy::send(40, 4).await.stored;
    assert!((8..40).contains(&stored), "{stored}");
}
