//! `bramblectl cert`: manages the client certificates of a cluster created with `bramble init`.
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bramble_proto::bramblepb::{
    IssueRequest, IssuedCertificate, ListRequest, RevokeRequest, UnconfirmedMember,
};
use rcgen::{KeyPair, PublicKeyData};
use serde_json::{Value, json};
use tonic::{Code, Response, Status};

use super::etcd::{CallFailure, RequestError};
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;
use crate::client::session::Session;

/// The commands for client certificates.
#[derive(Debug, clap::Subcommand)]
pub enum CertVerb {
    /// Writes ca.crt, client.crt and client.key, and prints the flags for the API server and k3s
    Issue {
        /// The client's name; with authentication enabled, this is its user name
        name: String,
        /// The directory for the files
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        /// How long the certificate is valid, such as 90d; default: ten years
        #[arg(long, value_parser = humantime::parse_duration)]
        ttl: Option<Duration>,
    },
    /// Lists the certificates that the cluster has issued
    List,
    /// Revokes a certificate and closes its connections; exit code 1 if a member has not confirmed the revocation
    Revoke {
        /// A serial number from `cert list`, or a name to revoke all certificates with that name
        serial_or_name: String,
    },
}

impl CertVerb {
    /// Runs the command.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub async fn run(self, connection: &Connection) -> CommandResult {
        let session = Session::open(connection, &connection.endpoints).await?;
        let mut service = session.certificates();
        match self {
            CertVerb::Issue { name, dir, ttl } => done(issue(&session, name, &dir, ttl).await?),
            CertVerb::List => {
                let answer = call(&session, service.list(session.request(ListRequest {}))).await?;
                let (certificates, unconfirmed) = (answer.certificates, answer.unconfirmed);
                done(CertificateList { certificates, unconfirmed, is_revocation: false })
            }
            CertVerb::Revoke { serial_or_name } => {
                let answer =
                    call(&session, service.revoke(session.request(RevokeRequest { serial_or_name }))).await?;
                done(CertificateList {
                    certificates: answer.revoked,
                    unconfirmed: answer.unconfirmed,
                    is_revocation: true,
                })
            }
        }
    }
}

/// Waits for a response. The certificate service's error messages are complete sentences, so they are shown without the
/// gRPC status code.
async fn call<T>(
    session: &Session,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    let answer =
        session.with_deadline(async { Ok(Response::new(call.await)) }).await.map_err(CallFailure::from)?;
    answer.map(Response::into_inner).map_err(|status| match status.code() {
        Code::Unimplemented => Failure::new(format!(
            "{} does not issue client certificates: it is etcd, or an earlier version of Bramble",
            session.endpoint()
        )),
        _ if std::error::Error::source(&status).is_some() => {
            CallFailure::from(RequestError::from(status)).into()
        }
        _ => Failure::new(status.message()),
    })
}

/// The files of a new certificate.
struct ClientFiles {
    issued: IssuedCertificate,
    endpoints: Vec<String>,
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

/// Generates the private key locally, and requests a certificate for the public key from the cluster.
async fn issue(
    session: &Session,
    name: String,
    dir: &Path,
    ttl: Option<Duration>,
) -> Result<ClientFiles, Failure> {
    let unwritable = |path: &Path, error: io::Error| {
        format!("cannot write {}: {error}; choose another directory with --dir", path.display())
    };
    let dir = fs::create_dir_all(dir)
        .and_then(|()| dir.canonicalize())
        .map_err(|error| Failure::new(unwritable(dir, error)))?;
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|name| dir.join(name));
    if let Some(path) = [&cert, &key].into_iter().find(|path| path.symlink_metadata().is_ok()) {
        return Err(Failure::new(format!(
            "{} already exists: remove it, or choose another directory with --dir",
            path.display()
        )));
    }
    let pair = KeyPair::generate()?;
    // Write the key first, so that no certificate is issued if the directory is not writable.
    create(&key, &pair.serialize_pem(), 0o600).map_err(|error| Failure::new(unwritable(&key, error)))?;
    let signed = async {
        let ttl_s = ttl.map_or(0, |ttl| ttl.as_secs().max(1));
        let request = IssueRequest { name, public_key: pair.der_bytes().to_vec().into(), ttl_s };
        let answer = call(session, session.certificates().issue(session.request(request))).await?;
        let issued = answer.issued.unwrap_or_default();
        let unused = |why: String| {
            Failure::new(format!(
                "{why}. The new certificate is unused: remove it with `bramblectl cert revoke {}`",
                issued.serial
            ))
        };
        match fs::read(&ca) {
            Ok(found) if found == answer.authority.as_bytes() => {}
            Ok(_) => {
                return Err(unused(format!(
                    "{} contains a different CA certificate: remove it, or choose another directory with --dir",
                    ca.display()
                )));
            }
            Err(_) => {
                create(&ca, &answer.authority, 0o644).map_err(|error| unused(unwritable(&ca, error)))?
            }
        }
        create(&cert, &answer.certificate, 0o644).map_err(|error| unused(unwritable(&cert, error)))?;
        Ok((issued, answer.endpoints))
    };
    let (issued, endpoints) = signed.await.inspect_err(|_| drop(fs::remove_file(&key)))?;
    Ok(ClientFiles { issued, endpoints, ca, cert, key })
}

