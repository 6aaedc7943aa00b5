//! `endpoint`: runs health, status or hashkv on each endpoint, or on each member if `--cluster` is set.
use std::time::Instant;

use bramble_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, HashKvRequest, Member, MemberListRequest, RangeRequest,
    StatusRequest,
};
use bytes::Bytes;
use tokio::task::JoinSet;

use super::Ctl;
use super::arguments::number;
use super::print::{Answer, EndpointResponse, Health};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::session::{Session, with_password};

/// The key that a health check reads; it need not exist.
const ANY_KEY: &[u8] = b"health";
const DENIED: &str = "etcdserver: permission denied";

/// Checks endpoints.
#[derive(Debug, clap::Args)]
pub struct Endpoint {
    #[command(subcommand)]
    command: EndpointCommand,
    /// Checks all members of the cluster instead of --endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

#[derive(Debug, clap::Subcommand)]
enum EndpointCommand {
    /// Checks that each endpoint answers and has no alarm; exit code 1 if one fails
    Health,
    /// Shows version, size, leader and Raft progress of each endpoint
    Status,
    /// Shows the hash of each endpoint's keys and their history
    Hashkv {
        /// Hashes up to this revision; 0: all revisions
        #[arg(long, default_value_t = 0, value_parser = number, allow_negative_numbers = true)]
        rev: i64,
    },
}

impl Endpoint {
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), Failure> {
        let ctl = &Ctl { connection: &with_password(ctl.connection)?, ..*ctl };
        let endpoints = endpoints(ctl, self.cluster).await?;
        match &self.command {
            EndpointCommand::Health => health(ctl, endpoints).await,
            EndpointCommand::Status => status(ctl, endpoints).await,
            EndpointCommand::Hashkv { rev } => hash(ctl, endpoints, *rev).await,
        }
    }
}

/// Returns the endpoints from the command line, or the endpoints of all members if `cluster` is set.
///
/// # Errors
/// The member list cannot be read.
pub(crate) async fn endpoints(ctl: &Ctl<'_>, cluster: bool) -> Result<Vec<String>, Failure> {
    if !cluster {
        return Ok(ctl.connection.endpoints.clone());
    }

    let failed = |failure: Failure| {
        failure.reworded(|text| format!("failed to fetch endpoints from etcd cluster member list: {text}"))
    };
    let session = ctl.session().await.map_err(failed)?;
    let request = session.request(MemberListRequest { linearizable: true });
    let members = session.with_deadline(session.cluster().member_list(request)).await;
    let members = members.map_err(|error| failed(error.into()))?.members;
    let (urls, shared) = distinct(members);
    for (url, names) in shared {
        eprintln!(
            "{} have the same client URL, {url}, so only one of them is queried: start each with its own address in \
             --listen-client-urls and --advertise-client-urls",
            names.join(" and ")
        );
    }
    Ok(urls)
}

/// Returns the distinct client URLs. Also returns each URL that several members share, with the names of those members.
fn distinct(members: Vec<Member>) -> (Vec<String>, Vec<(String, Vec<String>)>) {
    let mut places: Vec<(String, Vec<String>)> = Vec::new();
    for Member { name, client_ur_ls, .. } in members {
        for url in client_ur_ls {
            match places.iter_mut().find(|(known, _)| *known == url) {
                Some((_, names)) => names.push(name.clone()),
                None => places.push((url, vec![name.clone()])),
            }
        }
    }

    let urls = places.iter().map(|(url, _)| url.clone()).collect();
    places.retain(|(_, names)| names.len() > 1);
    (urls, places)
}

async fn health(ctl: &Ctl<'_>, endpoints: Vec<String>) -> Result<(), Failure> {
    let mut asked = JoinSet::new();
    for (place, endpoint) in endpoints.into_iter().enumerate() {
        let connection = ctl.connection.clone();
        asked.spawn(async move { (place, health_of(&connection, endpoint).await) });
    }

    let mut checks = asked.join_all().await;
    checks.sort_by_key(|(place, _)| *place);
    let checks: Vec<Health> = checks.into_iter().map(|(_, health)| health).collect();
    let ill = checks.iter().filter(|health| !health.error.is_empty());
    if ctl.printer.is_simple() {
        for Health { endpoint, error, .. } in ill.clone() {
            eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
        }
    }

    let all_well = ill.count() == 0;
    ctl.print(&Answer::Health(checks))?;
    if all_well { Ok(()) } else { Err(Failure::with_code(Failure::ERROR, "unhealthy cluster")) }
}

