//! `cert issue` and `cert renew`: write the three files of a client. Its key never leaves this machine.
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::shell::quoted;
use bramble_proto::bramblepb::{IssueRequest, IssueResponse, IssueWithRoleRequest, IssuedCertificate};
use bramble_proto::etcdserverpb::{AuthStatusRequest, AuthUserListRequest};
use bramble_setup::credentials::{CertificateRole, Serial};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use serde_json::{Value, json};

use super::call::call;
use super::lifetime;
use super::list::{certificate_json, date, role};
use super::renewal::{OldCertificate, Stated};
use crate::cli::report::{Failure, Report};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::client::session::Session;
use crate::context::Context;
use crate::files::account::{self, Acting};
use crate::files::atomic_file::AtomicFile;

/// Arguments of `cert issue`.
#[derive(Debug, clap::Args)]
pub struct IssueArguments {
    /// The client's name; with authentication enabled, this is its user name
    pub(super) name: String,
    /// What the client may use. metrics: status page, health and metrics; data: also keys, as an API server needs;
    /// admin: everything
    #[arg(long, default_value = "admin")]
    pub(super) role: CertificateRole,
    /// The directory for the files
    #[arg(long, default_value = ".")]
    pub(super) dir: PathBuf,
    /// How long the certificate is valid, such as 90d; default: ten years
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(super) ttl: Option<Duration>,
}

/// Arguments of `cert renew`.
#[derive(Debug, clap::Args)]
pub struct RenewArguments {
    /// The directory, as an alternative to --dir; or the name that its certificate must have
    #[arg(value_name = "DIR|NAME")]
    target: Option<PathBuf>,
    /// The directory that `cert issue` wrote to [default: .]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Changes the role: metrics, data or admin. Required if the certificate cannot be verified, and another account
    /// can write it
    #[arg(long)]
    role: Option<CertificateRole>,
    /// How long the new certificate is valid, such as 90d; default: as long as the old one
    #[arg(long, value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,
}

struct ClientFiles {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

impl ClientFiles {
    fn in_folder(dir: &Path) -> ClientFiles {
        ClientFiles { ca: dir.join("ca.crt"), cert: dir.join("client.crt"), key: dir.join("client.key") }
    }

    fn act_for_links(&self) -> Result<Acting, Failure> {
        Ok(account::act_for_links(&[&self.ca, &self.cert, &self.key])?)
    }
}

pub(super) struct IssueReport {
    issued: IssuedCertificate,
    files: ClientFiles,
    endpoints: Vec<String>,
    /// The loopback URL of the member on this machine, which outlives every address change.
    local_endpoint: Option<String>,
    replaced: Option<Serial>,
    /// Whether authentication is enabled, and no user has the certificate's name.
    lacks_user: bool,
    /// The program and the flags with which the printed commands begin.
    ctl: String,
}

/// Issues a certificate for the API server on this machine, under the machine's name.
pub(crate) async fn issue_for_kubernetes(
    connection: &Connection,
    client: &str,
    dir: &Path,
    context: Context,
) -> Result<(), Failure> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let arguments = IssueArguments {
        name: format!("{client}@{host}").chars().take(64).collect(),
        role: CertificateRole::Data,
        dir: dir.to_owned(),
        ttl: None,
    };
    let report =
        arguments.run(&Session::open(connection, &connection.endpoints).await?, connection, context).await?;

    if report.lacks_user {
        eprint!("{}", report.user_advice());
    }
    Ok(())
}

impl IssueArguments {
    pub(super) async fn run(
        &self,
        session: &Session,
        connection: &Connection,
        context: Context,
    ) -> Result<IssueReport, Failure> {
        self.write(session, connection, None, context).await
    }

