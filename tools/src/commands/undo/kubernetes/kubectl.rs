//! Sends patches to the API server through this machine's kubectl.
use std::io::{self, Write};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::patch::ObjectPatch;
use crate::cli::report::printable;

/// The name under which an undo's patches are recorded in an object.
pub(crate) const FIELD_MANAGER: &str = "bramblectl-undo";
/// The owner's own kubectl, those of the distributions, and kubeadm's login.
const CANDIDATES: [&[&str]; 5] = [
    &["kubectl"],
    &["k3s", "kubectl"],
    &["microk8s", "kubectl"],
    &["k0s", "kubectl"],
    &["kubectl", "--kubeconfig=/etc/kubernetes/admin.conf"],
];
/// Longer than an admission webhook may take.
const TIMEOUT: &str = "--request-timeout=45s";

/// A kubectl that reaches the cluster in this store.
#[derive(Clone, Copy)]
pub(crate) struct Kubectl {
    words: &'static [&'static str],
}

enum KubectlError {
    NotInstalled,
    Failed(String),
}

impl Kubectl {
    /// Returns the first kubectl that shows the object of this patch at the revision that this store has. If none does,
    /// returns why the first installed kubectl does not. The UID is not enough, because a restored copy has the same
    /// UIDs, but goes on with other revisions. `store_revision` reads the object's present revision.
    pub(crate) async fn find(
        patch: &ObjectPatch,
        store_revision: impl AsyncFn() -> i64,
    ) -> Result<Kubectl, String> {
        let arguments = vec!["get".to_owned(), format!("--raw={}", patch.list_path)];
        let is_of_store = async |list: &str, revision_before: i64| {
            let list: Value = list.parse().unwrap_or_default();
            let revision =
                list["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
            list["items"][0]["metadata"]["uid"] == patch.uid
                && (revision_before..=store_revision().await).contains(&revision)
        };

        let mut first_reason = None;
        for words in CANDIDATES {
            let kubectl = Kubectl { words };
            let revision = store_revision().await;
            let reason = match kubectl.run(arguments.clone(), String::new()).await {
                Ok(list) if is_of_store(&list, revision).await => return Ok(kubectl),
                Ok(_) => "it reaches another cluster, or a copy of this one".to_owned(),
                Err(KubectlError::Failed(reason)) => reason,
                Err(KubectlError::NotInstalled) => continue,
            };
            first_reason.get_or_insert(format!("`{}` cannot be used: {reason}", words.join(" ")));
        }
        Err(first_reason.unwrap_or_else(|| "kubectl is not in PATH".to_owned()))
    }

    /// Returns the object's new resource version, or kubectl's message.
    pub(crate) async fn apply(self, patch: &ObjectPatch) -> Result<i64, String> {
        // The process list would show an argument, and the patch may have a Secret's values.
        let mut arguments = patch.arguments();
        arguments.extend(
            ["--patch-file=/dev/stdin", "--output=jsonpath={.metadata.resourceVersion}"].map(str::to_owned),
        );

        match self.run(arguments, patch.operations.to_string()).await {
            Ok(version) => version.parse().map_err(|_| "kubectl has printed no resource version".to_owned()),
            Err(KubectlError::Failed(reason)) => Err(reason),
            Err(KubectlError::NotInstalled) => Err("kubectl is not in PATH".to_owned()),
        }
    }

    async fn run(self, arguments: Vec<String>, input: String) -> Result<String, KubectlError> {
        let mut command = Command::new(self.words[0]);
        command.args(&self.words[1..]).args(arguments).arg(TIMEOUT);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let finished = tokio::task::spawn_blocking(move || {
            let mut child = command.spawn()?;
            // If kubectl has stopped reading, its own message says why.
            let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
            child.wait_with_output()
        });

        match finished.await.map_err(io::Error::from).flatten() {
            Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => Err(KubectlError::Failed(message_of(&String::from_utf8_lossy(&output.stderr)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(KubectlError::NotInstalled),
            Err(error) => Err(KubectlError::Failed(error.to_string())),
        }
    }
}

/// Leaves out the lines of kubectl's log, which name a source file, and repeat the error.
fn message_of(errors: &str) -> String {
    let lines: Vec<&str> = errors.lines().filter(|line| !line.contains(".go:")).collect();
    printable(lines.join(" ").trim().as_bytes())
}
