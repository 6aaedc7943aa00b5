//! Asks the members that a backup lists, and says what a restore onto a new card will lead to. The member decides for
//! itself when it starts.
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use bramble_health::text::list;
use bramble_machine::addresses;
use bramble_proto::etcdserverpb::{MemberListRequest, StatusRequest};
use bramble_setup::layout;
use bramble_store::members::{Roster, RosterMember};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;

use crate::client::Connection;
use crate::client::session::Session;

/// Covers an election, for a cluster that has just lost its leader's card.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
enum MemberAnswer {
    /// It has a quorum, and these members.
    Serves(Vec<RosterMember>),
    Leaderless {
        revision: i64,
    },
    /// Something runs there that this command cannot ask.
    Unverified,
    /// It is off, or waits.
    Silent,
}

/// What has become of a backup's cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(super) enum ClusterFate {
    /// It serves, and misses this machine.
    Awaits { serving: Vec<String> },
    /// It serves, and misses no member on this machine.
    ServesElsewhere { serving: Vec<String>, missing: Vec<String> },
    /// It has no quorum, and this member has newer data than the backup.
    Survives { member: String, revision: i64 },
    /// These members answer, but the backup has no credentials to ask them with.
    Unverified { answering: Vec<String> },
    /// No member has newer data, unless it is one of these.
    Lost { silent: Vec<String> },
}

/// Asks all members at once. If the cluster serves, brings the roster up to date.
pub(super) async fn ask(roster: &mut Roster, backup_revision: i64, connection: &Connection) -> ClusterFate {
    if matches!(&roster.members[..], [only] if is_on_this_machine(only)) {
        return ClusterFate::Lost { silent: Vec::new() };
    }

    let mut answers = join_all(roster.members.iter().map(|member| ask_member(member, connection))).await;
    for answer in &answers {
        if let MemberAnswer::Serves(present) = answer {
            let mut current = Roster::default();
            current.add(present.clone());
            for member in &mut roster.members {
                member.is_absent = current.member_at(&member.peer_urls).is_none();
            }
            roster.add(current.members);
        }
    }
    let newcomers = roster.members[answers.len()..].iter();
    answers.extend(join_all(newcomers.map(|member| ask_member(member, connection))).await);

    let found = roster.members.iter().zip(answers).map(|(member, answer)| Sighting {
        name: describe(member),
        is_here: is_on_this_machine(member),
        is_absent: member.is_absent,
        answer,
    });
    ClusterFate::of(&found.collect::<Vec<_>>(), backup_revision)
}

async fn ask_member(member: &RosterMember, connection: &Connection) -> MemberAnswer {
    for url in &member.client_urls {
        let Some((_, address)) = url.split_once("://") else { continue };
        // In a member's URLs, loopback means that member's machine.
        if is_loopback(url) && !is_on_this_machine(member) {
            continue;
        }
        if let Ok(Ok(_)) = timeout(connection.dial_timeout, TcpStream::connect(address)).await {
            return ask_at(url, connection).await;
        }
    }
    MemberAnswer::Silent
}

async fn ask_at(url: &str, connection: &Connection) -> MemberAnswer {
    let Ok(session) = Session::open(connection, &[url.to_owned()]).await else {
        return MemberAnswer::Unverified;
    };
    let revision = match session.step(session.maintenance().status(session.request(StatusRequest {}))).await {
        Ok(status) => status.into_inner().header.unwrap_or_default().revision,
        Err(status) if status.code() == Code::Unavailable => return MemberAnswer::Silent,
        Err(_) => return MemberAnswer::Unverified,
    };

    // A member remembers its leader for a while, so only a linearizable read proves a quorum.
    let request = session.request(MemberListRequest { linearizable: true });
    let Ok(Ok(listed)) = timeout(QUORUM_TIMEOUT, session.cluster().member_list(request)).await else {
        return MemberAnswer::Leaderless { revision };
    };
    let members = listed.into_inner().members.into_iter();
    MemberAnswer::Serves(
        members.map(|it| RosterMember::new(&it.name, &it.peer_ur_ls, &it.client_ur_ls)).collect(),
    )
}

fn is_on_this_machine(member: &RosterMember) -> bool {
    member.peer_urls.iter().all(|url| is_loopback(url))
        || member.peer_urls.iter().any(|url| addresses::is_own_url(url))
}

fn is_loopback(url: &str) -> bool {
    url.starts_with("unix") || addresses::of_url(url).is_some_and(|all| all.iter().all(IpAddr::is_loopback))
}

fn describe(member: &RosterMember) -> String {
    let urls = member.peer_urls.join(",");
    if member.name.is_empty() { urls } else { format!("{} ({urls})", member.name) }
}

struct Sighting {
    name: String,
    is_here: bool,
    is_absent: bool,
    answer: MemberAnswer,
}

