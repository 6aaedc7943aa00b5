//! The answer to plain HTTP on a port that needs a certificate from the cluster. Browsers cannot show a TLS alert.

pub(super) const RESPONSE: &str = "HTTP/1.1 400 Bad Request\r
content-type: text/plain; charset=utf-8\r
connection: close\r
\r
This port of Bramble needs HTTPS and a client certificate.

For the status page, run this on your computer, and open the URL that it prints:

    ssh -t -L 2382:localhost:2382 USER@BOARD sudo bramblectl page

For Prometheus or curl, run this on the board:

    sudo bramblectl cert issue NAME --role metrics
";

/// The reason for the wait names directories and peers, so it is not sent without TLS.
pub(super) const NO_CERTIFICATE: &str = "HTTP/1.1 503 Service Unavailable\r
content-type: text/plain; charset=utf-8\r
connection: close\r
\r
This member of Bramble does not serve yet, and has no certificate for this port.

To see what it waits for, run this on the board:

    sudo bramblectl status
";

/// Returns whether a client that begins with these bytes should get one of these responses. `bramblectl` must not: it probes with
/// HTTP/1.0, and concludes from any HTTP response that the member has no TLS.
pub(super) fn is_wanted(first_bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(first_bytes);
    ["GET /", "HEAD /", "POST /"].iter().any(|start| text.starts_with(start)) && !text.contains(" HTTP/1.0")
}
