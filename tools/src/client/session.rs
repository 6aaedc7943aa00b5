//! An authenticated connection to one member.
use std::collections::VecDeque;
use std::future::Future;
use std::str::FromStr;
use std::time::Duration;

use bramble_proto::bramblepb::backup_client::BackupClient;
use bramble_proto::bramblepb::certificates_client::CertificatesClient;
use bramble_proto::bramblepb::diagnosis_client::DiagnosisClient;
use bramble_proto::bramblepb::invitations_client::InvitationsClient;
use bramble_proto::bramblepb::trust_client::TrustClient;
use bramble_proto::bramblepb::witness_client::WitnessClient;
use bramble_proto::etcdserverpb::auth_client::AuthClient;
use bramble_proto::etcdserverpb::cluster_client::ClusterClient;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::lease_client::LeaseClient;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use bramble_proto::etcdserverpb::watch_client::WatchClient;
use bramble_proto::etcdserverpb::{AuthenticateRequest, StatusRequest};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::failure::RequestError;
use super::login_failure::LoginFailure;
use crate::cli::report::Failure;
use crate::client::{Cause, ConnectError, Connection, Secret, answered};

/// The error for a request that requires a leader while the member has none.
const NO_LEADER: &str = "etcdserver: no leader";
/// A member that runs answers that without waiting for anything.
const NO_LEADER_WITHIN: Duration = Duration::from_secs(1);
/// A download, or one step of a long command, is aborted if the server sends nothing for this long.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How long to wait for an endpoint to respond before trying the next one in parallel.
const HEAD_START: Duration = Duration::from_secs(1);
/// The pause before an endpoint is tried again.
const PAUSE: Duration = Duration::from_millis(100);
/// The error that the server returns for a login while authentication is disabled.
const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";

/// A connection to a member, with the user's token and the timeout for requests.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    endpoint: String,
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
    timeout: Duration,
    /// 0 for no limit.
    max_request_bytes: usize,
    /// 0 for no limit.
    max_recv_bytes: usize,
}

impl Session {
    /// Connects to the first endpoint that can be reached, and logs in if a user is given.
    ///
    /// # Errors
    /// An endpoint, a certificate or the password is invalid, or no endpoint is reachable; the message gives the cause
    /// for each endpoint.
    pub(crate) async fn open(connection: &Connection, endpoints: &[String]) -> Result<Session, Failure> {
        let user = credentials(connection)?;
        let session = Session::reach(connection, endpoints, user.is_some()).await?;
        Ok(session.logged_in(user).await?)
    }

    /// Uses an existing connection, and logs in if a user is given.
    ///
    /// # Errors
    /// The password prompt fails, or the member rejects the login.
    pub(crate) async fn over(
        channel: Channel,
        endpoint: &str,
        connection: &Connection,
    ) -> Result<Session, Failure> {
        Ok(Session::try_over(channel, endpoint, connection).await?)
    }

    /// Like [`Session::over`], for a caller that tells the kinds of failures apart.
    pub(crate) async fn try_over(
        channel: Channel,
        endpoint: &str,
        connection: &Connection,
    ) -> Result<Session, LoginFailure> {
        let user = credentials(connection).map_err(LoginFailure::Credentials)?;
        let session =
            Session::new(channel, endpoint.to_owned(), connection).map_err(LoginFailure::Credentials)?;
        session.logged_in(user).await
    }

    /// Connects to the first endpoint that can be reached, and does not log in yet.
    pub(crate) async fn reach(
        connection: &Connection,
        endpoints: &[String],
        has_user: bool,
    ) -> Result<Session, Failure> {
        let (endpoint, channel) = reach(connection, endpoints, has_user).await?;
        Session::new(channel, endpoint, connection)
    }

    fn new(channel: Channel, endpoint: String, connection: &Connection) -> Result<Session, Failure> {
        let given = connection.auth_jwt_token.as_ref();
        let token = given.map(|Secret(token)| bramble_setup::pasted::trim(token).parse()).transpose();
        let token = token.map_err(|_| Failure::arguments("--auth-jwt-token is not ASCII"))?;
        Ok(Session {
            endpoint,
            channel,
            token,
            timeout: connection.command_timeout,
            max_request_bytes: connection.max_request_bytes,
            max_recv_bytes: connection.max_recv_bytes,
        })
    }