async fn health_of(connection: &Connection, endpoint: String) -> Health {
    let begun = Instant::now();
    let session = match Session::open(connection, std::slice::from_ref(&endpoint)).await {
        Ok(session) => session,
        Err(Failure { code, text, .. }) => {
            let took = (code == Failure::ERROR).then(|| begun.elapsed());
            return Health { endpoint, took, error: text };
        }
    };

    let range = RangeRequest { key: Bytes::from_static(ANY_KEY), ..RangeRequest::default() };
    let read = session.with_deadline(session.kv().range(session.request(range))).await;
    let took = Some(begun.elapsed());

    // A member that returns "permission denied" is serving reads, so it also counts as healthy.
    if let Err(error) = read.as_ref().map(drop)
        && !error.has_text(DENIED)
    {
        return Health { endpoint, took, error: error.to_string() };
    }

    let alarms =
        session.with_deadline(session.maintenance().alarm(session.request(AlarmRequest::default()))).await;
    let error = match alarms {
        Ok(alarms) => active(&alarms),
        Err(_) => why_no_alarm_list(&session).await,
    };
    Health { endpoint, took, error }
}

/// A member that cannot commit writes refuses the alarm list, and gives the cause in its status.
async fn why_no_alarm_list(session: &Session) -> String {
    let status = session.with_deadline(session.maintenance().status(session.request(StatusRequest {}))).await;
    let causes = status.map(|status| status.errors).unwrap_or_default();
    if causes.is_empty() { "Unable to fetch the alarm list".into() } else { causes.join("; ") }
}

fn active(response: &AlarmResponse) -> String {
    if response.alarms.is_empty() {
        return String::new();
    }
    let names = response.alarms.iter().map(|alarm| match alarm.alarm() {
        AlarmType::Nospace => "NOSPACE ",
        AlarmType::Corrupt => "CORRUPT ",
        AlarmType::None => "UNKNOWN ",
    });
    format!("Active Alarm(s): {}", names.collect::<String>())
}

async fn status(ctl: &Ctl<'_>, endpoints: Vec<String>) -> Result<(), Failure> {
    let mut responses = Vec::new();
    let asked = endpoints.len();
    for endpoint in endpoints {
        match status_of(ctl.connection, &endpoint).await {
            Ok(response) => responses.push(EndpointResponse { endpoint, response }),
            Err(failure) => eprintln!("Failed to get the status of endpoint {endpoint} ({})", failure.why()?),
        }
    }

    let all = responses.len() == asked;
    ctl.print(&Answer::Status(responses))?;
    if all { Ok(()) } else { Err(Failure::silent(Failure::ERROR)) }
}

/// Requests the status of the member at one endpoint.
///
/// # Errors
/// The member is unreachable or rejects the request.
pub(crate) async fn status_of(
    connection: &Connection,
    endpoint: &String,
) -> Result<bramble_proto::etcdserverpb::StatusResponse, Failure> {
    let session = Session::open(connection, std::slice::from_ref(endpoint)).await?;
    let request = session.request(StatusRequest {});
    Ok(session.with_deadline(session.maintenance().status(request)).await?)
}

async fn hash(ctl: &Ctl<'_>, endpoints: Vec<String>, revision: i64) -> Result<(), Failure> {
    let mut responses = Vec::new();
    let mut failed = Ok(());
    for endpoint in endpoints {
        match hash_of(ctl.connection, &endpoint, revision).await {
            Ok(response) => responses.push(EndpointResponse { endpoint, response }),
            Err(failure) => {
                let why = failure.why()?;
                eprintln!("Failed to get the hash of endpoint {endpoint} ({why})");
                failed = Err(Failure::with_code(Failure::ERROR, why));
            }
        }
    }
    ctl.print(&Answer::Hash(responses))?;
    failed
}

async fn hash_of(
    connection: &Connection,
    endpoint: &String,
    revision: i64,
) -> Result<bramble_proto::etcdserverpb::HashKvResponse, Failure> {
    let session = Session::open(connection, std::slice::from_ref(endpoint)).await?;
    let request = session.request(HashKvRequest { revision });
    Ok(session.with_deadline(session.maintenance().hash_kv(request)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_several_members_advertise_is_asked_once_and_told_of() {
        let member = |name: &str, urls: &[&str]| Member {
            name: name.into(),
            client_ur_ls: urls.iter().map(|url| (*url).into()).collect(),
            ..Member::default()
        };
        let here = "http://localhost:2379";
        let there = "http://10.0.0.2:2379";
        let (urls, shared) =
            distinct(vec![member("a", &[here]), member("b", &[there, here]), member("", &[])]);
        assert_eq!(urls, [here, there]);
        assert_eq!(shared, [(here.to_owned(), vec!["a".to_owned(), "b".to_owned()])]);
    }
}
