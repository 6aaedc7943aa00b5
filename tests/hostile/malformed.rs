//! Bytes that are not HTTP/2, frames that no library sends, and floods of valid frames.
use std::io;

use bramble_server::config::Profile;
use bramble_tests::rng::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::raw::*;
use crate::stress::{StressTest, Target};

const PROTOCOL_ERROR: u32 = 1;
const FLOW_CONTROL_ERROR: u32 = 3;
const FRAME_SIZE_ERROR: u32 = 6;
const ENHANCE_YOUR_CALM: u32 = 11;

const PRIORITY: u8 = 2;
const PUSH_PROMISE: u8 = 5;
/// The largest payload of a frame without a higher agreed limit.
const PAYLOAD_MAX: usize = 16_384;
/// The number of clients at a time.
const ATTACKERS: u8 = 4;

/// Returns bytes that follow the connection preface, and the code of the GOAWAY that must end the connection.
/// (For some of them, h2 has only a general code.)
fn broken() -> Vec<(&'static str, Vec<u8>, u32)> {
    let range = call("/etcdserverpb.KV/Range");
    let open = frame(HEADERS, END_HEADERS, 1, &range);
    let begun = frame(HEADERS, 0, 1, &range);

    // Since the client accepts no response, the server reads none of the stream's later requests, and the
    // stream gets no new window.
    let unread = [
        settings(&[(INITIAL_WINDOW_SIZE, 0)]),
        frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.Lease/LeaseKeepAlive")),
    ]
    .concat();
    let beyond_window = [unread, frame(DATA, 0, 1, &[0; PAYLOAD_MAX]).repeat(600)].concat();

    let filler = frame(CONTINUATION, 0, 1, &block(&[("x", &"y".repeat(16_000))]));
    vec![
        ("data of no stream", frame(DATA, 0, 0, b"x"), PROTOCOL_ERROR),
        ("data of a stream that was never opened", frame(DATA, 0, 7, b"x"), PROTOCOL_ERROR),
        ("a stream of the server's", frame(HEADERS, END_HEADERS, 2, &range), PROTOCOL_ERROR),
        ("a frame too long", frame(DATA, 0, 1, &[0; PAYLOAD_MAX + 1]), FRAME_SIZE_ERROR),
        ("a header of no table", frame(HEADERS, END_HEADERS, 1, &[0xff, 0x80, 0x01]), PROTOCOL_ERROR),
        ("a number without end", frame(HEADERS, END_HEADERS, 1, &[0xff; 64]), PROTOCOL_ERROR),
        (
            "huffman that is none",
            frame(HEADERS, END_HEADERS, 1, &[0, 0x84, 0xff, 0xff, 0xff, 0xff]),
            PROTOCOL_ERROR,
        ),
        ("a ping inside headers", [begun.clone(), frame(PING, 0, 0, &[0; 8])].concat(), PROTOCOL_ERROR),
        ("the rest of no headers", frame(CONTINUATION, END_HEADERS, 1, &range), PROTOCOL_ERROR),
        (
            "more window than there is",
            frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]),
            FLOW_CONTROL_ERROR,
        ),
        ("no more window", frame(WINDOW_UPDATE, 0, 0, &[0; 4]), PROTOCOL_ERROR),
        ("settings cut off", frame(SETTINGS, 0, 0, &[0; 5]), PROTOCOL_ERROR),
        ("a window of 4 GiB", settings(&[(INITIAL_WINDOW_SIZE, u32::MAX)]), PROTOCOL_ERROR),
        ("a ping cut off", frame(PING, 0, 0, &[0; 7]), PROTOCOL_ERROR),
        ("the end of a stream that never was", frame(RST_STREAM, 0, 9, &[0; 4]), PROTOCOL_ERROR),
        ("a promise", frame(PUSH_PROMISE, END_HEADERS, 1, &[0, 0, 0, 2]), PROTOCOL_ERROR),
        (
            "headers without end",
            [begun.clone(), frame(CONTINUATION, 0, 1, b"").repeat(10_000)].concat(),
            ENHANCE_YOUR_CALM,
        ),
        ("long headers without end", [begun, filler.repeat(500)].concat(), ENHANCE_YOUR_CALM),
        ("nothing, often", [open, frame(DATA, 0, 1, b"").repeat(1000)].concat(), ENHANCE_YOUR_CALM),
        ("more data than the default window", beyond_window.clone(), FLOW_CONTROL_ERROR),
        (
            "more data than the acknowledged window",
            [frame(SETTINGS, ACK, 0, &[]), beyond_window].concat(),
            FLOW_CONTROL_ERROR,
        ),
        ("pings", frame(PING, 0, 0, &[0; 8]).repeat(100), ENHANCE_YOUR_CALM),
    ]
}

