//! Handles peer requests while this member is starting. Few requests can be served at this stage, but a request may
//! reveal that this machine already belongs to a cluster, in which case the machine must not bootstrap a new one.
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bramble_setup::host::waiting::WaitReports;
use bramble_setup::startup::PeerDetails;
use bramble_setup::startup::evidence::roll_call;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::foreign_calls::{REFUSALS_LAST, REFUSALS_PAUSE_MAX};
use crate::peer::greeting::decline;
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use crate::peer::{
    Answer, Authenticated, Greeting, Inbox, PeerRequest, PeerResponse, Question, StrangerRequest,
};

/// After this many refused TLS handshakes, this machine checks whether members of a cluster are trying to reach it.
const REFUSED_HANDSHAKES_MIN: u32 = 2;

const STILL_STARTING: &str = "the member is still starting";

/// What this machine has learned from peer requests during startup.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartupEvidence {
    /// Whether a peer sent a request to an existing member instance at this address without sending its membership.
    pub(crate) is_known: bool,
    /// Number of connections that failed because one side did not trust the other's certificate.
    refused_handshakes: u32,
    /// The view of the cluster received from one of its members.
    pub(crate) identity: Option<Authenticated<pb::Identity>>,
    /// Whether another founding member has reported that it holds restored data.
    pub(crate) has_data: bool,
}

impl StartupEvidence {
    fn is_from_member(&self) -> bool {
        self.is_known || self.identity.is_some()
    }

    /// Returns instructions for the operator on how to rejoin a cluster whose members cannot send their membership.
    fn advice(&self) -> &'static str {
        if self.is_known {
            "members of a cluster are trying to reach this machine, which has no data; waiting instead of starting \
             a new cluster. List them in --initial-cluster, and set --initial-cluster-state=existing"
        } else {
            "this member waits for an invitation: members of a cluster are trying to reach this machine, which lost \
             the cluster's certificates and its data. Run `bramblectl member invite` on one of them. Start this \
             machine once with the printed `join ADDRESS --token TOKEN` before its current flags. A program passes \
             the result of `Handle::invite` to `Builder::join`. If there is no such cluster, the log names the \
             addresses whose handshakes are refused: stop them, and restart this member"
        }
    }
}

/// Handles peer requests until the member is running. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct StartupInbox(Arc<StartupState>);

#[derive(Default)]
struct StartupState {
    /// The member's inbox, set once the member is running.
    member: OnceLock<Inbox>,
    /// What this machine says about itself; `None` until it has inspected its data directory.
    own: Mutex<Option<Presentation>>,
    /// The position in etcd's log at which the data was imported, and this member's vote.
    etcd_log: watch::Sender<Option<pb::EtcdLog>>,
    heard: watch::Sender<StartupEvidence>,
    waits: WaitReports,
}

#[derive(Clone, Default)]
struct Presentation {
    identity: pb::Identity,
    details: PeerDetails,
}

impl StartupInbox {
    /// Returns an inbox that sends the reason for each wait to `waits`.
    pub(crate) fn reporting_to(waits: WaitReports) -> StartupInbox {
        StartupInbox(Arc::new(StartupState { waits, ..StartupState::default() }))
    }

    /// Returns the identity that this machine reports until it runs.
    pub(crate) fn identity(&self) -> pb::Identity {
        self.0.own.lock().clone().unwrap_or_default().identity
    }

    /// Reports this identity from now on.
    pub(crate) fn present(&self, identity: pb::Identity, details: PeerDetails) {
        *self.0.own.lock() = Some(Presentation { identity, details });
    }

    /// Forgets the cluster that a peer has reported, because it may have stopped since.
    pub(crate) fn forget_identity(&self) {
        self.0.heard.send_modify(|heard| heard.identity = None);
    }

    /// Tells clients, peers and the operator why the start waits. An empty text ends the wait.
    pub(crate) fn report_wait(&self, why: &str) {
        self.0.waits.reason.send_replace(why.to_owned());
    }

    /// Like [`StartupInbox::report_wait`], for a machine without data that waits for the other founders.
    pub(crate) fn report_wait_for_founders(&self, why: &str) {
        self.report_wait(why);
        self.0.waits.awaits_founders.send_replace(true);
    }

    /// Reports this log position to the other etcd members from now on. The vote in `log` must already be durable.
    pub(crate) fn set_etcd_log(&self, log: pb::EtcdLog) {
        self.0.etcd_log.send_replace(Some(log));
    }

    /// Passes all further requests to `member`.
    pub(crate) fn forward_to(&self, member: Inbox) {
        let _ = self.0.member.set(member);
    }

    /// Returns what this machine has learned from its peers so far.
    pub(crate) fn heard(&self) -> StartupEvidence {
        self.0.heard.borrow().clone()
    }

    /// Waits up to `within` for a peer to send its membership. If peers contact this machine during that time but send
    /// no membership, waits indefinitely until a membership arrives.
    pub(crate) async fn wait_for_cluster(&self, within: Duration) -> Option<Authenticated<pb::Identity>> {
        let mut heard = self.0.heard.subscribe();
        let is_contacted = |heard: &StartupEvidence| {
            heard.is_from_member() || heard.refused_handshakes >= REFUSED_HANDSHAKES_MIN
        };
        timeout(within, heard.wait_for(is_contacted)).await.ok()?.ok()?;
        if !self.is_sought().await {
            return None;
        }

        // A leader's heartbeats arrive before its identity request, so wait for that request before warning.
        if self.wait_for_identity(within).await.is_none() {
            let advice = self.heard().advice();
            tracing::warn!("waiting: {advice}");
            self.report_wait(advice);
        }
        heard.wait_for(|heard| heard.identity.is_some()).await.ok()?.identity.clone()
    }

