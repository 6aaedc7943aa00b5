//! Runs a Kubernetes control plane on a store: API server, controller manager, scheduler, and a node without containers.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bramble_bench::BenchError;
use bramble_bench::versus::{Certificates, free_ports, group_usage};
use serde_json::json;
use tempfile::TempDir;

/// How long the API server may take until it is ready.
const READY_WITHIN: Duration = Duration::from_secs(300);
/// The name of the node.
pub const NODE: &str = "node";

/// A running control plane. Dropping it kills its processes.
pub struct Plane {
    parts: Vec<(&'static str, Child)>,
    program: PathBuf,
    /// Has the configuration and the logs, so that these are not on the measured disk.
    dir: TempDir,
    /// Signs the tokens of service accounts.
    keys: Certificates,
}

impl Plane {
    /// Starts the API server on the store at `url`.
    pub fn start(program: &Path, url: &str) -> Result<Plane, BenchError> {
        let program = std::path::absolute(program)?;
        let dir = tempfile::tempdir()?;
        let port = free_ports(1)?[0];
        let token = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
        let cluster =
            json!({ "server": format!("https://127.0.0.1:{port}"), "insecure-skip-tls-verify": true });
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "contexts": [{ "name": "bench", "context": { "cluster": "bench", "user": "bench" } }],
            "clusters": [{ "name": "bench", "cluster": cluster }],
            "users": [{ "name": "bench", "user": { "token": token.trim() } }],
        });

        fs::write(dir.path().join("config"), config.to_string())?;
        fs::write(dir.path().join("tokens"), format!("{},admin,admin,system:masters\n", token.trim()))?;
        let mut plane = Plane { parts: Vec::new(), program, dir, keys: Certificates::make()? };
        let flags = [
            &format!("--etcd-servers={url}"),
            "--bind-address=127.0.0.1",
            &format!("--secure-port={port}"),
            // The API server renews its endpoint in the store, which must not be loopback. Nothing connects to it.
            "--advertise-address=192.0.2.1",
            "--cert-dir=certs",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--token-auth-file=tokens",
            "--authorization-mode=Node,RBAC",
            "--service-account-issuer=bench",
            &format!("--service-account-key-file={}", plane.keys.certificate().display()),
            &format!("--service-account-signing-key-file={}", plane.keys.key().display()),
        ];
        plane.spawn("kube-apiserver", &flags)?;
        Ok(plane)
    }

    /// Waits until the API server is ready, and starts the other parts.
    pub async fn complete(&mut self, elections: bool, k3s_lease: bool) -> Result<(), BenchError> {
        let begun = Instant::now();
        loop {
            let mut probe = tokio::process::Command::from(self.command("kubectl"));
            probe.args(["get", "--raw=/readyz", "--request-timeout=20s"]).stderr(Stdio::null());
            if probe.kill_on_drop(true).status().await?.success() {
                break;
            }
            self.check()?;
            if begun.elapsed() > READY_WITHIN {
                return Err(format!("the API server did not become ready within {READY_WITHIN:?}").into());
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        }

        let flags = ["--kubeconfig=config", "--secure-port=0", &format!("--leader-elect={elections}")];
        self.spawn("kube-controller-manager", &flags)?;
        self.spawn("kube-scheduler", &flags)?;
        self.spawn("hollow-node", &[NODE, &format!("--k3s-lease={k3s_lease}")])
    }

    fn command(&self, part: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(part).current_dir(&self.dir).env("KUBECONFIG", "config").env("HOME", self.dir.path());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    fn spawn(&mut self, part: &'static str, flags: &[&str]) -> Result<(), BenchError> {
        let log = File::create(self.dir.path().join(part))?;
        let child = self.command(part).args(flags).stderr(log).spawn()?;
        self.parts.push((part, child));
        Ok(())
    }

    /// Fails if a part has exited.
    pub fn check(&mut self) -> Result<(), BenchError> {
        for (part, child) in &mut self.parts {
            if let Some(status) = child.try_wait()? {
                let log = fs::read_to_string(self.dir.path().join(*part))?;
                let last = log.lines().last().unwrap_or_default();
                return Err(format!("{part} exited ({status}): {last}").into());
            }
        }
        Ok(())
    }

    /// Returns the CPU time of all parts so far, in seconds.
    pub fn cpu_s(&mut self) -> Result<f64, BenchError> {
        self.check()?;
        Ok(group_usage(self.parts.iter().map(|(_, child)| child.id()))?.cpu_s)
    }
}

impl Drop for Plane {
    fn drop(&mut self) {
        for (_, child) in &mut self.parts {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
