//! Helm, and a control plane without nodes.
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_tests::certs::Certs;
use bramble_tests::daemon::Daemon;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::wait::retry_for;
use bramble_tests::{child, tools};
use serde_json::Value;
use tempfile::TempDir;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
pub(super) const PATIENCE: Duration = Duration::from_secs(300);
/// The one value that a new release needs.
pub(super) const PASSWORD: &str = "--set=auth.rbac.rootPassword=plum";
const TOKEN: &str = "sesame";

/// Helm, and a folder with the chart `parent`, which has ours under the alias `etcd`.
pub(super) struct Helm {
    programs: PathBuf,
    dir: TempDir,
}

pub(super) fn fixture(name: &str) -> PathBuf {
    tools::workspace().join("tests/members/chart").join(name)
}

impl Helm {
    pub(super) fn new() -> Option<Helm> {
        let helm = Helm { programs: tools::helm_programs()?, dir: tempfile::tempdir().expect("a directory") };
        let parent = helm.dir.path().join("parent");
        for (folder, file) in [("templates", "parent.yaml"), ("crds", "crds.yaml")] {
            fs::create_dir_all(parent.join(folder)).expect("a folder");
            fs::copy(fixture(file), parent.join(folder).join(file)).expect("a copy");
        }
        let dependency = format!("{{name: bramble, alias: etcd, version: {VERSION}}}");
        let chart = format!("{{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{dependency}]}}");
        fs::write(parent.join("Chart.yaml"), chart).expect("written");

        fs::create_dir(parent.join("charts")).expect("a folder");
        let mut pack = child::command("bash");
        pack.arg(tools::workspace().join(".ci/pack-chart")).arg(parent.join("charts"));
        assert!(pack.env("SOURCE_DATE_EPOCH", "0").status().expect("it runs").success());
        Some(helm)
    }

    /// Returns all output, as an error if the command fails.
    pub(super) fn run(&self, words: &str) -> Result<String, String> {
        let mut helm = child::command(self.programs.join("helm"));
        helm.current_dir(self.dir.path()).env("HOME", self.dir.path()).env("KUBECONFIG", "kubeconfig");

        let output = helm.args(words.split_whitespace()).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    #[track_caller]
    pub(super) fn succeeds(&self, words: &str) -> String {
        self.run(words).unwrap_or_else(|text| panic!("helm {words}: {text}"))
    }

    #[track_caller]
    pub(super) fn refuses(&self, words: &str, why: &str) {
        let result = self.run(words);
        assert!(result.as_ref().is_err_and(|text| text.contains(why)), "helm {words}, {why:?}: {result:?}");
    }

    /// Writes a file of values, and returns the option that reads it.
    pub(super) fn values(&self, values: &Value) -> String {
        fs::write(self.dir.path().join("values.json"), values.to_string()).expect("written");
        "--values=values.json".to_owned()
    }

    /// The API server keeps its data in Bramble. The controllers create pods and tokens, but run no jobs.
    pub(super) fn start_control_plane(&self) -> Option<ControlPlane> {
        let curl = tools::curl()?;
        let dir = self.dir.path();
        let store = Setup::bramble().in_memory().start();
        let certs = Certs::make(dir);
        let port = free_port();
        fs::write(dir.join("tokens"), format!("{TOKEN},admin,1,system:masters\n")).expect("written");

        let with = |flag: &str, path: &Path| format!("--{flag}={}", path.display());
        let mut command = child::command(self.programs.join("kube-apiserver"));
        command.args([
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
        ]);
        command.args([format!("--secure-port={port}"), format!("--etcd-servers={}", store.url)]);
        command.args([
            with("tls-cert-file", &certs.server_cert),
            with("tls-private-key-file", &certs.server_key),
        ]);
        command
            .args([with("token-auth-file", &dir.join("tokens")), "--service-account-issuer=test".to_owned()]);
        command.arg(with("service-account-key-file", &certs.client_cert));
        command.arg(with("service-account-signing-key-file", &certs.client_key));
        let api_server = Daemon::spawn(&mut command, &dir.join("api-server.log"));

        let kubeconfig = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
             clusters: [{{name: test, cluster: {{server: 'https://127.0.0.1:{port}', certificate-authority: {:?}}}}}]\n\
             users: [{{name: test, user: {{token: {TOKEN}}}}}]\n\
             contexts: [{{name: test, context: {{cluster: test, user: test, namespace: test}}}}]\n",
            certs.authority
        );
        fs::write(dir.join("kubeconfig"), kubeconfig).expect("written");
        retry_for(PATIENCE, "the API server", || self.run("list"));

        let mut command = child::command(self.programs.join("kube-controller-manager"));
        command.args(["--secure-port=0", "--leader-elect=false"]);
        command.arg("--controllers=statefulset,serviceaccount,serviceaccount-token");
        command.arg(with("kubeconfig", &dir.join("kubeconfig")));
        command.arg(with("service-account-private-key-file", &certs.client_key));
        let controllers = Daemon::spawn(&mut command, &dir.join("controllers.log"));

        Some(ControlPlane {
            curl,
            port,
            authority: certs.authority,
            _daemons: [controllers, api_server],
            _store: store,
        })
    }
}

pub(super) struct ControlPlane {
    curl: PathBuf,
    port: u16,
    authority: PathBuf,
    _daemons: [Daemon; 2],
    _store: Server,
}

impl ControlPlane {
    /// Sends a request for a path in the namespace `test`, such as `pods/NAME`.
    pub(super) fn request(&self, method: &str, path: &str) -> Result<Value, String> {
        let group = match path.split('/').next() {
            Some("statefulsets") => "apis/apps",
            Some("networkpolicies") => "apis/networking.k8s.io",
            _ => "api",
        };
        let mut curl = child::command(&self.curl);
        curl.args(["-fsS", "--noproxy", "*", "-X", method, "--oauth2-bearer", TOKEN]);
        curl.arg("--cacert").arg(&self.authority);
        curl.arg(format!("https://127.0.0.1:{}/{group}/v1/namespaces/test/{path}", self.port));

        let output = curl.output().expect("it runs");
        serde_json::from_slice(&output.stdout)
            .map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Waits until the object exists.
    pub(super) fn get(&self, path: &str) -> Value {
        retry_for(PATIENCE, path, || self.request("GET", path))
    }
}

/// Returns the chart's archive, relative to Helm's working directory.
pub(super) fn chart() -> String {
    format!("parent/charts/bramble_{VERSION}_chart.tgz")
}
