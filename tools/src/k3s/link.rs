//! How k3s reaches the member on its machine. `migrate` and `connect` both write their files from this.
use std::collections::BTreeMap;

use bramble_setup::host::socket::ENDPOINT;
use serde::Serialize;

use super::config::{CERTIFICATE_DIR, K3sConfig};
use super::datastore::Backend;
use crate::cli::report::Failure;
use crate::files::durable;
use crate::files::unit::START_ORDER;

/// The prefix of the drop-in line that records the previous datastore.
const ORIGIN: &str = "# --back returns to: ";
const HEADER: &str = "# Written by `bramblectl connect k3s`. Run it again after the members have changed.\n";
const SLOW_ELECTION: &str = "\
# k3s renews a lease of its own every 2 s, which a single server does not need.
Environment=CATTLE_ELECTION_RETRY_PERIOD=60s CATTLE_ELECTION_RENEW_DEADLINE=150s CATTLE_ELECTION_LEASE_DURATION=180s
";
const NO_ELECTIONS: &str = "\
# k3s turns leader elections on for any etcd. A single server needs none, and they double the writes.
kube-controller-manager-arg+:
  - leader-elect=false
kube-scheduler-arg+:
  - leader-elect=false
kube-cloud-controller-manager-arg+:
  - leader-elect=false
";

pub(crate) enum K3sLink {
    /// Through the member's private socket, which no other server can reach.
    Socket,
    /// With a certificate, to each of these members.
    Tls { endpoints: Vec<String> },
}

/// Returns the datastore to which `migrate --back` returns. Without a record, that is k3s's default.
pub(crate) fn origin(config: &K3sConfig) -> Result<Backend, Failure> {
    let text = durable::read(&config.drop_in)?.unwrap_or_default();
    let was_etcd = text.lines().any(|line| line.strip_prefix(ORIGIN) == Some(Backend::Etcd.name()));
    Ok(if was_etcd { Backend::Etcd } else { Backend::Sqlite })
}

/// Returns the drop-in that gives k3s its agent token.
pub(crate) fn agent_token_settings(token: &str) -> Result<String, Failure> {
    let setting = serde_saphyr::to_string(&BTreeMap::from([("agent-token", token)]))?;
    Ok(format!("# Put back by `bramblectl connect k3s`. It overrides config.yaml.\n{setting}"))
}

impl K3sLink {
    /// Returns the drop-in for k3s's configuration, with a record of the [`origin`].
    pub(crate) fn settings(&self, origin: Backend) -> Result<String, Failure> {
        let settings = match self {
            K3sLink::Socket => format!("datastore-endpoint: {ENDPOINT}\n{NO_ELECTIONS}"),
            K3sLink::Tls { endpoints } => datastore_settings(endpoints)?,
        };
        Ok(format!("{HEADER}{ORIGIN}{}\n{settings}", origin.name()))
    }

    /// Returns the drop-in for k3s's unit. Its last line keeps the member's copy of the token current.
    pub(crate) fn unit_drop_in(&self) -> String {
        let program = std::env::current_exe().unwrap_or_else(|_| "/usr/bin/bramblectl".into());
        let election = if matches!(self, K3sLink::Socket) { SLOW_ELECTION } else { "" };
        format!(
            "{HEADER}{START_ORDER}[Service]\n{election}ExecStartPost=-\"{}\" connect k3s --token-only\n",
            program.display()
        )
    }
}

/// k3s runs as root, and the member's account has chosen the endpoints. So no text of theirs may become a setting.
fn datastore_settings(endpoints: &[String]) -> Result<String, Failure> {
    #[derive(Serialize)]
    #[serde(rename_all = "kebab-case")]
    struct K3sDatastore {
        datastore_endpoint: String,
        datastore_cafile: String,
        datastore_certfile: String,
        datastore_keyfile: String,
    }

    if let Some(odd) =
        endpoints.iter().find(|url| url.contains(|letter: char| letter.is_control() || letter == ','))
    {
        return Err(Failure::new(format!(
            "the member reports the endpoint {odd:?}, which is not a valid URL, so k3s's endpoints were not changed. Restart the \
             member, and repeat this command"
        )));
    }
    let settings = K3sDatastore {
        datastore_endpoint: endpoints.join(","),
        datastore_cafile: format!("{CERTIFICATE_DIR}/ca.crt"),
        datastore_certfile: format!("{CERTIFICATE_DIR}/client.crt"),
        datastore_keyfile: format!("{CERTIFICATE_DIR}/client.key"),
    };
    let on_one_line = serde_saphyr::ser_options! { prefer_block_scalars: false };
    Ok(serde_saphyr::to_string_with_options(&settings, on_one_line)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_token_stays_one_setting_of_k3s() {
        for token in ["plum", "0123", "a #b: c", "a\nwrite-kubeconfig-mode: 644"] {
            let text = agent_token_settings(token).expect("written");
            let read: serde_json::Value = serde_saphyr::from_str(&text).expect("YAML");
            assert_eq!(read, serde_json::json!({ "agent-token": token }), "{text}");
        }
    }

    #[test]
    fn an_endpoint_stays_one_setting_of_k3s() {
        let members = (1..=5).map(|number| format!("https://10.0.0.{number}:2379"));
        for endpoints in [members.collect(), vec!["unix:///a #b: c".to_owned()]] {
            let text = datastore_settings(&endpoints).expect("written");
            let read: BTreeMap<String, String> = serde_saphyr::from_str(&text).expect("YAML");
            assert_eq!((read.len(), &read["datastore-endpoint"]), (4, &endpoints.join(",")));
            assert_eq!(text.lines().count(), 4, "{text}");
        }
        assert!(datastore_settings(&["unix:///a\nwrite-kubeconfig-mode: 644".to_owned()]).is_err());
    }
}
