//! A day with the defaults fits the free allowance of a bucket. This counts the requests of one hour, in which the leader saves,
//! prunes and ships 60 files, and two followers look at its backup.
use std::collections::BTreeMap;

use std::sync::{Arc, Mutex};

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bramble_core::codec;
use bramble_core::command::{Action, Command, Entry, Origin, Payload, RequestId};
use bramble_core::engine::mem::Mem;
use bramble_core::snapshot::Export;
use bramble_core::snapshot::image::{ApplyNotes, ChangeCollector, ImageExport, Label};
use bramble_core::store::{self, Reader, Writer};
use bramble_core::types::{LogId, PutRequest};
use bramble_retention::History;
use bramble_setup::backups::backup_call::{
    Job, SaveReason, SaveReply, SaveRequest, SavedStore, SaverRole, ShipReply, ShipRequest,
};
use bramble_tests::rng::Rng;
use md5::{Digest, Md5};

use crate::remote::Remote;
use crate::tools::EXAMPLE_RECIPIENT;

/// As many as the default retention keeps.
const BACKUPS: usize = 41;
const PAGE: usize = 1000;

/// An S3 bucket, as its API reference describes ListObjectsV2, GetObject, PutObject and DeleteObject.
#[derive(Default)]
struct Bucket {
    /// Each with its ETag.
    objects: BTreeMap<String, (Bytes, String)>,
    listings: usize,
    reads: usize,
}

fn etag(bytes: &[u8]) -> String {
    format!("\"{:032x}\"", u128::from_be_bytes(Md5::digest(bytes).into()))
}

impl Bucket {
    fn page(&self, prefix: &str, after: &str) -> String {
        let mut rows = BTreeMap::new();
        for (key, (bytes, tag)) in &self.objects {
            let Some(rest) = key.strip_prefix(prefix) else { continue };
            match rest.split_once('/') {
                Some((folder, _)) => rows.insert(format!("{prefix}{folder}/"), format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")),
                None => rows.insert(key.clone(), format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2027-01-01T00:00:00.000Z</LastModified><ETag>{tag}</ETag></Contents>",
                    bytes.len()
                )),
            };
        }

        let rest: Vec<_> = rows.into_iter().filter(|(key, _)| key.as_str() > after).collect();
        let body: String = rest.iter().take(PAGE).map(|(_, row)| row.as_str()).collect();
        let next = match rest.get(PAGE) {
            Some(_) => format!(
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{}</NextContinuationToken>",
                rest[PAGE - 1].0
            ),
            None => "<IsTruncated>false</IsTruncated>".to_owned(),
        };
        format!("<ListBucketResult>{next}{body}</ListBucketResult>")
    }
}

