//! The gRPC service of the peer port, once for each kind of caller.
use std::sync::Arc;

use bramble_proto::peerpb::declined::Reason;
use bramble_proto::peerpb::peer_server::Peer;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use rustls::pki_types::CertificateDer;
use tonic::{Request, Response, Status, Streaming};

use super::incoming::IncomingConnection;
use crate::peer::greeting::decline;
use crate::peer::proto::change::Change as MemberChange;
use crate::peer::tls::PeerTls;
use crate::peer::{Answer, Inbox, JoinRequest, PeerRequest, Question, StrangerInbox, StrangerRequest};
use crate::tls::MissedRotation;

const NO_CERTIFICATE: &str = "the sender presented no certificate of this cluster";

type AnswerStream = BoxStream<'static, Result<Answer, Status>>;

/// Serves a member.
pub(super) struct MemberService {
    pub(super) inbox: Inbox,
    pub(super) tls: Option<PeerTls>,
    pub(super) certificate: Option<CertificateDer<'static>>,
    pub(super) connection: Arc<IncomingConnection>,
}

/// Serves a machine without a certificate. It has no way to the members' [`Inbox`].
pub(super) struct StrangerService {
    pub(super) inbox: StrangerInbox,
    pub(super) _connection: Arc<IncomingConnection>,
}

impl MemberService {
    /// A removed member has a certificate from the old CA, and must not get the new keys with it.
    fn would_leak_keys(&self, question: &Question) -> bool {
        let leads_to_keys = match &question.ask {
            Some(PeerRequest::ClientCertificates(request)) => request.wants_authority,
            // New settings could send the backups elsewhere.
            Some(PeerRequest::SharedSettings(_)) => true,
            Some(PeerRequest::Change(request)) => {
                matches!(request.change, Some(MemberChange::Add(_) | MemberChange::Readdress(_)))
            }
            _ => false,
        };
        let presented = self.tls.as_ref().zip(self.certificate.as_ref());
        leads_to_keys && presented.is_some_and(|(tls, certificate)| tls.has_old_authority(certificate))
    }
}

#[tonic::async_trait]
impl Peer for MemberService {
    async fn ask(&self, question: Request<Question>) -> Result<Response<Answer>, Status> {
        let question = question.into_inner();
        if self.would_leak_keys(&question) {
            return Ok(Response::new(decline(Reason::NotNow, MissedRotation.to_string())));
        }
        self.connection.set_member();
        Ok(Response::new(self.inbox.ask(question).await))
    }

    type TalkStream = AnswerStream;

    async fn talk(&self, questions: Request<Streaming<Question>>) -> Result<Response<AnswerStream>, Status> {
        self.connection.set_member();
        // A broken stream is treated as completed. The sender will open a new stream.
        let questions = questions.into_inner().take_while(|question| std::future::ready(question.is_ok()));
        let questions = questions.filter_map(|question| std::future::ready(question.ok()));
        Ok(Response::new(self.inbox.talk(questions.boxed()).map(Ok).boxed()))
    }
}

#[tonic::async_trait]
impl Peer for StrangerService {
    async fn ask(&self, question: Request<Question>) -> Result<Response<Answer>, Status> {
        let Question { greeting: Some(greeting), ask: Some(PeerRequest::Join(join)) } = question.into_inner()
        else {
            return Ok(Response::new(decline(Reason::Unknown, NO_CERTIFICATE)));
        };
        let request = StrangerRequest::Join(JoinRequest::new(&greeting, join));
        Ok(Response::new((self.inbox)(request).await))
    }

    type TalkStream = AnswerStream;

    async fn talk(&self, _: Request<Streaming<Question>>) -> Result<Response<AnswerStream>, Status> {
        Err(Status::permission_denied(NO_CERTIFICATE))
    }
}