#[test]
fn frames_that_no_library_sends_end_the_connection_and_nothing_else() {
    let mut test = StressTest::create(Profile::Pi);
    let server = test.address();
    test.meanwhile(async {
        for (name, bytes, code) in broken() {
            let mut raw = Raw::connect(2, server, &[]).await.expect("a connection");
            // The server may close the connection before all bytes are sent.
            raw.stream.write_all(&bytes).await.ok();
            let ended = raw.goaway().await;
            println!("{name}: {ended:?}");
            assert_eq!(ended.map(|(code, _)| code), Some(code), "{name}");
        }
    });

    test.attack("broken frames", 24, async |target| all(target, break_off).await);
    test.attack("garbage", 24, async |target| all(target, garbage).await);
    test.attack("floods, answers read", 24, async |target| all(target, flood_and_read).await);
    test.attack("floods, answers not read", 24, async |target| all(target, flood).await);
}

/// Runs several clients at once, each of which connects again and again until the time is over.
async fn all<F>(target: Target, attack: fn(Target, Rng) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let seed = Rng::first_seed();
    let attackers = (0..ATTACKERS).map(|number| {
        tokio::spawn(async move {
            let mut rng = Rng::from_seed(seed + u64::from(number));
            while !target.over() {
                // The next connection begins however this one ended.
                attack(target, Rng::from_seed(rng.next_u64())).await.ok();
            }
        })
    });

    for attacker in attackers.collect::<Vec<_>>() {
        attacker.await.expect("no attacker panics");
    }
}

/// Sends one of the invalid sequences, cut off or with a byte changed.
async fn break_off(target: Target, mut rng: Rng) -> io::Result<()> {
    let broken = broken();
    let mut bytes = rng.pick(&broken).1.clone();
    if rng.percent(30) {
        bytes.truncate(rng.below(bytes.len()));
    }

    if rng.percent(50) {
        let at = rng.below(bytes.len().min(100));
        if let Some(byte) = bytes.get_mut(at) {
            *byte = rng.next_u64() as u8;
        }
    }

    let mut raw = Raw::connect(2, target.server, &[]).await?;
    raw.stream.write_all(&bytes).await?;
    raw.stream.shutdown().await
}

/// Sends random bytes, with or without the connection preface.
async fn garbage(target: Target, mut rng: Rng) -> io::Result<()> {
    let mut noise: Vec<u8> = (0..rng.below(20_000)).map(|_| rng.next_u64() as u8).collect();
    if rng.percent(50) {
        noise.splice(0..0, [GREETING, &settings(&[])].concat());
    }
    let mut stream = dial(2, target.server).await?;
    stream.write_all(&noise).await?;
    stream.shutdown().await
}

/// Returns many valid frames, to be sent without a pause.
fn floods(rng: &mut Rng) -> Vec<u8> {
    let floods = [
        settings(&[(INITIAL_WINDOW_SIZE, 65_535)]),
        settings(&[(1, 0), (1, 4096)]),
        frame(PRIORITY, 0, 1, &[0, 0, 0, 0, 1]),
        frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]),
        frame(0xbe, 0, 0, b"of no kind"),
        frame(PING, ACK, 0, &[0; 8]),
        frame(GOAWAY, 0, 0, &[0; 8]),
    ];
    let one = rng.pick(&floods);
    one.repeat(PAYLOAD_MAX / one.len())
}

async fn flood(target: Target, mut rng: Rng) -> io::Result<()> {
    let bytes = floods(&mut rng);
    let mut raw = Raw::connect(2, target.server, &[]).await?;
    write_until(target, &mut raw.stream, &bytes).await
}

async fn flood_and_read(target: Target, mut rng: Rng) -> io::Result<()> {
    let bytes = floods(&mut rng);
    let (mut reads, mut writes) = Raw::connect(2, target.server, &[]).await?.stream.into_split();
    let mut buffer = vec![0; PAYLOAD_MAX];
    tokio::select! {
        written = write_until(target, &mut writes, &bytes) => written,
        ended = async { while reads.read(&mut buffer).await? > 0 {} Ok(()) } => ended,
    }
}

async fn write_until(target: Target, to: &mut (impl AsyncWriteExt + Unpin), bytes: &[u8]) -> io::Result<()> {
    while !target.over() {
        // Gives up if the server stops reading.
        tokio::select! {
            written = to.write_all(bytes) => written?,
            () = tokio::time::sleep_until(target.until.into()) => {}
        }
    }
    Ok(())
}
