//! Helm installs the chart into a real API server, as the dependency of other charts. `tests/kubeadm/chart` runs its pods.
use std::fs;
use std::path::{Path, PathBuf};

use bramble_tests::certs::Certs;
use bramble_tests::daemon::Daemon;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::wait::retry_for;
use bramble_tests::{child, tools};
use tempfile::TempDir;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const TOKEN: &str = "sesame";

/// Helm, and a folder with the chart `parent`, which has ours under the alias `etcd`.
struct Helm {
    programs: PathBuf,
    dir: TempDir,
}

fn fixture(name: &str) -> PathBuf {
    tools::workspace().join("tests/members/chart").join(name)
}

impl Helm {
    fn new() -> Option<Helm> {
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
    fn run(&self, words: &str) -> Result<String, String> {
        let mut helm = child::command(self.programs.join("helm"));
        helm.current_dir(self.dir.path()).env("HOME", self.dir.path()).env("KUBECONFIG", "kubeconfig");

        let output = helm.args(words.split_whitespace()).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    #[track_caller]
    fn succeeds(&self, words: &str) -> String {
        self.run(words).unwrap_or_else(|text| panic!("helm {words}: {text}"))
    }

    #[track_caller]
    fn refuses(&self, words: &str, why: &str) {
        let result = self.run(words);
        assert!(result.as_ref().is_err_and(|text| text.contains(why)), "helm {words}, {why:?}: {result:?}");
    }

    /// The API server keeps its data in Bramble.
    fn start_api_server(&self) -> (Daemon, Server) {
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
        retry_for(std::time::Duration::from_secs(300), "the API server", || self.run("list"));
        (api_server, store)
    }
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

fn line_with<'a>(text: &'a str, part: &str) -> &'a str {
    text.lines().find(|line| line.contains(part)).unwrap_or_else(|| panic!("{part:?} is not in: {text}"))
}

#[test]
fn an_api_server_accepts_the_chart_with_the_values_of_each_parent() {
    let Some(helm) = Helm::new() else { return };
    helm.succeeds(&format!("lint --strict parent/charts/bramble_{VERSION}_chart.tgz"));
    let _servers = helm.start_api_server();

    let own_image = format!("image: \"localhost/bramble:{VERSION}\"");
    let mirrored_image = format!("image: \"registry.example/bramble:{VERSION}\"");
    let rows: [(&str, &[&str]); 4] = [
        (
            "apisix",
            &[&own_image, "secret: apisix-etcd\n", "etcd-root-password: ", "domain: cluster.local:2379"],
        ),
        (
            "milvus",
            &[&own_image, "milvus-etcd-2.milvus-etcd-headless.test.svc", "\"10Gi\"", "ETCD_ELECTION_TIMEOUT"],
        ),
        (
            "mayastor",
            &[&own_image, "name: mayastor-etcd\n", "requiredDuringScheduling", "chown", "openebs.io/logging"],
        ),
        (
            "everything",
            &[&mirrored_image, "\"1000000\"", "--if-empty", "job=\"bramble/test/everything-etcd\""],
        ),
    ];
    let flags = child::command(tools::bramble()).arg("--help-all").output().expect("it runs").stdout;
    let flags = String::from_utf8_lossy(&flags);

    for (release, parts) in rows {
        let values = fixture(&format!("{release}.yaml"));
        helm.succeeds(&format!("install {release} parent --create-namespace --values {}", values.display()));
        let manifest = helm.succeeds(&format!("get manifest {release}"));
        assert_has(&manifest, parts);

        // The member only warns of a variable that it does not know.
        for rest in manifest.split("name: ETCD_").skip(1) {
            let name = rest.split([',', '\n']).next().unwrap_or_default();
            let flag = format!("--{}", name.to_lowercase().replace('_', "-"));
            assert!(name == "ROOT_PASSWORD" || flags.contains(&flag), "the member has no {flag}");
        }
    }

    // No controller runs the hook here, so an upgrade succeeds only without it.
    let password = || line_with(&helm.succeeds("get manifest apisix"), "etcd-root-password: ").to_owned();
    let before = password();
    helm.succeeds("upgrade apisix parent --reuse-values --set etcd.logLevel=warn");
    assert_eq!(password(), before);

    for (release, setting, why) in [
        ("apisix", "auth.rbac.rootPassword=other", "cannot change the password"),
        ("milvus", "auth.rbac.create=true", "does not close a store that is in use"),
        ("everything", "replicaCount=3 --timeout=2s", "pre-upgrade hooks failed: resource Job"),
    ] {
        helm.refuses(&format!("upgrade {release} parent --reuse-values --set etcd.{setting}"), why);
    }
}

#[test]
fn a_value_that_would_have_no_effect_is_refused_by_name() {
    let Some(helm) = Helm::new() else { return };

    for (settings, name) in [
        ("replicaCont=3", "replicaCont"),
        ("replicaCount=2", "replicaCount"),
        ("auth.client.secureTransprt=true", "secureTransprt"),
        ("networkPolicy.enabled=true", "networkPolicy"),
        ("disasterRecovery.enabled=true", "disasterRecovery"),
        ("removeMemberOnContainerTermination=true", "removeMemberOnContainerTermination"),
        ("auth.token.enabled=true", "token"),
        ("auth.peer.useAutoTLS=true", "useAutoTLS"),
        ("auth.client.secureTransport=true", "auth.client.existingSecret"),
        ("auth.client.enableAuthentication=true", "auth.client.secureTransport"),
        ("auth.peer.existingSecret=peers", "auth.peer.secureTransport"),
        ("auth.tls.enabled=true", "auth.tls.enabled"),
        ("peer.secureTransport=true", "auth.peer.secureTransport"),
        ("auth.rbac.create=false,auth.rbac.rootPassword=sesame", "auth.rbac.rootPassword"),
        ("auth.rbac.create=false,auth.rbac.allowNoneAuthentication=false", "allowNoneAuthentication"),
        ("image.repository=bitnami/etcd,image.digest=sha256:0", "image.digest"),
        ("backups.url=s3://bucket", "BRAMBLE_BACKUP_PASSPHRASE"),
        ("backups.url=sftp://host/path,backups.encryptTo=none", "backups/url"),
        ("backups.restore=true", "backups.url"),
        ("recoverFrom=0", "recoverFrom"),
        ("recoverFrom=release-etcd-3", "recoverFrom"),
        ("extraEnvVars[0].name=ETCD_DATA_DIR", "ETCD_DATA_DIR"),
        ("extraEnvVars[0].name=ETCD_FORCE_NEW_CLUSTER", "ETCD_FORCE_NEW_CLUSTER"),
    ] {
        helm.refuses(
            &format!("template release parent --set etcd.{}", settings.replace(',', ",etcd.")),
            name,
        );
    }
    helm.succeeds("template release parent --set etcd.recoverFrom=release-etcd-2");
}
