//! Tells a monitor, such as Healthchecks or Uptime Kuma, that a backup has succeeded. Whoever knows the URL can silence its
//! alarm, so messages show only the host.
use std::time::Duration;

use bramble_setup::backups::backup_call::PING;
use bramble_setup::pasted;
use url::Url;

use crate::cli::report::Failure;
use crate::context::Context;
use crate::repository::login;

const RETRY_PAUSES: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(6), Duration::from_secs(18)];

/// Returns the value of the variable for the argument of `--ping`.
pub(crate) fn setting_of(given: &str) -> Result<String, Failure> {
    if ["", "off"].contains(&given) { Ok(String::new()) } else { parse(given).map(String::from) }
}

fn parse(text: &str) -> Result<Url, Failure> {
    let url = Url::parse(pasted::trim(text)).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    url.ok_or_else(|| {
        Failure::new(format!("--ping and {PING} take the monitor's whole URL, with https:// or http://"))
    })
}

/// Pings the URL among the variables, if there is one. Makes several attempts, because the process ends afterwards.
pub(crate) async fn after_backup(context: Context) -> Result<(), Failure> {
    let Some(url) = login::variable(PING, context) else { return Ok(()) };
    parse(&url)?;

    for pause in RETRY_PAUSES {
        if send(&url, context).await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(pause).await;
    }
    send(&url, context).await
}

pub(crate) async fn send(text: &str, context: Context) -> Result<(), Failure> {
    let url = parse(text)?;
    let host = url.host_str().unwrap_or_default().to_owned();
    request(url, context).await.map_err(|why| Failure::new(format!("the ping to {host} failed: {why}")))
}

#[cfg(feature = "remote")]
async fn request(mut url: Url, context: Context) -> Result<(), String> {
    use base64::prelude::{BASE64_STANDARD, Engine};

    use super::location::decoded;
    use super::web;

    const TIMEOUT: Duration = Duration::from_secs(10);

    // A monitor behind a reverse proxy may need a login, which HTTP sends in a header.
    let login = decoded(&format!("{}:{}", url.username(), url.password().unwrap_or_default()));
    let basic = format!("Basic {}", BASE64_STANDARD.encode(&login));
    let headers = Vec::from_iter((login != ":").then_some(("authorization", basic.as_str())));
    let _ = url.set_username("").and(url.set_password(None));

    let request =
        web::request("GET", url.as_str(), &headers, bytes::Bytes::new()).map_err(|error| error.text)?;
    let client = web::HttpClient::new(web::Trust::new(login::variable(web::CACERT, context)), TIMEOUT)
        .through_proxies(context);
    match tokio::time::timeout(TIMEOUT, client.follow(request)).await {
        Ok(Ok(response)) if response.status().is_success() => check_receipt(response.body()),
        Ok(Ok(response)) => Err(format!("it answered {}; check the URL", response.status())),
        Ok(Err(error)) => Err(error.text),
        Err(_) => Err(format!("no answer within {TIMEOUT:?}")),
    }
}

/// Healthchecks answers with status 200 also if it has dropped the ping.
#[cfg(feature = "remote")]
fn check_receipt(body: &[u8]) -> Result<(), String> {
    match body.trim_ascii() {
        b"OK (not found)" => Err("it knows no such check; check the URL".to_owned()),
        b"OK (rate limited)" => {
            Err("it has dropped the ping, because this check gets too many pings".to_owned())
        }
        _ => Ok(()),
    }
}

#[cfg(not(feature = "remote"))]
async fn request(_: Url, _: Context) -> Result<(), String> {
    Err(crate::repository::without_remote("pings"))
}
