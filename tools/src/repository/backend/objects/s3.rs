//! `s3://`: Amazon S3 and S3-compatible servers.
use std::sync::Arc;

use opendal::services::S3;
use url::Url;

use super::{ObjectStore, endpoint, readings, without_slash};
use crate::repository::backend::location::StorageUrl;
use crate::repository::backend::web::AccessHints;
use crate::repository::backend::{Backend, BackendError};

const ACCESS: AccessHints = AccessHints {
    credentials: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or ~/.aws/credentials",
    bucket: Some("bucket"),
};

/// The addressing styles of a bucket.
enum BucketAddress {
    /// Path style: the bucket name is the first path segment.
    Path(Url),
    /// Virtual-hosted style: the bucket name is part of the host name.
    VirtualHost(Url),
}

pub(crate) fn open(url: &StorageUrl) -> Result<Arc<dyn Backend>, BackendError> {
    let region = url
        .option("region")
        .or_else(|| ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(|name| url.variable(name)));
    let region = region.unwrap_or_else(|| "us-east-1".into());
    let variables = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_S3_ENDPOINT"];
    let server = url.option("endpoint").or_else(|| variables.into_iter().find_map(|name| url.variable(name)));
    let mut candidates = Vec::new();
    for server in readings(endpoint(server.as_deref().unwrap_or("s3.amazonaws.com"))?, &url.host) {
        candidates.extend(addresses(server, &url.host, &region)?);
    }

    let services = candidates.into_iter().map(|address| {
        // Disable the EC2 metadata service, which is not available on small machines. Send a checksum with each upload,
        // because buckets with Object Lock require one.
        let service = address.service(&url.host).disable_ec2_metadata().checksum_algorithm("md5");
        let service = service.region(&region).root(&url.prefix);

        with_login(service, url)
    });
    ObjectStore::open(url.client(), ACCESS, services)
}

/// Without a key, the library looks in the files of AWS's own tools.
fn with_login(mut service: S3, url: &StorageUrl) -> S3 {
    if let Some((id, secret)) = url.variable("AWS_ACCESS_KEY_ID").zip(url.variable("AWS_SECRET_ACCESS_KEY")) {
        service = service.access_key_id(&id).secret_access_key(&secret);
    }
    if let Some(token) = url.variable("AWS_SESSION_TOKEN") {
        service = service.session_token(&token);
    }
    if let Some(profile) = url.variable("AWS_PROFILE") {
        service = service.profile(&profile);
    }
    service
}

impl BucketAddress {
    fn service(&self, bucket: &str) -> S3 {
        // opendal's builder strips `//BUCKET.` from an endpoint. Adding an empty user name to the URL prevents this;
        // the user name is never sent to the server.
        let at = |scheme: &str, rest: &str| S3::default().endpoint(&format!("{scheme}://@{rest}"));
        let (BucketAddress::Path(server) | BucketAddress::VirtualHost(server)) = self;
        let rest = &without_slash(server)[server.scheme().len() + "://".len()..];
        match (self, rest.split_once('.')) {
            // opendal's builder prepends only one DNS label to the host, even if the bucket name consists of several
            // labels.
            (BucketAddress::VirtualHost(_), Some((label, rest))) => {
                at(server.scheme(), rest).bucket(label).enable_virtual_host_style()
            }
            _ => at(server.scheme(), rest).bucket(bucket),
        }
    }
}

/// Returns the addresses to try, in order.
fn addresses(mut server: Url, bucket: &str, region: &str) -> Result<Vec<BucketAddress>, BackendError> {
    let host = server.host_str().unwrap_or_default().to_owned();
    let rest = host.strip_prefix(&format!("{bucket}.")).filter(|_| server.domain().is_some());
    let is_amazon = |host: &str| {
        host.starts_with("s3")
            && [".amazonaws.com", ".amazonaws.com.cn"].iter().any(|domain| host.ends_with(domain))
    };

    let host = match rest {
        // Amazon's certificates do not cover the virtual host of a bucket whose name contains a dot.
        Some(rest) if is_amazon(rest) && !rest.starts_with("s3-accelerate") => rest,
        // Either the server's host name happens to start with the bucket name, or this is the bucket's virtual host.
        Some(_) => return Ok(vec![BucketAddress::Path(server.clone()), BucketAddress::VirtualHost(server)]),
        None => &host,
    };

    let host =
        if host == "s3.amazonaws.com" { format!("s3.{region}.amazonaws.com") } else { host.to_owned() };
    server
        .set_host(Some(&host))
        .map_err(|_| BackendError::permanent(format!("{region} is not a valid region name")))?;
    Ok(vec![BucketAddress::Path(server)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_host_is_kept_except_at_amazon() {
        for (server, bucket, expected) in [
            ("s3.amazonaws.com", "b", "https://s3.eu-west-1.amazonaws.com/b"),
            ("https://b.s3.amazonaws.com", "b", "https://s3.eu-west-1.amazonaws.com/b"),
            ("https://a.b.s3.us-east-2.amazonaws.com/", "a.b", "https://s3.us-east-2.amazonaws.com/a.b"),
            ("http://nas:9000/s3/", "b", "http://nas:9000/s3/b"),
            ("https://nas:443", "b", "https://nas/b"),
            ("backup.example.org", "backup", "https://backup.example.org/backup https://backup.example.org"),
            ("http://a.b.example.org:81", "a.b", "http://a.b.example.org:81/a.b http://a.b.example.org:81"),
            ("http://127.0.0.1", "127", "http://127.0.0.1/127"),
        ] {
            let mut found = Vec::new();
            for address in addresses(endpoint(server).expect(server), bucket, "eu-west-1").expect(server) {
                let service = address.service(bucket).region("eu-west-1").skip_signature();
                let operator = opendal::Operator::new(service).expect(server);
                // This builds a request without sending it.
                let request = operator.presign_read("key", std::time::Duration::ZERO).await.expect(server);
                found.push(request.uri().to_string().replace("/key", ""));
            }
            assert_eq!(found.join(" "), expected);
        }
    }
}