/// Durably writes a new file, which must not exist yet. Leaves no partial file on failure.
fn create(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(path)))
}

impl Report for ClientFiles {
    fn text(&self) -> String {
        let quoted = |path: &PathBuf| {
            let text = path.to_string_lossy();
            shlex::try_quote(&text).map_or_else(|_| text.to_string(), |quoted| quoted.into_owned())
        };
        let [ca, cert, key] = [&self.ca, &self.cert, &self.key].map(quoted);
        let (IssuedCertificate { name, serial, .. }, endpoints) = (&self.issued, self.endpoints.join(","));
        format!(
            "Issued a certificate for {name}: serial {serial}, valid until {}.

kube-apiserver:
  --etcd-servers={endpoints} --etcd-cafile={ca} --etcd-certfile={cert} --etcd-keyfile={key}

k3s server:
  --datastore-endpoint={endpoints} --datastore-cafile={ca} --datastore-certfile={cert} --datastore-keyfile={key}

etcdctl and bramblectl:
  --endpoints={endpoints} --cacert={ca} --cert={cert} --key={key}

For a client on another machine, copy the three files there. Keep client.key secret.
",
            date(self.issued.expires_s)
        )
    }

    fn json(&self) -> Value {
        let ClientFiles { issued, endpoints, ca, cert, key } = self;
        let [ca, cert, key] = [ca, cert, key].map(|path| path.to_string_lossy());
        json!({ "certificate": certificate_json(issued), "endpoints": endpoints, "cacert": ca, "cert": cert, "key": key })
    }
}

/// The response to `list` or `revoke`.
struct CertificateList {
    certificates: Vec<IssuedCertificate>,
    unconfirmed: Vec<UnconfirmedMember>,
    is_revocation: bool,
}

impl Report for CertificateList {
    fn text(&self) -> String {
        let mut sorted: Vec<_> = self.certificates.iter().collect();
        sorted.sort_by_key(|one| (&one.name, one.expires_s));
        let mut lines = vec![format!("{:16}  {:10}  {:7}  NAME", "SERIAL", "EXPIRES", "STATE")];
        let row = |one: &&IssuedCertificate| {
            format!("{:16}  {}  {:7}  {}", one.serial, date(one.expires_s), state(one), one.name)
        };
        lines.extend(sorted.iter().map(row));
        if !self.unconfirmed.is_empty() {
            let consequence = if self.is_revocation {
                "\nThese members have not confirmed the revocation, and may still accept the client. They apply it \
                 as soon as they reach another member; run this command again to check."
            } else {
                "\nThe list may be incomplete, because these members did not respond:"
            };
            lines.push(consequence.to_owned());
            lines.extend(
                self.unconfirmed.iter().map(|member| format!("  {}: {}", member.name, member.reason)),
            );
        }
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let member = |member: &UnconfirmedMember| json!({ "name": member.name, "reason": member.reason });
        json!({
            "certificates": self.certificates.iter().map(certificate_json).collect::<Vec<_>>(),
            "unconfirmed": self.unconfirmed.iter().map(member).collect::<Vec<_>>(),
        })
    }

    fn code(&self) -> u8 {
        u8::from(self.is_revocation && !self.unconfirmed.is_empty())
    }
}

fn certificate_json(one: &IssuedCertificate) -> Value {
    json!({ "serial": one.serial, "name": one.name, "expires_s": one.expires_s, "state": state(one) })
}

fn state(certificate: &IssuedCertificate) -> &'static str {
    if certificate.revoked {
        "revoked"
    } else if SystemTime::UNIX_EPOCH.elapsed().is_ok_and(|now| now.as_secs() > certificate.expires_s) {
        "expired"
    } else {
        "valid"
    }
}

/// Formats a Unix time as a UTC date.
fn date(unix_s: u64) -> String {
    let time =
        humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(unix_s)).to_string();
    time.chars().take(10).collect()
}