    /// Returns whether members are trying to reach this machine. If it has lost the cluster's CA, it cannot verify them.
    /// But members keep trying, whereas a stranger's few attempts only delay the start.
    async fn is_sought(&self) -> bool {
        let mut heard = self.0.heard.subscribe();
        let until = Instant::now() + REFUSALS_LAST;

        while Instant::now() < until && !self.heard().is_from_member() {
            if timeout(REFUSALS_PAUSE_MAX, heard.changed()).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns why the start waits; empty if it does not.
    pub(crate) fn wait_reason(&self) -> String {
        self.0.waits.reason.borrow().clone()
    }

    /// Waits for a peer to send its membership, but never longer than `within`.
    pub(crate) async fn wait_for_identity(&self, within: Duration) -> Option<Authenticated<pb::Identity>> {
        let mut heard = self.0.heard.subscribe();
        let received = timeout(within, heard.wait_for(|heard| heard.identity.is_some())).await;
        received.ok()?.ok()?.identity.clone()
    }

    /// Returns the inbox to pass to `PeerNet::listen`.
    pub(crate) fn inbox(&self) -> Inbox {
        let for_requests = self.clone();
        let for_streams = self.clone();
        let for_strangers = self.clone();
        Inbox::of_member(
            move |question| match for_requests.0.member.get() {
                Some(member) => member.ask(question.split().1),
                None => std::future::ready(for_requests.answer(question)).boxed(),
            },
            move |questions| {
                let (proof, mut questions) = questions.split();
                if let Some(member) = for_streams.0.member.get() {
                    return member.talk(questions);
                }
                let startup = for_streams.clone();
                let answer = async move {
                    let first = questions.next().await.unwrap_or_default();
                    startup.answer(proof.of(first))
                };
                stream::once(answer).boxed()
            },
            move |request| match for_strangers.0.member.get() {
                Some(member) => (member.strangers)(request),
                None => std::future::ready(for_strangers.answer_stranger(&request)).boxed(),
            },
        )
    }

    /// The reason for a wait names directories and peers, so a stranger does not get it.
    fn answer_stranger(&self, request: &StrangerRequest) -> Answer {
        if let StrangerRequest::RefusedHandshake { .. } = request {
            self.0
                .heard
                .send_modify(|heard| heard.refused_handshakes = heard.refused_handshakes.saturating_add(1));
        }
        decline(Reason::NotNow, STILL_STARTING)
    }

    fn answer(&self, question: Authenticated<Question>) -> Answer {
        let (proof, question) = question.split();
        let addresses_an_instance = |greeting: &Greeting| greeting.from != 0 && greeting.to_instance != 0;
        if let (Some(PeerRequest::EtcdLog(_)), Some(own)) = (&question.ask, *self.0.etcd_log.borrow()) {
            return Answer { say: Some(PeerResponse::EtcdLog(own)) };
        }

        if let Some(PeerRequest::RollCall(_)) = question.ask {
            return self.answer_roll_call();
        }

        if let Some(PeerRequest::Identify(theirs)) = question.ask {
            let answer = self.identify();
            if theirs.at.is_some() {
                self.0.heard.send_modify(|heard| heard.identity = Some(proof.of(theirs)));
            } else if theirs.has_data {
                self.0.heard.send_modify(|heard| heard.has_data = true);
            }
            return answer;
        }

        if question.greeting.as_ref().is_some_and(addresses_an_instance) {
            self.0.heard.send_if_modified(|heard| !std::mem::replace(&mut heard.is_known, true));
        }
        self.decline()
    }

    fn answer_roll_call(&self) -> Answer {
        let Some(Presentation { identity, mut details }) = self.0.own.lock().clone() else {
            return self.decline();
        };
        details.waits_for = self.wait_reason();
        Answer { say: Some(roll_call::answer(identity, &details)) }
    }

    fn identify(&self) -> Answer {
        let Some(Presentation { mut identity, details }) = self.0.own.lock().clone() else {
            return self.decline();
        };
        if details.has_yielded {
            // Founders would count on the restored data.
            identity = pb::Identity { replaces: 0, restored: None, ..identity };
        }
        Answer { say: Some(PeerResponse::Identity(identity)) }
    }

    fn decline(&self) -> Answer {
        match self.wait_reason().as_str() {
            "" => decline(Reason::NotNow, STILL_STARTING),
            why => decline(Reason::NotNow, format!("the member waits: {why}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Returns whether a machine without data creates a cluster after handshakes with these pauses, in milliseconds.
    async fn founds_after(pauses_ms: Vec<u64>) -> bool {
        let startup = StartupInbox::default();
        let strangers = startup.inbox().strangers;
        let refusals = tokio::spawn(async move {
            for pause in pauses_ms {
                sleep(Duration::from_millis(pause)).await;
                strangers(StrangerRequest::RefusedHandshake { foreign_member: None }).await;
            }
        });

        let waited =
            timeout(Duration::from_secs(3600), startup.wait_for_cluster(Duration::from_secs(1))).await;
        refusals.abort();
        waited.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_handshakes_that_go_on_make_a_blank_machine_wait() {
        assert!(founds_after(Vec::new()).await);
        assert!(founds_after(vec![1; 1000]).await, "a burst");
        assert!(founds_after([0, 1, 10_000].repeat(100)).await, "a monitor");

        assert!(!founds_after(vec![400; 30]).await, "members, even if they fall silent later");
    }
}