async fn answer(State(bucket): State<Arc<Mutex<Bucket>>>, method: Method, uri: Uri, body: Bytes) -> Response {
    let mut bucket = bucket.lock().expect("no panic");
    let key = uri.path().trim_start_matches("/bucket").trim_start_matches('/').to_owned();
    let parameter = |name: &str| {
        let mut pairs = uri.query().unwrap_or_default().split('&');
        pairs
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_default()
            .replace("%2F", "/")
    };

    match method {
        Method::PUT => {
            let tag = etag(&body);
            bucket.objects.insert(key, (body, tag.clone()));
            [("etag", tag)].into_response()
        }
        Method::DELETE => {
            bucket.objects.remove(&key);
            StatusCode::NO_CONTENT.into_response()
        }
        _ if key.is_empty() => {
            bucket.listings += 1;
            bucket.page(&parameter("prefix"), &parameter("continuation-token")).into_response()
        }
        _ => {
            bucket.reads += 1;
            match bucket.objects.get(&key) {
                Some((bytes, _)) => bytes.clone().into_response(),
                None => (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>").into_response(),
            }
        }
    }
}

/// Runs `bramblectl` as the members of one cluster do.
struct Members {
    remote: Remote,
    writer: Writer<Mem>,
    reader: Reader<Mem>,
    rng: Rng,
    key: &'static str,
}

impl Members {
    fn put(&mut self, value_bytes: usize) {
        let index = self.writer.applied().map_or(0, |id| id.index + 1);
        let value: Vec<_> = (0..value_bytes).map(|_| self.rng.next_u64() as u8).collect();
        let action = Action::Put(PutRequest {
            key: format!("k{index}").into(),
            value: value.into(),
            ..PutRequest::default()
        });
        let request = RequestId { member: 7, counter: index };
        let command =
            Command { request, origin: Origin::default(), required_version: 1, fence_term: None, action };
        let payload = Payload::Command(codec::encode(&command));
        self.writer.apply(&[Entry { id: LogId { term: 1, index }, payload }]).expect("memory");
    }

    fn save(&self, is_leader: bool) -> SaveReply {
        let now_s = std::time::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
        let mut image = Vec::new();
        let label = Label { made_at_s: now_s, cluster: 7, member: 9, version: "1.2.3".into() };
        ImageExport::of(self.reader.view(), label).write_to(&mut image).expect("memory");

        let request = SaveRequest {
            url: self.remote.url.clone(),
            encrypt_to: vec![self.key.to_owned()],
            keep: Some(BACKUPS.to_string()),
            keeps_earlier: true,
            store: SavedStore { cluster: 7, incarnation: 70 },
            reason: if is_leader { SaveReason::BeginChain } else { SaveReason::Scheduled { since_s: 0 } },
            role: if is_leader { SaverRole::InCharge } else { SaverRole::Follower { may_yield: true } },
            begins_chain: is_leader,
            history: Some(History::of_cluster(70).to_string()),
            roster: "member a http://127.0.0.1:2380".to_owned(),
            data_dir: self.remote.dir.path().join("data"),
            ..SaveRequest::default()
        };
        self.remote.work(Job::Save(Box::new(request)), &image)
    }

    fn live_for_an_hour(&mut self) {
        let mut collector = ChangeCollector::after(self.reader.view());
        let ticket = self.save(true).chain.expect("a ticket");
        for _follower in 0..2 {
            assert!(self.save(false).unchanged);
        }

        for number in 1..=60 {
            self.put(5000);
            collector.collect(&self.reader.view(), &ApplyNotes::default(), 1).expect("memory");
            let file = collector.seal(1).expect("memory").expect("a change");
            let request = ShipRequest { ticket: ticket.clone(), number, span_s: 60 };
            let reply: ShipReply =
                self.remote.work(Job::Ship { url: self.remote.url.clone(), file: request }, &file);
            assert_eq!(reply, ShipReply::Stored);
        }
    }
}

#[test]
fn a_day_of_three_members_fits_a_free_bucket() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
    let address = listener.local_addr().expect("bound");
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    runtime.spawn(
        axum::serve(listener, axum::Router::new().fallback(answer).with_state(bucket.clone())).into_future(),
    );

    let mut remote = Remote::at(format!("s3://bucket/home?endpoint=http://{address}&region=here"));
    remote.env = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "BRAMBLE_BACKUP_PASSPHRASE"]
        .map(|name| (name, "made up for this test".to_owned()))
        .into();
    let (writer, reader) = store::open(Mem::new()).expect("memory");
    let mut members = Members { remote, writer, reader, rng: Rng::from_seed(1), key: EXAMPLE_RECIPIENT };

    // Each save with a passphrase derives its key, which is slow on purpose.
    for _ in 1..BACKUPS {
        members.put(10);
        members.save(true);
    }
    members.key = "passphrase";
    (0..100).for_each(|_| members.put(50_000));
    let last = members.save(true);

    // A day of files makes a listing of their folder two pages long.
    for number in 1..=1440 {
        let name =
            format!("{:011}-{}.chain.{number:06}.{1}.1.60.checksum.nonce", last.made_at_s, last.revision);
        bucket
            .lock()
            .expect("no panic")
            .objects
            .insert(format!("home/{}/changes/{name}", last.cluster), Default::default());
    }
    (0..10).for_each(|_| members.put(50_000));

    let counts = || {
        bucket
            .lock()
            .map(|mut bucket| (std::mem::take(&mut bucket.listings), std::mem::take(&mut bucket.reads)))
            .expect("no panic")
    };
    counts();
    members.live_for_an_hour();
    let (listings, reads) = counts();

    println!("a day takes {} listings and {} reads", 24 * listings, 24 * reads);
    assert!(
        24 * listings <= 1000 && 24 * reads <= 2000,
        "an hour takes {listings} listings and {reads} reads"
    );
}
