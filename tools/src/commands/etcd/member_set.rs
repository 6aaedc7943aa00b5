//! `member set`: makes the membership equal to a list.
//!
//! Each step is planned from the committed membership, so a second run continues where the first has stopped. The leader,
//! which knows whom it hears, decides whether a removal keeps the quorum.
use std::fmt;
use std::time::Duration;

use bramble_proto::STARTS_LATER_KEY;
use bramble_proto::etcdserverpb::{Member, MemberAddRequest, MemberRemoveRequest};
use bramble_setup::initial_cluster::{InitialCluster, InitialMember};
use bramble_setup::startup::shares_url;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::Code;
use tonic::metadata::MetadataValue;

use super::arguments::peer_url;
use super::member_name::members;
use crate::cli::duration;
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::failure::RequestError;
use crate::client::session::{Session, with_password};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The leader's answers to a removal that would lose the quorum.
const QUORUM_REFUSALS: [&str; 2] = [
    "etcdserver: unhealthy cluster",
    "etcdserver: re-configuration failed due to not enough started members",
];

#[derive(Debug, clap::Args)]
pub(super) struct MemberSet {
    /// All members, as in --initial-cluster: NAME=PEER_URL,NAME=PEER_URL
    #[arg(value_name = "MEMBERS")]
    list: String,
    /// How long a step that fails is tried again
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = duration::parse)]
    wait: Duration,
}

enum MemberStep<'a> {
    Add(&'a InitialMember),
    Remove(&'a Member),
}

enum StepOutcome {
    Finished,
    /// The step, as it is printed.
    Took(String),
    /// Why no step was possible. That may change.
    Blocked(String),
}

impl MemberSet {
    pub(super) async fn run(&self, connection: &Connection, is_json: bool) -> Result<(), Failure> {
        let wanted = parse(&self.list)?;
        let connection = with_password(connection)?;
        let mut steps = Vec::new();
        let mut step_begun = Instant::now();

        loop {
            match take_step(&connection, &wanted).await? {
                StepOutcome::Finished => break,
                StepOutcome::Took(step) => {
                    if !is_json {
                        println!("Done: {step}");
                    }
                    steps.push(step);
                    step_begun = Instant::now();
                }
                StepOutcome::Blocked(why) if step_begun.elapsed() >= self.wait => {
                    return Err(Failure::with_code(Failure::ERROR, why));
                }
                StepOutcome::Blocked(_) => sleep(RETRY_PAUSE).await,
            }
        }

        let names: Vec<_> = wanted.iter().map(|member| member.name.as_str()).collect();
        if is_json {
            println!("{}", json!({ "members": names, "steps": steps }));
        } else {
            println!("The members are {}. A new one votes once it runs and has caught up.", names.join(", "));
        }
        Ok(())
    }
}

fn parse(list: &str) -> Result<Vec<InitialMember>, Failure> {
    let invalid = || Failure::arguments("write the members as a=http://10.0.0.1:2380,b=http://10.0.0.2:2380");
    let wanted: InitialCluster = list.parse().map_err(|_| invalid())?;

    let mut earlier = Vec::new();
    for url in wanted.peer_urls() {
        peer_url(url)?;
        if shares_url(&earlier, std::slice::from_ref(url)) {
            return Err(Failure::arguments(format!("{url} is listed twice")));
        }
        earlier.push(url.clone());
    }
    if wanted.members.is_empty() { Err(invalid()) } else { Ok(wanted.members) }
}

/// Returns the steps that are left. Additions come first, so that a cluster does not shrink on the way to other members.
///
/// # Errors
/// The list probably has a mistake, which would remove a member that is meant to stay.
fn plan<'a>(wanted: &'a [InitialMember], present: &'a [Member]) -> Result<Vec<MemberStep<'a>>, String> {
    let is_same = |listed: &InitialMember, member: &Member| shares_url(&listed.peer_urls, &member.peer_ur_ls);
    let (staying, leaving): (Vec<_>, Vec<_>) =
        present.iter().partition(|member| wanted.iter().any(|listed| is_same(listed, member)));

    if let Some(Member { name, peer_ur_ls, .. }) =
        leaving.iter().find(|member| wanted.iter().any(|listed| listed.name == member.name))
    {
        return Err(format!(
            "the list has another peer URL for {name} than the cluster, which has {}. Correct the list, or change the \
             URL with `member update` first",
            peer_ur_ls.join(",")
        ));
    }
    if staying.is_empty() {
        return Err("the list has none of this cluster's members; check --endpoints".to_owned());
    }

    let new = wanted.iter().filter(|listed| !present.iter().any(|member| is_same(listed, member)));
    Ok(new.map(MemberStep::Add).chain(leaving.into_iter().map(MemberStep::Remove)).collect())
}

/// Connects anew, because the last step may have removed the member that answered.
async fn take_step(connection: &Connection, wanted: &[InitialMember]) -> Result<StepOutcome, Failure> {
    let session = match Session::open(connection, &connection.endpoints).await {
        Ok(session) => session,
        Err(failure) if failure.code == Failure::ARGUMENTS => return Err(failure),
        Err(failure) => return Ok(StepOutcome::Blocked(failure.text)),
    };
    let present = match members(&session, true).await {
        Ok(present) => present,
        Err(error) if is_final(&error) => return Err(error.into()),
        Err(error) => {
            return Ok(StepOutcome::Blocked(format!(
                "cannot list the members, which needs a quorum: {error}"
            )));
        }
    };
    let steps = plan(wanted, &present).map_err(|why| Failure::with_code(Failure::ERROR, why))?;

    // A member that runs may be needed until one that is down has been removed, so a refusal leads to the next step.
    let mut outcome = StepOutcome::Finished;
    for step in steps {
        match step.take(&session).await {
            Ok(()) => return Ok(StepOutcome::Took(step.to_string())),
            Err(error) if is_final(&error) => return Err(error.into()),
            Err(error) if QUORUM_REFUSALS.iter().any(|text| error.has_text(text)) => {
                outcome = StepOutcome::Blocked(format!(
                    "cannot {step}: the other members would have no quorum. Start those that are to stay, and repeat \
                     this command"
                ));
            }
            // The step may have been taken, so the plan may be stale.
            Err(error) => return Ok(StepOutcome::Blocked(format!("cannot {step}: {error}"))),
        }
    }
    Ok(outcome)
}

/// Returns whether no later attempt can succeed.
fn is_final(error: &RequestError) -> bool {
    matches!(error, RequestError::Refused { code: Code::PermissionDenied | Code::InvalidArgument, .. })
}

impl MemberStep<'_> {
    async fn take(&self, session: &Session) -> Result<(), RequestError> {
        match self {
            MemberStep::Add(new) => {
                let peer_ur_ls = new.peer_urls.clone();
                let mut request = session.request(MemberAddRequest { peer_ur_ls, is_learner: false });
                request.metadata_mut().insert(STARTS_LATER_KEY, MetadataValue::from_static("true"));
                session.with_deadline(session.cluster().member_add(request)).await.map(drop)
            }
            MemberStep::Remove(member) => {
                let request = session.request(MemberRemoveRequest { id: member.id });
                session.with_deadline(session.cluster().member_remove(request)).await.map(drop)
            }
        }
    }
}

impl fmt::Display for MemberStep<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberStep::Add(new) => write!(f, "add {}", new.name),
            MemberStep::Remove(member) if member.name.is_empty() => {
                write!(f, "remove {}", member.peer_ur_ls.join(","))
            }
            MemberStep::Remove(member) => write!(f, "remove {}", member.name),
        }
    }
}