    async fn logged_in(mut self, user: Option<(String, String)>) -> Result<Session, LoginFailure> {
        match self.log_in(user).await {
            Ok(()) => Ok(self),
            Err(error) => Err(self.explain_failed_login(error).await),
        }
    }

    /// Logs in with a name and a password, if there are any.
    pub(super) async fn log_in(&mut self, user: Option<(String, String)>) -> Result<(), RequestError> {
        if let Some((name, password)) = user {
            self.token = self.authenticate(name, password).await?;
        }
        Ok(())
    }

    /// Returns a token for a user, or `None` if authentication is disabled.
    pub(crate) async fn authenticate(
        &self,
        name: String,
        password: String,
    ) -> Result<Option<MetadataValue<Ascii>>, RequestError> {
        let request = Request::new(AuthenticateRequest { name, password });
        match self.with_deadline(self.auth().authenticate(request)).await {
            Ok(answer) => {
                let broken = |_| {
                    RequestError::from(Status::internal(
                        "the server returned an auth token that is not valid ASCII",
                    ))
                };
                MetadataValue::from_str(&answer.token).map(Some).map_err(broken)
            }
            Err(error) if error.has_text(AUTH_IS_OFF) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the endpoint of the member.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Wraps a message in a request with the user's token.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Like [`Session::request`], but a member that knows that it has no leader says so at once.
    pub(crate) fn request_for_leader<T>(&self, message: T) -> Request<T> {
        let mut request = self.request(message);
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        request
    }

    /// Waits for a response, up to the command timeout.
    ///
    /// # Errors
    /// [`RequestError`].
    pub(crate) async fn with_deadline<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, RequestError> {
        match timeout(self.timeout, call).await {
            Err(_) => Err(RequestError::Deadline),
            Ok(answer) => Ok(answer?.into_inner()),
        }
    }

    pub(super) async fn explain_failed_login(&self, error: RequestError) -> LoginFailure {
        if !error.is_transient() || !self.reports_no_leader().await {
            return LoginFailure::Request(error);
        }

        match error {
            // The connection's own timeout would report that the member has stopped responding.
            RequestError::Refused { code: Code::Cancelled, .. } => {
                LoginFailure::NoQuorum(RequestError::Deadline)
            }
            other => LoginFailure::NoQuorum(other),
        }
    }

    pub(crate) async fn reports_no_leader(&self) -> bool {
        let request = self.request_for_leader(StatusRequest {});
        let answer = timeout(NO_LEADER_WITHIN, self.maintenance().status(request)).await;
        matches!(answer, Ok(Err(status)) if status.message() == NO_LEADER)
    }

    /// Waits for one step of a long transfer: a page, a batch of writes, or the next message of a stream.
    ///
    /// # Errors
    /// Returns the member's error, or a description of the connection failure.
    pub(crate) async fn step<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        answered(SILENCE_MAX.max(self.timeout), call).await
    }

    /// Returns the KV client. By default, it has no size limits.
    pub(crate) fn kv(&self) -> KvClient<Channel> {
        let limit = |bytes| if bytes == 0 { usize::MAX } else { bytes };
        KvClient::new(self.channel.clone())
            .max_encoding_message_size(limit(self.max_request_bytes))
            .max_decoding_message_size(limit(self.max_recv_bytes))
    }

    /// Returns the client for leases.
    pub(crate) fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns the client for watches.
    pub(crate) fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns the client for cluster membership.
    pub(crate) fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    /// Returns the client for maintenance.
    pub(crate) fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    /// Returns the client for backup images, with no limit on the message size.
    pub(crate) fn backup(&self) -> BackupClient<Channel> {
        BackupClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns the client for invitations to new members.
    pub(crate) fn invitations(&self) -> InvitationsClient<Channel> {
        InvitationsClient::new(self.channel.clone())
    }

    /// Returns the client for cluster diagnostics.
    pub(crate) fn diagnosis(&self) -> DiagnosisClient<Channel> {
        DiagnosisClient::new(self.channel.clone())
    }

    /// Returns the client for the service that manages client certificates.
    pub(crate) fn certificates(&self) -> CertificatesClient<Channel> {
        CertificatesClient::new(self.channel.clone())
    }

    pub(crate) fn trust(&self) -> TrustClient<Channel> {
        TrustClient::new(self.channel.clone())
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns the client that adds and removes the witness.
    pub(crate) fn witness(&self) -> WitnessClient<Channel> {
        WitnessClient::new(self.channel.clone())
    }

    /// Returns the client for users and roles.
    pub(crate) fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }
}

/// Returns the first endpoint that responds within the command timeout. Retries transient failures.
async fn reach(
    connection: &Connection,
    endpoints: &[String],
    has_user: bool,
) -> Result<(String, Channel), Failure> {
    // As in etcdctl, connecting with a user name has a shorter timeout and fails with a different exit code.
    let (code, retries_for) = if has_user {
        (Failure::CONNECTION, connection.dial_timeout)
    } else {
        (Failure::ERROR, connection.command_timeout)
    };
    let begun = Instant::now();
    let deadline = begun + connection.command_timeout.max(retries_for);
    let head_start = HEAD_START.min(connection.command_timeout / (endpoints.len() as u32 + 1));
    let mut causes: Vec<Option<Cause>> = endpoints.iter().map(|_| None).collect();
    let mut untried = VecDeque::from_iter(0..endpoints.len());
    let mut attempts = FuturesUnordered::new();

    let attempt = |at: usize, pause: Duration| async move {
        let dialer = connection.dialer(&endpoints[at])?;
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Ok::<_, ConnectError>((at, dialer.channel(deadline).await))
    };

    loop {
        attempts.extend(untried.pop_front().map(|at| attempt(at, Duration::ZERO)));
        let ended = tokio::select! {
            ended = attempts.next() => ended,
            () = sleep(head_start), if !untried.is_empty() => continue,
        };

        let (at, cause) = match ended {
            Some(Ok((at, Ok(channel)))) => return Ok((endpoints[at].clone(), channel)),
            Some(Ok((at, Err(cause)))) => (at, cause),
            Some(Err(error @ ConnectError::Connect { .. })) => return Err(Failure::with_code(code, error)),
            Some(Err(error)) => return Err(Failure::arguments(error)),
            None => return Err(Failure::with_code(code, unreached(endpoints, causes))),
        };

        if cause.is_transient() && begun.elapsed() + PAUSE < retries_for {
            attempts.push(attempt(at, PAUSE));
        }

        // The last attempt may have timed out before it could reveal the real cause.
        if causes[at].is_none() || !cause.is_timeout() {
            causes[at] = Some(cause);
        }
    }
}

/// Joins the connection errors into one line. After a timeout, the line begins with etcdctl's message, because scripts
/// match on it.
fn unreached(endpoints: &[String], causes: Vec<Option<Cause>>) -> String {
    let has_waited = causes.iter().flatten().any(Cause::is_transient);
    let lines = endpoints.iter().zip(causes).filter_map(|(endpoint, cause)| {
        Some(ConnectError::Connect { endpoint: endpoint.clone(), reason: cause?.to_string() }.to_string())
    });
    let text = lines.collect::<Vec<_>>().join("; ");
    if has_waited { format!("{}: {text}", RequestError::Deadline) } else { text }
}

/// Prompts for the password if it was not given, so that the sessions of a command do not each prompt for it.
pub(crate) fn with_password(connection: &Connection) -> Result<Connection, Failure> {
    let user = credentials(connection)?.map(|(name, password)| (Secret(name), Secret(password)));
    let (user, password) = user.unzip();
    Ok(Connection { user, password, ..connection.clone() })
}

/// Returns the user's name and password, if both are set; prompts for a password that is not given.
pub(crate) fn credentials(connection: &Connection) -> Result<Option<(String, String)>, Failure> {
    let Some(Secret(user)) = connection.user.as_ref().filter(|user| !user.0.is_empty()) else {
        return Ok(None);
    };
    let given = connection.password.as_ref().filter(|password| !password.0.is_empty());
    let (name, password) = match (given, user.split_once(':')) {
        (Some(Secret(password)), _) => (user.clone(), password.clone()),
        (None, Some((name, password))) => (name.into(), password.into()),
        (None, None) => {
            let refused =
                |error| Failure::with_code(Failure::ERROR, format!("cannot ask for the password: {error}"));
            let alternative = "set ETCDCTL_PASSWORD, or add --password";
            (user.clone(), crate::cli::password::prompt("Password: ", alternative).map_err(refused)?)
        }
    };
    // As with etcdctl, an empty name or password means no login.
    Ok((!name.is_empty() && !password.is_empty()).then_some((name, password)))
}
