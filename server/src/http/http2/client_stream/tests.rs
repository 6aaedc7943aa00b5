use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::coop;

use super::super::frames::{ACK, DATA, PING};
use super::*;
use crate::config::Profile;
use crate::http::connection_limits::ConnectionLimits;
use crate::limits::budget::Budget;
use crate::limits::memory::Memory;

const PATIENCE: Duration = Duration::from_secs(10);
/// A small HEADERS frame. Behind it the server looks for no more forbidden names.
const REQUEST: [u8; 10] = [0, 0, 1, HEADERS, 4, 0, 0, 0, 5, 0x82];

fn ping() -> Vec<u8> {
    [&[0, 0, 8, PING, 0, 0, 0, 0, 0][..], &[7; 8]].concat()
}

/// A client, and the server's end of its connection; the pipe between them holds so many bytes.
fn connected(pipe: usize) -> (DuplexStream, ClientStream<DuplexStream>) {
    let limits = ConnectionLimits::new(Budget::new(Memory::of(Profile::Pi).clients), None);
    let (connection, silent) = limits.admit(None).expect("the first");
    let (client, server) = duplex(pipe);
    let guard = FloodGuard::new(Duration::from_secs(5));
    (client, ClientStream::new(server, guard, connection.share().clone(), PATIENCE, silent))
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_inside_the_preface_is_disconnected() {
    let (mut client, mut server) = connected(64);
    let begun = Instant::now();
    client.write_all(b"PRI * HT").await.expect("written");
    let mut buffer = [0; 64];
    assert_eq!(server.read(&mut buffer).await.expect("read"), 8);
    let error = server.read(&mut buffer).await.expect_err("too late");
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert_eq!(begun.elapsed(), PATIENCE);
}

#[tokio::test(start_paused = true)]
async fn a_client_may_be_silent_after_the_first_bytes_or_a_response() {
    let (mut client, mut server) = connected(64);
    client.write_all(&[b'x'; PREFACE.len()]).await.expect("written");
    let mut buffer = [0; PREFACE.len()];
    server.read_exact(&mut buffer).await.expect("read");
    let silence = tokio::time::timeout(10 * PATIENCE, server.read(&mut buffer)).await;
    assert!(silence.is_err(), "still waiting");

    let (_client, mut server) = connected(64);
    server.write_all(b"HTTP/1.1 400").await.expect("written");
    let silence = tokio::time::timeout(10 * PATIENCE, server.read(&mut [0; 4])).await;
    assert!(silence.is_err(), "still waiting");
}

#[tokio::test]
async fn forbidden_names_are_corrected_and_all_else_passes_as_it_is() {
    let request = |name: &[u8]| {
        let mut frame = vec![0, 0, 2 + name.len() as u8, HEADERS, 4, 0, 0, 0, 1, 0x41, name.len() as u8];
        frame.extend(name);
        frame
    };
    let connection =
        |name: &[u8]| [PREFACE, &request(name)[..], &SOME_DATA, &request(name), &SETTINGS[..7]].concat();
    let forbidden = connection(b"http://a:1");
    let allowed = connection(b"http---a-1");

    let cases = [
        (&forbidden[..], &allowed[..]),
        (&allowed, &allowed),
        (&forbidden[..PREFACE.len() + 12], &forbidden[..PREFACE.len() + 12]),
        (b"GET / HTTP/1.1\r\n\r\n", b"GET / HTTP/1.1\r\n\r\n"),
        (b"PRI", b"PRI"),
        (b"PRI * HTTP/2.1 no\r\n", b"PRI * HTTP/2.1 no\r\n"),
        (b"", b""),
    ];

    for (sent, expected) in cases {
        for step in [1, 7, 4096] {
            let (mut client, mut server) = connected(1 << 16);
            let mut read = Vec::new();
            for piece in sent.chunks(step) {
                client.write_all(piece).await.expect("sent");
                let mut buffer = [0; 100];
                let some = tokio::time::timeout(Duration::from_micros(1), server.read(&mut buffer)).await;
                read.extend(&buffer[..some.map_or(0, |bytes| bytes.expect("read"))]);
            }

            drop(client);
            server.read_to_end(&mut read).await.expect("read");
            assert_eq!(read, expected, "{sent:?} in steps of {step}");
        }
    }
}

/// What the client gets to read until the end.
async fn rest(mut client: DuplexStream) -> Vec<u8> {
    let mut said = Vec::new();
    client.read_to_end(&mut said).await.expect("a clean end");
    said
}

const GOAWAY: &[u8] = b"\0\0\x16\x07\0\0\0\0\0\0\0\0\x05\0\0\0\x0btoo_many_pings";

#[tokio::test(start_paused = true)]
async fn a_client_that_pings_too_much_gets_a_goaway_between_two_frames() {
    let (mut client, mut server) = connected(1 << 16);
    let beginning = [&PREFACE[..], &REQUEST].concat();
    client.write_all(&beginning).await.expect("sent");
    server.read_exact(&mut vec![0; beginning.len()]).await.expect("read");

    // Half of a frame is out when the pings are read.
    let data = [0, 0, 4, DATA, 0, 0, 0, 0, 5, 1, 2, 3, 4];
    server.write_all(&data[..3]).await.expect("written");
    let pings = ping().repeat(4);
    client.write_all(&pings).await.expect("sent");
    server.read_exact(&mut vec![0; pings.len()]).await.expect("read");
    assert!(matches!(server.end, End::Goaway(_)));

    let (mut reading, mut writing) = tokio::io::split(server);
    let reader = tokio::spawn(async move { reading.read(&mut [0; 64]).await });
    tokio::task::yield_now().await;
    let more = [&data[3..], &data[..]].concat();
    writing.write_all(&more).await.expect("written, or swallowed");
    writing.flush().await.expect("flushed");
    client_ends(client, &[&data[..], GOAWAY].concat()).await;
    assert_eq!(reader.await.expect("no panic").expect("an end"), 0);
}

/// The client reads this, goes on pinging, and then goes.
async fn client_ends(mut client: DuplexStream, expected: &[u8]) {
    let mut said = vec![0; expected.len()];
    client.read_exact(&mut said).await.expect("all of it");
    assert_eq!(said, expected);
    let _ = client.write_all(&ping()).await;
    assert!(rest(client).await.is_empty(), "nothing after it");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stays_after_the_goaway_is_disconnected() {
    let (mut client, mut server) = connected(1 << 16);
    client.write_all(&[PREFACE.to_vec(), ping().repeat(4)].concat()).await.expect("sent");
    let begun = Instant::now();
    while server.read(&mut [0; 1024]).await.expect("an end without an error") > 0 {}
    assert_eq!(begun.elapsed().as_secs(), LINGER.as_secs());
    drop(server);
    let mut said = Vec::new();
    client.read_to_end(&mut said).await.expect("a clean end");
    assert!(said.ends_with(b"\0\0\0\x0btoo_many_pings"), "{said:?}");
}

#[tokio::test(start_paused = true)]
async fn allowed_pings_and_other_bytes_pass() {
    let acks = [0, 0, 8, PING, ACK, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8].repeat(10);
    let cases = [
        [PREFACE.to_vec(), ping().repeat(3)].concat(),
        [PREFACE.to_vec(), acks].concat(),
        [b"GET / HTTP/1.1\r\n\r\n".to_vec(), ping().repeat(10)].concat(),
        [b"PRI * HTTP/2.1 no".to_vec(), ping().repeat(10)].concat(),
    ];

    for bytes in cases {
        let (mut client, mut server) = connected(1 << 16);
        for piece in bytes.chunks(7) {
            client.write_all(piece).await.expect("sent");
        }
        drop(client);
        let mut read = Vec::new();
        server.read_to_end(&mut read).await.expect("read");
        assert_eq!(read, bytes);
        assert!(matches!(server.end, End::Open), "{bytes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_takes_no_responses_is_not_read_for_long() {
    const PIPE: usize = 1 << 20;
    let (mut client, mut server) = connected(PIPE);
    client.write_all(&vec![b'x'; PIPE]).await.expect("sent");

    // The pipe to the client is full, and one byte more has been tried.
    server.write_all(&vec![0; PIPE]).await.expect("written");
    let tried = tokio::time::timeout(Duration::from_secs(1), server.write(&[0])).await;
    assert!(tried.is_err(), "the pipe is full");

    let mut read = 0;
    let mut buffer = vec![0; 4096];
    while let Ok(more) = tokio::time::timeout(Duration::from_secs(1), server.read(&mut buffer)).await {
        read += more.expect("read");
    }

    assert!(
        (READ_WHILE_BLOCKED_MAX..READ_WHILE_BLOCKED_MAX + 4096).contains(&read),
        "{read} bytes were read"
    );

    // It takes something: the reader that waits is woken by the write that goes on.
    let (mut reading, mut writing) = tokio::io::split(server);
    let reader = tokio::spawn(async move { reading.read(&mut [0; 4096]).await });
    tokio::task::yield_now().await;
    client.read_exact(&mut vec![0; PIPE / 2]).await.expect("taken");
    writing.write_all(&[0]).await.expect("written");
    assert_eq!(reader.await.expect("no panic").expect("read"), 4096);
}

/// Reads a connection in small pieces on which the preface, a request and these bytes wait.
async fn read_slowly(bytes: &[u8]) {
    let (mut client, mut server) = connected(1 << 20);
    let bytes = [&PREFACE[..], &REQUEST, bytes].concat();
    client.write_all(&bytes).await.expect("sent");
    let mut whole = vec![0; bytes.len()];
    for piece in whole.chunks_mut(256) {
        server.read_exact(piece).await.expect("read");
    }
}

const RST_STREAM: u8 = 3;
const WINDOW_UPDATE: u8 = 8;
const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const SOME_DATA: [u8; 10] = [0, 0, 1, DATA, 0, 0, 0, 0, 5, 7];

#[tokio::test(start_paused = true)]
async fn frames_without_content_are_read_at_a_bounded_rate() {
    let reset = [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 5, 0, 0, 0, 8];
    let fruitful = [&SETTINGS[..], &SOME_DATA, &SOME_DATA].concat();
    let cases = [
        (SETTINGS.repeat(4_000), 0..1),
        (SETTINGS.repeat(25_000), 950..1050),
        (fruitful.repeat(10_000), 0..1),
        (reset.repeat(4_000), 0..1),
        (reset.repeat(25_000), 950..1050),
    ];

    for (frames, expected_ms) in cases {
        let begun = Instant::now();
        read_slowly(&frames).await;
        let took_ms = begun.elapsed().as_millis();
        assert!(
            expected_ms.contains(&took_ms),
            "{} bytes took {took_ms} ms, not {expected_ms:?}",
            frames.len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_floods_without_a_pause_is_disconnected() {
    let took = flood_until_disconnected(Duration::ZERO).await;
    assert!((9..20).contains(&took.as_secs()), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn so_is_one_that_floods_a_server_too_slow_for_the_permitted_rate() {
    flood_until_disconnected(Duration::from_millis(5)).await;
}

/// Returns how long that takes if the server needs `work` for each 512 bytes.
async fn flood_until_disconnected(work: Duration) -> Duration {
    let (client, mut server) = connected(1 << 16);
    let (mut hears, mut says) = tokio::io::split(client);
    let begun = Instant::now();
    let flood = tokio::spawn(async move {
        says.write_all(PREFACE).await.expect("sent");
        says.write_all(&SETTINGS.repeat(500_000)).await.expect("read to its end, or not looked at");
        // A server that tolerates the flood would otherwise wait for more.
        says.shutdown().await.expect("closed");
    });

    let mut buffer = [0; 512];
    while server.read(&mut buffer).await.expect("read") > 0 {
        if !work.is_zero() {
            tokio::time::sleep(work).await;
            while coop::has_budget_remaining() {
                coop::consume_budget().await;
            }
        }
    }
    let took = begun.elapsed();
    drop(server);

    let mut said = Vec::new();
    hears.read_to_end(&mut said).await.expect("a clean end");
    assert_eq!(said.get(9 + 8..), Some(&b"too_many_frames"[..]));
    flood.await.expect("no panic");
    took
}

#[tokio::test(start_paused = true)]
async fn a_pause_pays_for_as_much_as_it_lasts() {
    const BURSTS: usize = 15;
    let one_second = SETTINGS.repeat(20_000);

    for (pause, is_served) in [(Duration::from_millis(10), false), (Duration::from_secs(1), true)] {
        let (mut client, mut server) = connected(1 << 20);
        exchange(&mut client, &mut server, &[&PREFACE[..], &REQUEST].concat()).await.expect("read");

        let mut served = 0;
        while served < BURSTS && exchange(&mut client, &mut server, &one_second).await.is_ok() {
            served += 1;
            // The first second is for the rate limit.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let _ = tokio::time::timeout(pause, server.read(&mut [0])).await;
        }
        assert_eq!(served == BURSTS, is_served, "{served} bursts with pauses of {pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_may_acknowledge_every_response() {
    let (mut client, mut server) = connected(1 << 20);
    exchange(&mut client, &mut server, &[&PREFACE[..], &REQUEST].concat()).await.expect("read");

    let window_update = [0, 0, 4, WINDOW_UPDATE, 0, 0, 0, 0, 0, 0, 0, 0, 1];
    let responses = SOME_DATA.repeat(1000);
    let acknowledgements = window_update.repeat(2000);
    let begun = Instant::now();
    for _ in 0..200 {
        server.write_all(&responses).await.expect("sent");
        client.read_exact(&mut vec![0; responses.len()]).await.expect("received");
        exchange(&mut client, &mut server, &acknowledgements).await.expect("the connection is open");
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

/// Sends these bytes, and lets the server read them. Fails if it has closed the connection.
async fn exchange(
    client: &mut DuplexStream,
    server: &mut ClientStream<DuplexStream>,
    bytes: &[u8],
) -> io::Result<()> {
    client.write_all(bytes).await?;
    server.read_exact(&mut vec![0; bytes.len()]).await.map(drop)
}