    async fn write(
        &self,
        session: &Session,
        connection: &Connection,
        replaced: Option<Serial>,
        context: Context,
    ) -> Result<IssueReport, Failure> {
        let ctl = bramblectl_with(connection, context);
        let _linker = ClientFiles::in_folder(&self.dir).act_for_links()?;
        let dir = fs::create_dir_all(&self.dir).and_then(|()| self.dir.canonicalize());
        let unwritable = |error| {
            format!("cannot write {}: {error}; choose another directory with --dir", self.dir.display())
        };
        let dir = dir.map_err(|error| Failure::new(unwritable(error)))?;

        let files = ClientFiles::in_folder(&dir);
        let existing = [&files.cert, &files.key].into_iter().find(|path| path.symlink_metadata().is_ok());
        if let (Some(path), None) = (existing, replaced) {
            return Err(Failure::new(format!(
                "{} already exists: use `{ctl} cert renew --dir {}`, or choose another directory with --dir",
                path.display(),
                quoted(&dir.to_string_lossy())
            )));
        }

        // The key comes first, so that no certificate is issued if the directory is not writable.
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let key = prepare(&files.key, &pair.serialize_pem(), 0o600)?;
        let answer = self.request(session, &pair).await?;
        let issued = answer.issued.unwrap_or_default();

        let install = || {
            if replaced.is_none()
                && fs::read(&files.ca).is_ok_and(|found| found != answer.authority.as_bytes())
            {
                return Err(Failure::new(format!(
                    "{} contains a different CA certificate: remove it, or choose another directory with --dir",
                    files.ca.display()
                )));
            }

            let prepared = [
                prepare(&files.ca, &answer.authority, 0o644)?,
                prepare(&files.cert, &lifetime::noted_in(&answer.certificate, self.ttl), 0o644)?,
                key,
            ];
            Ok(prepared.into_iter().try_for_each(AtomicFile::finish)?)
        };

        install().map_err(|failure: Failure| {
            failure.reworded(|text| {
                format!(
                    "{text}. The new certificate was issued, but is not in use: revoke it with `{ctl} cert revoke {}`",
                    issued.serial
                )
            })
        })?;

        let local_endpoint = Some(session.endpoint().to_owned())
            .filter(|url| url.starts_with("https://127.0.0.1:") && !answer.endpoints.contains(url));
        let lacks_user = lacks_user(session, &self.name).await;
        Ok(IssueReport {
            issued,
            files,
            endpoints: answer.endpoints,
            local_endpoint,
            replaced,
            lacks_user,
            ctl,
        })
    }

    async fn request(&self, session: &Session, pair: &KeyPair) -> Result<IssueResponse, Failure> {
        let ttl_s = self.ttl.map_or(0, |ttl| ttl.as_secs().max(1));
        let request =
            IssueRequest { name: self.name.clone(), public_key: pair.der_bytes().to_vec().into(), ttl_s };
        if self.role == CertificateRole::Admin {
            // Members of earlier versions support only this call, which has no role.
            return call(session, session.certificates().issue(session.request(request))).await;
        }

        let with_role = IssueWithRoleRequest { request: Some(request), role: self.role.name().to_owned() };
        let answer = call(session, session.trust().issue_with_role(session.request(with_role))).await?;
        for member in answer.unrestricted_at {
            eprintln!(
                "Warning: {member} does not enforce roles, so this certificate may do everything there. Upgrade that member."
            );
        }
        Ok(answer.response.unwrap_or_default())
    }
}

impl RenewArguments {
    pub(super) async fn run(
        mut self,
        session: &Session,
        connection: &Connection,
        context: Context,
    ) -> Result<IssueReport, Failure> {
        let dir =
            self.dir.or_else(|| self.target.take_if(|target| target.is_dir())).unwrap_or_else(|| ".".into());
        let files = ClientFiles::in_folder(&dir);
        let refused = |why: String| {
            Failure::new(format!(
                "cannot renew {}: {why}; check --dir, or use `bramblectl cert issue NAME`",
                files.cert.display()
            ))
        };

        let linker = files.act_for_links()?;
        let old = OldCertificate::read(&files.cert, &files.key).map_err(refused)?;
        if self.target.as_ref().is_some_and(|expected| expected != Path::new(&old.name)) {
            return Err(refused(format!("it has the name {:?}", old.name)));
        }
        let ttl = self.ttl.map_or_else(|| lifetime::of(&files.cert, &old.der), |ttl| Ok(Some(ttl)));
        drop(linker);

        let evidence = old.evidence(session, connection).await?;
        let stated = Stated { role: self.role, has_name: self.target.is_some() };
        let role = evidence.role(stated).map_err(|refusal| refusal.explain(&old, &dir))?;
        IssueArguments { name: old.name, role, dir, ttl: ttl? }
            .write(session, connection, Some(old.serial), context)
            .await
    }
}

