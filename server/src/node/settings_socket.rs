//! Answers `bramblectl` on this machine: see [`bramble_setup::shared::socket`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bramble_setup::backups::backup_call::{WorkerFailure, WorkerReply};
use bramble_setup::service::variable_of;
use bramble_setup::shared::socket::{self, LINE_BYTES_MAX, MemberSettings, SettingsRequest};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::backups::{self, BackupError, BramblectlError};
use crate::client::Services;
use crate::cluster::Cluster;
use crate::cluster::membership::{settings_change, settings_exchange};
use crate::config::{ListenAddr, ListenUrl};

const DEFAULT_PORT: u16 = 2379;
/// Further callers wait.
const CALLERS_MAX: usize = 16;
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Answers until the member stops.
pub(super) async fn serve(services: Arc<Services>) {
    let listener = bind(&services).await;
    let mut calls = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = calls.next() => {}
            accepted = listener.accept(), if calls.len() < CALLERS_MAX => match accepted {
                Ok((stream, _)) if is_of_operator(&stream) => calls.push(answer(stream, &services.cluster)),
                Ok(_) => {}
                Err(_) => sleep(RETRY_PAUSE).await,
            },
        }
    }
}

async fn bind(services: &Services) -> UnixListener {
    let dir = services.environment.dir.resolve(&services.config.data_dir);
    let mut has_warned = false;
    loop {
        match dir.metadata().and_then(|dir| UnixListener::bind(format!("\0{}", socket::name_for(&dir)))) {
            Ok(listener) => return listener,
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(%error, "cannot listen for changes of the settings; retrying");
            }
            Err(_) => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The member's own account could change its files anyway.
fn is_of_operator(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|caller| [0, rustix::process::geteuid().as_raw()].contains(&caller.uid()))
}

async fn answer(mut stream: UnixStream, cluster: &Cluster) -> io::Result<()> {
    let mut line = String::new();
    let mut input = BufReader::new((&mut stream).take(LINE_BYTES_MAX));
    timeout(REQUEST_WITHIN, input.read_line(&mut line)).await??;

    let answer = match serde_json::from_str(&line)? {
        SettingsRequest::Show => json!(settings_of(cluster)),
        SettingsRequest::ShowNewest => {
            let caught_up = settings_exchange::catch_up(cluster).await;
            json!(caught_up.map(|()| settings_of(cluster)).map_err(|error| error.to_string()))
        }
        SettingsRequest::PrepareChange => {
            let prepared = settings_change::prepare(cluster).await;
            json!(prepared.map(|()| settings_of(cluster)).map_err(|error| error.to_string()))
        }
        SettingsRequest::Change(change) => {
            json!(settings_change::change(cluster, change).await.map_err(|error| error.to_string()))
        }
        SettingsRequest::Work(request) => {
            let reply: WorkerReply<Value> =
                match backups::run_job(*request, &cluster.environment.threads).await {
                    Ok(value) => Ok(value),
                    Err(BackupError::Bramblectl(BramblectlError::Reported(failure))) => Err(failure),
                    Err(error) => Err(WorkerFailure { text: error.to_string(), refused: None }),
                };
            json!(reply)
        }
    };
    timeout(REQUEST_WITHIN, stream.write_all(format!("{answer}\n").as_bytes())).await?
}

fn settings_of(cluster: &Cluster) -> MemberSettings {
    let config = &cluster.config;
    let mut own = config.portable.clone().unwrap_or_default();
    own.extend(config.own.variables.clone());
    if let Some(dir) = &config.backup_destinations.dir {
        own.insert(variable_of("backup-dir"), dir.display().to_string());
    }

    let working_dir = std::env::current_dir().unwrap_or_default();
    let variable_names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    MemberSettings {
        own,
        working_dir,
        variable_names,
        other_endpoint: other_endpoint(&config.listen_client),
        record: cluster.settings.stored().record_for_board(),
        shares_secrets: cluster.has_authenticated_peers(),
    }
}

fn other_endpoint(listeners: &[ListenUrl]) -> Option<String> {
    let has_default_port = |url: &ListenUrl| match url.addr {
        ListenAddr::Tcp(address) => address.port() == DEFAULT_PORT,
        ListenAddr::Localhost(port) => port == DEFAULT_PORT,
        ListenAddr::Unix(_) => false,
    };
    if listeners.iter().any(has_default_port) {
        return None;
    }
    listeners
        .iter()
        .find(|url| !url.tls && !matches!(url.addr, ListenAddr::Unix(_)))
        .map(ListenUrl::to_string)
}
