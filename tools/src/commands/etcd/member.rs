//! `member`: list, add, update, remove, promote; and `invite`, `leave` and `set`, which etcdctl does not have.
use std::ffi::OsString;
use std::time::Duration;

use bramble_core::shell;
use bramble_proto::MACHINES_KEY;
use bramble_proto::bramblepb::{InviteRequest, InviteResponse};
use bramble_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, StatusRequest,
};
use bramble_setup::layout;
use serde_json::json;
use tonic::Code;

use super::arguments::{peer_url, text};
use super::kv::is_serializable;
use super::member_name::resolve;
use super::member_set::MemberSet;
use super::print::Answer;
use super::{Ctl, RequestError};
use crate::cli::report::{CommandResult, Failure};
use crate::client::Connection;
use crate::client::session::Session;

const NOTE_ON_CARD: &str = "The removed member's card still has the data, the keys of the cluster's CAs and the secrets of the \
     backups. Erase the card.\nIf it is lost, change the login of the backups, and run `sudo bramblectl backup passwd` and `sudo \
     bramblectl cert rotate-ca`.";

/// Manages members.
#[derive(Debug, clap::Args)]
pub struct MemberArguments {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Debug, clap::Subcommand)]
enum MemberCommand {
    /// Lists all members
    List {
        /// l: linearizable; s: serializable (works without a quorum, and may be stale)
        #[arg(long, default_value = "l")]
        consistency: String,
    },
    /// Adds a member, and prints the settings to start it with
    Add {
        /// The new member's name
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// Peer URLs of the new member, separated by commas
        #[arg(long, default_value = "", hide_default_value = true)]
        peer_urls: String,
        /// Adds the member as a learner, which has no vote until it is promoted
        #[arg(long)]
        learner: bool,
    },
    /// Prints the command with which a new machine joins the cluster; only Bramble supports this
    Invite {
        /// How long the command is valid; it works once
        #[arg(long, default_value = "1h", value_parser = humantime::parse_duration)]
        ttl: Duration,
    },
    /// Removes the member that --endpoints names from the cluster; its server then stops
    // `command_line` disables abbreviations of this command, since it removes the member without confirmation.
    Leave,
    /// Adds and removes members, one at a time, until the cluster has exactly these; safe to repeat
    ///
    /// A removal that would lose the quorum is refused. New members may start before or after this command, and each gets its
    /// vote once it has caught up.
    Set(MemberSet),
    /// Changes the peer URLs of a member
    Update {
        /// The member (name or hexadecimal ID)
        #[arg(value_name = "MEMBER")]
        words: Vec<OsString>,
        /// New peer URLs, separated by commas
        #[arg(long, default_value = "", hide_default_value = true)]
        peer_urls: String,
    },
    /// Removes a member
    Remove {
        /// The member (name or hexadecimal ID)
        #[arg(value_name = "MEMBER")]
        words: Vec<OsString>,
    },
    /// Promotes a learner to a voting member
    Promote {
        /// The member (name or hexadecimal ID)
        #[arg(value_name = "MEMBER")]
        words: Vec<OsString>,
    },
}

impl MemberArguments {
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), Failure> {
        match &self.command {
            MemberCommand::List { consistency } => list(ctl, consistency).await,
            MemberCommand::Add { words, peer_urls, learner } => add(ctl, words, peer_urls, *learner).await,
            MemberCommand::Invite { ttl } => invite(ctl, *ttl).await,
            MemberCommand::Leave => leave(ctl).await,
            MemberCommand::Set(set) => set.run(ctl.connection, ctl.printer.is_json()).await,
            MemberCommand::Update { words, peer_urls } => update(ctl, words, peer_urls).await,
            MemberCommand::Remove { words } => remove(ctl, words).await,
            MemberCommand::Promote { words } => promote(ctl, words).await,
        }
    }
}

async fn list(ctl: &Ctl<'_>, consistency: &str) -> Result<(), Failure> {
    let linearizable = !is_serializable(consistency)?;
    let session = ctl.session().await?;
    let request = session.request(MemberListRequest { linearizable });
    let response = session.with_deadline(session.cluster().member_list(request)).await?;
    ctl.print(&Answer::Members(response))
}

