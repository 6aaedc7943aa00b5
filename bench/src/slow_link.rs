//! A TCP proxy on the loopback interface that delays all data, as a long link does.
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// The most reads that are in flight in one direction.
const IN_FLIGHT_MAX: usize = 1024;

/// Returns a port that leads to the port `to` with this round trip, for as long as the runtime runs.
pub async fn port_before(to: u16, round_trip: Duration) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    tokio::spawn(relay(listener, to, round_trip));
    port
}

/// Forwards the connections of `listener` to the port `to` on loopback, with this round trip.
pub async fn relay(listener: TcpListener, to: u16, round_trip: Duration) {
    while let Ok((near, _)) = listener.accept().await {
        tokio::spawn(async move {
            // TCP's handshake.
            sleep(round_trip).await;
            let Ok(far) = TcpStream::connect(("127.0.0.1", to)).await else { return };
            let _ = (near.set_nodelay(true), far.set_nodelay(true));
            let (from_near, to_near) = near.into_split();
            let (from_far, to_far) = far.into_split();
            tokio::join!(carry(from_near, to_far, round_trip / 2), carry(from_far, to_near, round_trip / 2));
        });
    }
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut in_flight) = mpsc::channel(IN_FLIGHT_MAX);
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            if sender.send((Instant::now() + delay, buffer[..count].to_vec())).await.is_err() {
                return;
            }
        }
    };

    let write = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
