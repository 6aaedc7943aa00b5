//! Listings and missing objects, against servers that give fixed answers.
use std::time::UNIX_EPOCH;

use opendal::services::{Azblob, Gcs, S3};

use super::*;
use crate::repository::backend::BackendErrorKind::{NotFound, Permanent, Transient};
use crate::repository::backend::tests::{SHORT_STALL, assert_error};
use crate::repository::backend::web::tests::{response, serve_heads};
use crate::repository::backend::web::{HttpClient, Trust};

const ACCESS: AccessHints = AccessHints { credentials: "KEY", bucket: Some("bucket") };
const MD5: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";

/// Returns a store whose server answers by the head of a request. `service` gets its URL.
fn store<B: Builder>(
    service: impl Fn(&str) -> B,
    answer: impl Fn(&str) -> String + Send + Sync + 'static,
) -> Arc<dyn Backend> {
    let service = service(&format!("http://{}", serve_heads(answer)));
    ObjectStore::open(HttpClient::new(Trust::new(None), SHORT_STALL), ACCESS, [service]).expect("valid")
}

fn s3(server: &str) -> S3 {
    S3::default().endpoint(server).bucket("b").region("r").skip_signature()
}

fn file(name: &str, md5: Option<[u8; 16]>) -> Entry {
    Entry { name: name.into(), bytes: 3, modified: Some(UNIX_EPOCH), md5 }
}

fn s3_page(key: &str, etag: &str, rest: &str) -> String {
    let about = format!("<Size>3</Size><LastModified>1970-01-01T00:00:00Z</LastModified><ETag>{etag}</ETag>");
    let page =
        format!("<ListBucketResult><Contents><Key>{key}</Key>{about}</Contents>{rest}</ListBucketResult>");
    response("200 OK", &page)
}

#[tokio::test]
async fn an_s3_listing_has_checksums_and_never_ends_early() {
    let store = store(s3, |head| {
        let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
        let prefix = head.split("prefix=").nth(1).and_then(|rest| rest.split(['/', '%']).next());
        match (prefix.expect("a prefix"), head.contains("continuation-token=t")) {
            ("a", false) => s3_page("a/a&amp;b", &format!("&quot;{}&quot;", "01".repeat(16)), more),
            ("a", true) => {
                s3_page("a/c", &format!("{}-2", "01".repeat(15)), "<IsTruncated>false</IsTruncated>")
            }
            ("endless", _) | ("lost", false) => s3_page("x/f", "", more),
            ("tokenless", _) => s3_page("x/f", "", "<IsTruncated>true</IsTruncated>"),
            ("console", _) => response("200 OK", "<html/>"),
            ("cut", _) => response("200 OK", "<ListBucketResult>"),
            _ => response("404 Not Found", "<Error><Code>NoSuchKey</Code></Error>"),
        }
    });

    assert_eq!(store.list("a/").await.expect("listed"), [file("a&b", Some([1; 16])), file("c", None)]);
    assert_eq!(store.list("unused/").await.expect("listed"), []);
    for folder in ["endless/", "lost/", "tokenless/"] {
        assert_error(store.list(folder).await, Transient, "does not advance");
    }
    assert_error(store.list("console/").await, Permanent, "not a listing");
    assert_error(store.list("cut/").await, Transient, "incomplete");
}