async fn add(ctl: &Ctl<'_>, words: &[OsString], peer_urls: &str, is_learner: bool) -> Result<(), Failure> {
    let name = match words {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => text(name),
        many => return Err(Failure::arguments(format!("too many arguments{}", meant(many)))),
    };
    let peer_ur_ls = urls(peer_urls)?;
    let session = ctl.session().await?;
    let request = session.request(MemberAddRequest { peer_ur_ls, is_learner });
    let response = session.with_deadline(session.cluster().member_add(request)).await?;
    ctl.print(&Answer::MemberAdd { response, name, peer_urls: peer_urls.into() })
}

/// Prints the command with which the other boards join a cluster that was just created.
///
/// # Errors
/// The local member gives no token.
pub(crate) async fn invite_first(connection: &Connection, boards: u8) -> CommandResult {
    let session = Session::open(connection, &connection.endpoints).await?;
    let mut request = session.request(InviteRequest::default());
    request.metadata_mut().insert(MACHINES_KEY, u32::from(boards).into());
    let InviteResponse { peer_urls, token, ttl_s } =
        session.with_deadline(session.invitations().invite(request)).await.map_err(Failure::from)?;

    let url = peer_urls.into_iter().next().unwrap_or_default();
    println!(
        "On each additional board (up to {boards}, within {} minutes, until this member restarts):\n\n  sudo {}\n",
        ttl_s / 60,
        shell::command("bramble join {} --token {} --service", &[&url, &token])
    );
    Ok(None)
}

async fn invite(ctl: &Ctl<'_>, ttl: Duration) -> Result<(), Failure> {
    let session = ctl.session().await?;
    let request = session.request(InviteRequest { ttl_s: ttl.as_secs().max(1) as i64 });
    let InviteResponse { peer_urls, token, ttl_s } =
        match session.with_deadline(session.invitations().invite(request)).await {
            Err(RequestError::Refused { code: Code::Unimplemented, .. }) => {
                let why = "it is etcd, or an earlier version of Bramble; use `member add`";
                let text = format!("{} does not support invitations: {why}", session.endpoint());
                return Err(Failure::with_code(Failure::ERROR, text));
            }
            answer => answer?,
        };

    if ctl.printer.is_json() {
        println!("{}", json!({ "peer_urls": peer_urls, "token": token, "ttl_s": ttl_s }));
        return Ok(());
    }

    let ttl = humantime::format_duration(Duration::from_secs(ttl_s as u64));
    println!("Run this on the new machine within {ttl}; the token can be used once:\n");

    // The new machine is most likely set up like this one. The flag is only for clusters from `bramble init`.
    let service_dir = ctl.context.installation().data_dir();
    let is_service = service_dir.is_some_and(layout::has_settings);
    let sudo = if is_service { "sudo " } else { "" };
    let flag = if is_service && token.starts_with("b1.tls.") { " --service" } else { "" };
    let join = |url| shell::command("bramble join {} --token {}", &[url, &token]);
    let lines = peer_urls.iter().map(|url| format!("  {sudo}{}{flag}\n", join(url)));
    println!("{}", lines.collect::<Vec<_>>().join("\nor, to reach this member at another address:\n\n"));
    let restarts = if flag.is_empty() { " Use the same command for later restarts." } else { "" };
    println!("The new member copies the data, then becomes a voter.{restarts}");
    if peer_urls.iter().all(|url| url.contains("//localhost")) {
        println!(
            "Other machines cannot reach localhost: restart this member with --initial-advertise-peer-urls first."
        );
    }
    Ok(())
}

async fn leave(ctl: &Ctl<'_>) -> Result<(), Failure> {
    if ctl.connection.endpoints.len() != 1 {
        return Err(Failure::arguments(
            "member leave needs exactly one endpoint: set --endpoints to the member that should leave",
        ));
    }
    let session = ctl.session().await?;
    let status =
        session.with_deadline(session.maintenance().status(session.request(StatusRequest {}))).await?;
    take_out(ctl, &session, status.header.map_or(0, |header| header.member_id)).await
}

/// Suggests `--peer-urls` if the user passed the URL as a positional argument after the name.
fn meant(words: &[OsString]) -> String {
    let urls = words.iter().map(text).filter(|word| word.to_lowercase().starts_with("http"));
    urls.map(|url| format!(", did you mean --peer-urls={url}")).collect()
}

