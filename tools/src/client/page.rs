//! Fetches HTTP pages that members serve on their gRPC port. etcd serves no pages on that port without TLS.
use std::time::Duration;

use http::Request;
use http_body_util::{BodyExt, Limited};
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

/// The largest page accepted. Metrics are a few hundred KiB, reports a few KiB.
const BYTES_MAX: usize = 4 << 20;
/// The timeout for a whole page. A channel's own timeout covers only the response headers.
const WITHIN: Duration = Duration::from_secs(10);

/// A page.
pub(crate) struct Fetched {
    pub(crate) body: Vec<u8>,
}

/// Fetches a page over an open connection; `None` if the member does not serve it in time.
pub(crate) async fn fetch_page(channel: Channel, path: &str) -> Option<Fetched> {
    tokio::time::timeout(WITHIN, fetch(channel, path)).await.ok()?
}

async fn fetch(channel: Channel, path: &str) -> Option<Fetched> {
    let request = Request::get(path).body(Body::empty()).ok()?;
    let answer = channel.oneshot(request).await.ok().filter(|answer| answer.status().is_success())?;
    let body = Limited::new(answer.into_body(), BYTES_MAX).collect().await.ok()?;
    Some(Fetched { body: body.to_bytes().into() })
}