#[tokio::test]
async fn azure_and_google_listings_have_checksums_and_continue() {
    let azure = |server: &str| Azblob::default().endpoint(server).container("c").sas_token("sig=made-up");
    let azure = store(azure, |head| {
        let blob = format!(
            "<Blob><Name>a/f</Name><Properties><Last-Modified>Thu, 01 Jan 1970 00:00:00 GMT</Last-Modified>\
             <Content-Length>3</Content-Length><Content-MD5>{MD5}</Content-MD5></Properties></Blob>"
        );
        let (blobs, next) = if head.contains("marker=m") {
            (blob.as_str(), "")
        } else {
            ("<BlobPrefix><Name>a/d/</Name></BlobPrefix>", "m")
        };

        let page = format!("<Blobs>{blobs}</Blobs><NextMarker>{next}</NextMarker>");
        response(
            "200 OK",
            &format!("\u{feff}<?xml version=\"1.0\"?><EnumerationResults>{page}</EnumerationResults>"),
        )
    });

    let google = |server: &str| Gcs::default().endpoint(server).bucket("b").skip_signature();
    let google = store(google, |head| {
        let object = serde_json::json!({ "name": "a/f", "size": "3", "updated": "1970-01-01T00:00:00.000Z", "md5Hash": MD5 });
        if head.contains("pageToken=t") {
            response("200 OK", &format!(r#"{{"items":[{object}]}}"#))
        } else {
            response("200 OK", r#"{"prefixes":["a/d/"],"nextPageToken":"t"}"#)
        }
    });

    for store in [azure, google] {
        assert_eq!(store.list("a/").await.expect("listed"), [Entry::folder("d"), file("f", Some([1; 16]))]);
    }
}

#[tokio::test]
async fn a_listing_tells_a_missing_object_from_denied_access_and_a_missing_bucket() {
    let denying = store(s3, |head| {
        if head.contains("list-type") {
            s3_page("there", "", "<IsTruncated>false</IsTruncated>")
        } else {
            response("403 Forbidden", "")
        }
    });
    assert_error(denying.get("missing").await, NotFound, "not found");
    assert_error(denying.get("there").await, Permanent, "access is denied");
    assert_eq!(denying.length("there").await.expect("listed"), 3);

    let missing = store(s3, |_| response("404 Not Found", ""));
    assert_error(missing.get("file").await, Permanent, "no such bucket");
    assert_error(missing.put("file", "x".into()).await, Permanent, "no such bucket");
    assert_error(missing.remove("file").await, Permanent, "no such bucket");
}

#[tokio::test]
async fn unusable_credentials_are_named() {
    let keyless = |server: &str| {
        Gcs::default().endpoint(server).bucket("b").disable_config_load().disable_vm_metadata()
    };
    let store = store(keyless, |_| response("200 OK", ""));
    assert_error(store.list("").await, Permanent, "no usable credentials");
}

#[tokio::test]
async fn google_objects_are_written_read_and_removed() {
    let google = |server: &str| Gcs::default().endpoint(server).bucket("b").root("a b/").skip_signature();
    let store = store(google, |head| match head.split(['?', ' ']).take(2).collect::<Vec<_>>()[..] {
        ["POST", "/upload/storage/v1/b/b/o"] if head.contains("name=a%20b%2Ff") => {
            response("200 OK", r#"{"name":"a b/f","size":"3","updated":"1970-01-01T00:00:00Z"}"#)
        }
        ["GET", "/storage/v1/b/b/o/a%20b%2Ff"] => response("200 OK", "abc"),
        ["DELETE", "/storage/v1/b/b/o/a%20b%2Ff"] => response("204 No Content", ""),
        ["GET", "/storage/v1/b/b/o"] => response("200 OK", "{}"),
        _ => response("404 Not Found", r#"{"error":{"errors":[{"reason":"notFound"}]}}"#),
    });

    store.put("f", "abc".into()).await.expect("written");
    assert_eq!(store.get("f").await.expect("there"), "abc");
    store.remove("f").await.expect("removed");
    assert_error(store.get("none").await, NotFound, "not found");
    store.remove("none").await.expect("nothing to do");
}

#[test]
fn an_endpoint_may_end_with_its_bucket() {
    for (server, expected) in [
        ("https://nas/pi/", "https://nas/pi/ https://nas/"),
        ("https://nas/s3/pi", "https://nas/s3/pi https://nas/s3"),
        ("https://nas/at-pi", "https://nas/at-pi"),
        ("https://pi", "https://pi/"),
    ] {
        let found: Vec<_> = readings(endpoint(server).expect(server), "pi").map(String::from).collect();
        assert_eq!(found.join(" "), expected);
    }
}