async fn update(ctl: &Ctl<'_>, words: &[OsString], peer_urls: &str) -> Result<(), Failure> {
    let word = member(words)?;
    let peer_ur_ls = urls(peer_urls)?;
    let session = ctl.session().await?;
    let id = resolve(&session, &word, not_an_id).await?;
    let request = session.request(MemberUpdateRequest { id, peer_ur_ls });
    let response = session.with_deadline(session.cluster().member_update(request)).await?;
    ctl.print(&Answer::MemberUpdate { member: id, response })
}

async fn remove(ctl: &Ctl<'_>, words: &[OsString]) -> Result<(), Failure> {
    let word = member(words)?;
    let session = ctl.session().await?;
    take_out(ctl, &session, resolve(&session, &word, not_an_id).await?).await
}

/// Fails if this is the only member that makes backups. A member that does not answer is removed all the same, and the status
/// then reports that the backups have ended.
async fn refuse_end_of_backups(session: &Session, id: u64) -> Result<(), Failure> {
    if crate::cli::program_name::stands_in_for_etcd() {
        return Ok(());
    }
    let Ok(cluster) = crate::client::survey::facts_over(session).await else { return Ok(()) };

    let saves = |member: &bramble_health::MemberFacts| {
        let backups = member.report.as_ref()?.resources.backups.as_ref()?;
        Some(backups.url.is_some() || backups.folder.is_some())
    };
    let others_make_none =
        cluster.members.iter().filter(|other| other.id != id).all(|other| saves(other) == Some(false));
    match cluster
        .member(id)
        .filter(|member| saves(member) == Some(true) && others_make_none && cluster.members.len() > 1)
    {
        Some(member) => Err(Failure::new(format!(
            "{0} was not removed, because no other member makes backups. To give its settings to the cluster, run `sudo \
             bramblectl backup setup` on {0}, or with another URL on any board. If you want no backups, run `sudo bramblectl \
             backup off` on {0}",
            member.name
        ))),
        None => Ok(()),
    }
}

async fn take_out(ctl: &Ctl<'_>, session: &Session, id: u64) -> Result<(), Failure> {
    refuse_end_of_backups(session, id).await?;

    let request = session.request(MemberRemoveRequest { id });
    let with_metadata = async { session.cluster().member_remove(request).await.map(tonic::Response::new) };
    let (metadata, response, _) = session.with_deadline(with_metadata).await?.into_parts();
    let note_on_clients = note_on_clients(&response.members);
    ctl.print(&Answer::MemberRemove { member: id, response })?;

    // Other clusters get only the output of etcdctl, which their scripts expect.
    if metadata.contains_key(bramble_proto::OWN_CA_KEY) {
        eprintln!("{note_on_clients}\n\n{NOTE_ON_CARD}");
    }
    Ok(())
}

/// An API server keeps the endpoints that it was started with, and fails when the last of them has gone.
fn note_on_clients(remaining: &[Member]) -> String {
    let urls = remaining.iter().flat_map(|member| &member.client_ur_ls).map(String::as_str);
    let mut endpoints: Vec<_> = urls.filter(|url| url.starts_with("https://")).collect();
    endpoints.sort_unstable();

    format!(
        "A client that knows only removed members can no longer reach the cluster. Give each client these endpoints:\n  {}\n\
         On a board with k3s, `sudo bramblectl connect k3s` does that, and with MicroK8s, `sudo bramblectl connect microk8s`.",
        endpoints.join(",")
    )
}

async fn promote(ctl: &Ctl<'_>, words: &[OsString]) -> Result<(), Failure> {
    let word = member(words)?;
    let session = ctl.session().await?;
    let id = resolve(&session, &word, not_an_id).await?;
    let request = session.request(MemberPromoteRequest { id });
    let response = session.with_deadline(session.cluster().member_promote(request)).await?;
    ctl.print(&Answer::MemberPromote { member: id, response })
}

fn member(words: &[OsString]) -> Result<String, Failure> {
    let [word] = words else { return Err(Failure::arguments("member ID is not provided")) };
    Ok(text(word))
}

fn not_an_id(why: String) -> String {
    format!("bad member ID arg ({why}), expecting ID in Hex")
}

fn urls(given: &str) -> Result<Vec<String>, Failure> {
    if given.is_empty() {
        return Err(Failure::arguments("member peer urls not provided"));
    }
    given.split(',').map(|url| peer_url(url.trim()).map(|()| url.to_owned())).collect()
}
