//! Reads a server's `/metrics`, without TLS.
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Returns the whole HTTP response.
pub(super) fn fetch(port: u16) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    // In HTTP/1.1, the body could come in chunks that split its lines.
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")?;

    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Returns the sum of a metric over all label values that contain `labels`.
pub(super) fn sum(text: &str, name: &str, labels: &str) -> f64 {
    let lines = text.lines().filter_map(|line| line.strip_prefix(name));
    let selected = lines.filter(|rest| rest.starts_with(['{', ' ']) && rest.contains(labels));
    selected.filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}
