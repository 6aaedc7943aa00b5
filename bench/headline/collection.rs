//! Writes copies of objects under the prefix of the pods, and lists them as an API server does.
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::versus::{Running, at_rest};
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::{PutRequest, RangeRequest};
use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::transport::Channel;

use crate::objects::Objects;
use crate::session::MANY_CREATORS;

pub const PAGE_KEYS: i64 = 10_000;
const PREFIX: &str = "/registry/pods/";
const PREFIX_END: &str = "/registry/pods0";

/// A server has finished its background work if it uses less than [`IDLE_CPU_S`] in this time.
const QUIET: Duration = Duration::from_millis(500);
const QUIET_WITHIN: Duration = Duration::from_secs(120);
const IDLE_CPU_S: f64 = 0.01;

/// Writes the keys in random order, and waits until the server is idle.
pub async fn fill(server: &Running, keys: u64, objects: &Objects) -> Result<(), BenchError> {
    let client = KvClient::new(server.connect().await?);
    let mut numbers: Vec<u64> = (0..keys).collect();
    numbers.sort_by_key(|number| scattered(*number));

    let put = |number: u64| {
        let key = format!("{PREFIX}namespace-{:03}/web-{number:012}", number * 100 / keys).into();
        let request = PutRequest { key, value: objects.copy(number), ..Default::default() };
        let mut client = client.clone();
        async move { client.put(request).await.map(drop) }
    };
    stream::iter(numbers).map(Ok).try_for_each_concurrent(MANY_CREATORS as usize, put).await?;
    Ok(settled(server).await?)
}

/// The finalizer of SplitMix64.
fn scattered(number: u64) -> u64 {
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Waits until the server has finished its background work.
pub async fn settled(server: &Running) -> std::io::Result<()> {
    at_rest(|| Ok((server.process_usage()?.cpu_s / IDLE_CPU_S) as u64), QUIET, QUIET_WITHIN).await
}

/// Connects a client that accepts answers of any size.
pub async fn client(server: &Running) -> Result<KvClient<Channel>, BenchError> {
    Ok(KvClient::new(server.connect().await?).max_decoding_message_size(usize::MAX))
}

fn whole_range() -> RangeRequest {
    RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..Default::default() }
}

pub async fn list_as_stream(mut client: KvClient<Channel>, keys: u64) -> Result<(), BenchError> {
    let mut chunks = client.range_stream(whole_range()).await?.into_inner();
    let mut listed = 0;
    while let Some(chunk) = chunks.message().await? {
        listed += chunk.range_response.map_or(0, |range| range.kvs.len());
    }
    check_count(listed, keys)
}

pub async fn list_in_pages(mut client: KvClient<Channel>, keys: u64) -> Result<(), BenchError> {
    let mut request = RangeRequest { limit: PAGE_KEYS, ..whole_range() };
    let mut listed = 0;
    loop {
        let page = client.range(request.clone()).await?.into_inner();
        listed += page.kvs.len();
        let (Some(last), true) = (page.kvs.last(), page.more) else { return check_count(listed, keys) };
        request.key = [&last.key[..], b"\0"].concat().into();
        request.revision = page.header.map_or(0, |header| header.revision);
    }
}

fn check_count(listed: usize, keys: u64) -> Result<(), BenchError> {
    if listed as u64 == keys { Ok(()) } else { Err(format!("the list has {listed} of {keys} keys").into()) }
}