impl ClusterFate {
    fn of(found: &[Sighting], backup_revision: i64) -> ClusterFate {
        let names = |is_wanted: fn(&Sighting) -> bool| -> Vec<String> {
            found.iter().filter(|seen| is_wanted(seen)).map(|seen| seen.name.clone()).collect()
        };

        let serving = names(|seen| matches!(seen.answer, MemberAnswer::Serves(_)));
        if !serving.is_empty() {
            return if found.iter().any(|seen| seen.is_here && seen.answer == MemberAnswer::Silent) {
                ClusterFate::Awaits { serving }
            } else {
                ClusterFate::ServesElsewhere {
                    serving,
                    missing: names(|seen| seen.answer == MemberAnswer::Silent),
                }
            };
        }

        let survivors = found.iter().filter_map(|seen| match seen.answer {
            MemberAnswer::Leaderless { revision } if revision > backup_revision => {
                Some((revision, &seen.name))
            }
            _ => None,
        });
        if let Some((revision, member)) = survivors.max() {
            return ClusterFate::Survives { member: member.clone(), revision };
        }

        let answering = names(|seen| seen.answer == MemberAnswer::Unverified && !seen.is_here);
        if !answering.is_empty() {
            return ClusterFate::Unverified { answering };
        }
        ClusterFate::Lost {
            silent: names(|seen| seen.answer == MemberAnswer::Silent && !seen.is_here && !seen.is_absent),
        }
    }

    /// Returns what the operator should confirm before the restore goes on.
    pub(super) fn warning(&self, backup_revision: i64, data_dir: &Path) -> Option<String> {
        let sudo = layout::sudo(data_dir);
        match self {
            ClusterFate::Survives { member, revision } => Some(format!(
                "Warning: {member} has newer data than this backup: revision {revision} instead of {backup_revision}. Its \
                 cluster has no quorum, so this restore would replace that data. To keep it, stop Bramble there, run `{} \
                 --single`, and start it again. Then repeat this command, and this board joins it.",
                layout::command("recover", data_dir)
            )),
            ClusterFate::Lost { silent } if !silent.is_empty() => Some(format!(
                "Warning: no answer from {}. If such a board still has its data, that is newer than this backup: start \
                 it first, and check `{sudo}bramblectl status` there. Otherwise go on, and run this same command on each \
                 new card.",
                list(silent)
            )),
            _ => None,
        }
    }

    /// Says what the start will do, unless it simply serves the backup.
    pub(super) fn outlook(&self, data_dir: &Path) -> Option<String> {
        let sudo = layout::sudo(data_dir);
        match self {
            ClusterFate::Awaits { serving } => Some(format!(
                "The cluster still serves at {}. When this board starts, it rejoins as the same member and copies the \
                 current data. If somebody else may have the old card, run `{sudo}bramblectl cert rotate-ca` afterwards.",
                list(serving)
            )),
            ClusterFate::ServesElsewhere { serving, missing } => {
                let drill = format!(
                    "The cluster still serves at {}, and misses no member at this machine's address. So this is a drill: \
                     the restored store stays separate.",
                    list(serving)
                );
                Some(if missing.is_empty() {
                    drill
                } else {
                    format!(
                        "{drill} To take the place of {} instead, give this machine that address and restore again. Or \
                         run `{sudo}bramblectl member remove ID` and `{sudo}bramblectl member invite` on a member.",
                        list(missing)
                    )
                })
            }
            ClusterFate::Unverified { answering } => Some(format!(
                "Something still runs at {}, which this command has no credentials to ask. If it is the cluster, this \
                 board rejoins it when it starts, or waits for the `join` that `{sudo}bramblectl member invite` prints there.",
                list(answering)
            )),
            ClusterFate::Survives { .. } | ClusterFate::Lost { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MemberAnswer::{Leaderless, Silent, Unverified};
    use super::*;

    /// The member `here` is on this machine, and the backup has revision 10.
    fn fate(here: usize, answers: [MemberAnswer; 3]) -> ClusterFate {
        let sighting = |(at, answer)| Sighting {
            name: format!("pi{at}"),
            is_here: at == here,
            is_absent: false,
            answer,
        };
        ClusterFate::of(&answers.into_iter().enumerate().map(sighting).collect::<Vec<_>>(), 10)
    }

    #[test]
    fn the_best_answer_decides() {
        let serves = || MemberAnswer::Serves(Vec::new());
        let names = |all: &str| all.split_whitespace().map(str::to_owned).collect::<Vec<_>>();

        assert_eq!(fate(0, [Silent, serves(), serves()]), ClusterFate::Awaits { serving: names("pi1 pi2") });
        assert_eq!(
            fate(1, [Silent, serves(), serves()]),
            ClusterFate::ServesElsewhere { serving: names("pi1 pi2"), missing: names("pi0") }
        );
        assert_eq!(
            fate(0, [Silent, Leaderless { revision: 12 }, Leaderless { revision: 11 }]),
            ClusterFate::Survives { member: "pi1".to_owned(), revision: 12 }
        );
        assert_eq!(
            fate(0, [Silent, Leaderless { revision: 10 }, Silent]),
            ClusterFate::Lost { silent: names("pi2") }
        );
        assert_eq!(
            fate(0, [Silent, Unverified, Silent]),
            ClusterFate::Unverified { answering: names("pi1") }
        );
    }
}
