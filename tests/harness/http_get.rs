//! Fetches pages over plain HTTP.
use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The response to a GET request.
#[derive(Debug)]
pub struct Fetched {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: String,
}

/// Returns the body of a page, which must have status 200.
pub fn page(address: impl ToSocketAddrs, path: &str) -> String {
    let fetched = fetch(address, path, TIMEOUT).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(fetched.status, 200, "{path}: {}", fetched.body);
    fetched.body
}

/// Sends a GET request on a new connection.
pub fn fetch(address: impl ToSocketAddrs, path: &str, timeout: Duration) -> io::Result<Fetched> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    // With HTTP/1.0, the body ends with the connection.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;

    let response = io::read_to_string(stream)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status =
        head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Fetched { status, body: body.to_owned() })
}