/// Returns `false` if the member does not tell. The certificate has been issued by then, so that is no failure.
async fn lacks_user(session: &Session, name: &str) -> bool {
    let status = call(session, session.auth().auth_status(session.request(AuthStatusRequest {}))).await;
    if !status.is_ok_and(|status| status.enabled) {
        return false;
    }

    let listed = call(session, session.auth().user_list(session.request(AuthUserListRequest {}))).await;
    listed.is_ok_and(|listed| !listed.users.iter().any(|user| user == name))
}

/// Writes a file under a temporary name. It gets the owner and mode of the file that it will replace, or else `mode`.
fn prepare(path: &Path, text: &str, mode: u32) -> Result<AtomicFile, Failure> {
    let mut file = AtomicFile::create(&path.canonicalize().unwrap_or_else(|_| path.to_owned()))?;
    file.keep_owner_and_mode(mode)?;
    file.write_all(text.as_bytes()).map_err(|error| file.failed(error))?;
    file.sync()?;
    Ok(file)
}

impl IssueReport {
    fn user_advice(&self) -> String {
        let ctl = &self.ctl;
        let user = quoted(&self.issued.name);
        format!(
            "Authentication is enabled, so the client first needs a user. The role root permits all that the \
             certificate does:\n  {ctl} user add {user} --no-password\n  {ctl} user grant-role {user} root\n"
        )
    }

    fn usage(&self) -> String {
        let [ca, cert, key] =
            [&self.files.ca, &self.files.cert, &self.files.key].map(|path| quoted(&path.to_string_lossy()));
        let endpoints = self.endpoints.join(",");
        let tools = format!("--endpoints={} --cacert={ca} --cert={cert} --key={key}", quoted(&endpoints));
        if role(&self.issued) == CertificateRole::Metrics {
            return format!(
                "Prometheus:
  scheme: https
  tls_config: {{ca_file: {ca}, cert_file: {cert}, key_file: {key}}}
bramblectl status and bramblectl page:
  {tools}

For a client on another machine, copy the three files there."
            );
        }

        let servers =
            self.local_endpoint.as_ref().map_or(endpoints.clone(), |local| format!("{local},{endpoints}"));
        let servers = quoted(&servers);
        let omit =
            self.local_endpoint.as_ref().map(|local| format!(", and omit {local}")).unwrap_or_default();
        format!(
            "kube-apiserver:
  --etcd-servers={servers}
  --etcd-cafile={ca}
  --etcd-certfile={cert}
  --etcd-keyfile={key}
k3s server:
  --datastore-endpoint={servers} --datastore-cafile={ca} --datastore-certfile={cert} --datastore-keyfile={key}
etcdctl and bramblectl:
  {tools}

For a client on another machine, copy the three files there{omit}."
        )
    }
}

impl Report for IssueReport {
    fn text(&self) -> String {
        let IssuedCertificate { name, serial, expires_s, .. } = &self.issued;
        let mut text = format!(
            "Issued a certificate for {name}: serial {serial}, valid until {}. Its role is {}.\n\n{} Keep client.key secret.\n",
            date(*expires_s),
            role(&self.issued).name(),
            self.usage()
        );

        let ctl = &self.ctl;
        if self.lacks_user {
            text += &format!("\n{}", self.user_advice());
        }
        if let Some(old) = self.replaced {
            text += &format!(
                "Restart the client, so that it uses the new files. If the old certificate is still valid then, run\n`{ctl} cert revoke {:x}`.\n",
                old.number()
            );
        }
        text
    }

    fn json(&self) -> Value {
        json!({
            "certificate": certificate_json(&self.issued),
            "endpoints": self.endpoints,
            "local_endpoint": self.local_endpoint,
            "cacert": self.files.ca.to_string_lossy(),
            "cert": self.files.cert.to_string_lossy(),
            "key": self.files.key.to_string_lossy(),
        })
    }
}
