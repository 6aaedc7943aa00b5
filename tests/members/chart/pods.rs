//! Runs the containers of the chart's pods as processes, each pod on a machine of its own.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use bramble_tests::cluster::Cluster;
use bramble_tests::tools::Release;
use bramble_tests::wait::{retry, retry_for, until};
use bramble_tests::{child, tools};
use serde_json::{Value, json};

use super::assert_has;
use super::helm::{ControlPlane, Helm, PASSWORD, PATIENCE, chart};
use crate::upgrade::load_script;

/// What a kubelet makes of a pod. The paths of its volumes are below the machine's working directory.
struct Pod {
    at: usize,
    spec: Value,
    root: String,
    variables: Vec<(String, String)>,
    /// The server of its image.
    server: PathBuf,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn secret(plane: &ControlPlane, name: &Value, key: &Value) -> String {
    let encoded = retry_for(PATIENCE, "the Secret's key", || {
        plane.get(&format!("secrets/{}", text(name)))["data"]
            .get(text(key))
            .cloned()
            .ok_or("it is missing".to_owned())
    });
    String::from_utf8(BASE64_STANDARD.decode(text(&encoded)).expect("Base64")).expect("text")
}

impl Pod {
    fn new(plane: &ControlPlane, machines: &Cluster, at: usize, name: &str) -> Pod {
        let spec = plane.get(&format!("pods/{name}"))["spec"].take();
        let root = machines.home(at).join(name).display().to_string();
        let mut pod = Pod { at, spec, root, variables: Vec::new(), server: tools::bramble() };
        pod.mount_volumes(plane);

        let of_image = [
            json!({"name": "BRAMBLE_IMAGE_VOLUME", "value": "/var/lib/bramble"}),
            json!({"name": "KUBERNETES_SERVICE_HOST", "value": "127.0.0.1"}),
        ];
        for variable in of_image.iter().chain(items(&pod.spec["containers"][0]["env"])) {
            let source = &variable["valueFrom"];
            let value = if let Some(from) = source.get("secretKeyRef") {
                secret(plane, &from["name"], &from["key"])
            } else if let Some(from) = source.get("configMapKeyRef") {
                let map = plane.get(&format!("configmaps/{}", text(&from["name"])));
                text(&map["data"][text(&from["key"])]).to_owned()
            } else if source.get("fieldRef").is_some() {
                name.to_owned()
            } else {
                pod.resolved(text(&variable["value"]))
            };
            pod.variables.push((text(&variable["name"]).to_owned(), value));
        }
        pod
    }

    fn mount_volumes(&self, plane: &ControlPlane) {
        let containers = items(&self.spec["initContainers"]).chain(items(&self.spec["containers"]));
        for mount in containers.flat_map(|container| items(&container["volumeMounts"])) {
            let folder = format!("{}{}", self.root, text(&mount["mountPath"]));
            fs::create_dir_all(&folder).expect("a folder");

            let volume = items(&self.spec["volumes"]).find(|volume| volume["name"] == mount["name"]);
            let source = &volume.expect("a volume")["secret"];
            for item in items(&source["items"]) {
                let contents = secret(plane, &source["secretName"], &item["key"]);
                fs::write(Path::new(&folder).join(text(&item["path"])), contents).expect("written");
            }
        }
    }

    fn resolved(&self, word: &str) -> String {
        let mut word = word.to_owned();
        for folder in ["/etc/bramble", "/var/lib/bramble"] {
            word = word.replace(folder, &format!("{}{folder}", self.root));
        }
        self.variables.iter().fold(word, |word, (name, value)| word.replace(&format!("$({name})"), value))
    }

    fn command(&self, machines: &Cluster, words: &[&str]) -> Command {
        let mut command = machines.command(self.at, &self.server.with_file_name(words[0]), "");
        command.args(words[1..].iter().map(|word| self.resolved(word))).envs(self.variables.clone());
        command
    }

    fn command_of(&self, machines: &Cluster, container: &Value) -> Command {
        self.command(machines, &items(&container["command"]).map(text).collect::<Vec<_>>())
    }

    fn start(&self, machines: &mut Cluster) {
        for container in items(&self.spec["initContainers"]) {
            let output = self.command_of(machines, container).output().expect("it runs");
            assert!(output.status.success(), "{output:?}");
        }
        let mut member = self.command_of(machines, &self.spec["containers"][0]);
        machines.members[self.at].start_typed(&mut member);
    }

    /// Is `kubectl exec POD -- LINE`.
    fn exec(&self, machines: &Cluster, line: &str) -> Result<String, String> {
        let output = self.command(machines, &line.split(' ').collect::<Vec<_>>()).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}

fn values_with_backups(helm: &Helm, folder: &Path) -> String {
    helm.values(&json!({
        "backups": {"url": format!("file://{}", folder.display()), "encryptTo": "none"},
        "extraVolumes": [{"name": "backups", "hostPath": {"path": folder}}],
        "extraVolumeMounts": [{"name": "backups", "mountPath": folder}],
    }))
}

fn name_pods(machines: &Cluster) {
    let host = |at| {
        format!("{} bramble-{at}.bramble-headless.test.svc.cluster.local\n", machines.networks().host(at))
    };
    machines.set_hosts(&(0..3).map(host).collect::<String>());
}

/// Does the work of the StatefulSet's controller, which waits for kubelets.
fn replace_pod(plane: &ControlPlane, name: &str) {
    retry_for(PATIENCE, "a pod from the newest template", || {
        let set = plane.get("statefulsets/bramble");
        let is_observed = set["status"]["observedGeneration"] == set["metadata"]["generation"];
        let labels = plane.get(&format!("pods/{name}"))["metadata"]["labels"].take();
        if is_observed && labels["controller-revision-hash"] == set["status"]["updateRevision"] {
            return Ok(());
        }
        plane.request("DELETE", &format!("pods/{name}"))?;
        Err(labels.to_string())
    });
}

#[test]
fn a_release_of_the_last_chart_is_upgraded_pod_by_pod_and_rolled_back() {
    let (Some(helm), Some(mut machines)) = (Helm::new(), Cluster::machines(3)) else { return };
    let (Some(released), Some(plane)) = (Release::LAST.server(), helm.start_control_plane()) else { return };
    let folder = tempfile::tempdir().expect("a directory");
    Release::LAST.unpack(&["server/package", "server/observability"], folder.path());
    let values = values_with_backups(&helm, &folder.path().join("backups"));
    let earlier = folder.path().join("server/package/chart");
    helm.succeeds(&format!("install bramble {} --create-namespace {values}", earlier.display()));

    name_pods(&machines);
    let start = |machines: &mut Cluster, at: usize, server: &Path| {
        let name = format!("bramble-{at}");
        replace_pod(&plane, &name);
        let pod = Pod { server: server.to_owned(), ..Pod::new(&plane, machines, at, &name) };
        pod.start(machines);
        pod
    };
    let pods: Vec<Pod> = (0..3).map(|at| start(&mut machines, at, &released)).collect();
    retry("a write", || pods[0].exec(&machines, "bramblectl put lamp on"));

    let load = |machines: &Cluster, words: &str| {
        pods[0].exec(machines, &format!("{} {words}", load_script().display())).expect(words)
    };
    let client = tools::bramblectl();
    load(&machines, &format!("start {} put", client.display()));

    for (command, server) in [
        (format!("upgrade bramble {} --reuse-values", chart()), tools::bramble()),
        // The hook is a job, which no kubelet would run.
        ("rollback bramble 1 --no-hooks".to_owned(), released.clone()),
        (format!("upgrade bramble {} {values}", chart()), tools::bramble()),
    ] {
        helm.succeeds(&command);
        for at in (0..3).rev() {
            let pod = start(&mut machines, at, &server);
            assert_eq!(retry(&command, || pod.exec(&machines, "bramblectl get lamp")), "lamp\non\n");
            retry(&command, || pod.exec(&machines, "bramblectl put door shut"));
            if at == 0 {
                retry(&command, || pod.exec(&machines, "bramblectl backup check"));
            }
            load(&machines, "progress");
        }
    }
    load(&machines, &format!("verify {} get", client.display()));
}

#[test]
fn pods_with_the_defaults_admit_only_each_other_and_find_their_backups() {
    let (Some(helm), Some(mut machines)) = (Helm::new(), Cluster::machines(3)) else { return };
    let Some(plane) = helm.start_control_plane() else { return };
    let backups = tempfile::tempdir().expect("a directory");
    let values = values_with_backups(&helm, backups.path());
    helm.succeeds(&format!("install bramble {} --create-namespace {values} {PASSWORD}", chart()));

    name_pods(&machines);
    let pods: Vec<Pod> = (0..3).map(|at| Pod::new(&plane, &machines, at, &format!("bramble-{at}"))).collect();
    pods.iter().for_each(|pod| pod.start(&mut machines));
    retry("a write", || pods[0].exec(&machines, "bramblectl put lamp on"));

    // No command needs an argument for its login or for the backups' URL.
    for pod in &pods {
        assert_eq!(retry("a read", || pod.exec(&machines, "bramblectl get lamp")), "lamp\non\n");
    }
    retry("a backup", || pods[1].exec(&machines, "bramblectl backup check"));
    retry("a later write", || pods[0].exec(&machines, "bramblectl put door shut"));
    retry("the list of changes", || match pods[1].exec(&machines, "bramblectl changes") {
        Ok(list) if list.contains("door") && !list.contains("may be missing: ") => Ok(()),
        other => Err(format!("{other:?}")),
    });

    pods[1].exec(&machines, "bramblectl del door").expect("deleted");
    let undone = pods[1].exec(&machines, "bramblectl undo door --yes").expect("undone");
    assert!(undone.contains("1 key written") && !undone.contains("not used"), "{undone}");

    let curl = tools::curl().expect("the control plane has needed it");
    let report =
        machines.run(1, &curl, "-fsS --noproxy * http://127.0.0.1:2381/debug/backups").expect("a report");
    let report: Value = serde_json::from_str(&report).expect("JSON");
    assert!(report["remote"]["changes"].is_object(), "{report}");

    // A pod that knows neither Secret takes the address of a stopped member.
    machines.kill(2);
    let mut stranger = Pod::new(&plane, &machines, 2, "bramble-2");
    fs::remove_dir_all(stranger.resolved("/var/lib/bramble/data")).expect("removed");
    fs::write(stranger.resolved("/etc/bramble/peer-secret/token"), "a guess".repeat(9)).expect("written");
    stranger.variables.retain(|(name, _)| name != "ETCD_ROOT_PASSWORD");
    stranger.start(&mut machines);
    until("it is refused", || machines.log(2).contains("TLS handshake was refused"));
    assert!(stranger.exec(&machines, "bramblectl get lamp --consistency=s").is_err());

    // The member's own pod returns after an upgrade, although it has lost its volume.
    machines.kill(2);
    helm.succeeds(&format!("upgrade bramble {} {values}", chart()));
    let returned = Pod::new(&plane, &machines, 2, "bramble-2");
    returned.start(&mut machines);
    assert_has(&retry("a read", || returned.exec(&machines, "bramblectl get lamp")), &["on"]);
}

/// A rolling upgrade needs the same key from both versions.
#[test]
fn the_derived_key_never_changes_and_needs_a_long_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    let derive = |secret: &str| {
        fs::write(dir.path().join("token"), secret).expect("written");
        let mut command = child::command(tools::bramblectl());
        command.args(["derive-peer-certificate", "--secret-file=token", "--host=*.example", "--dir=."]);
        command.current_dir(dir.path()).output().expect("it runs").status.success()
    };

    assert!(!derive(&"x".repeat(31)) && !dir.path().join("tls.key").exists());
    assert!(derive(&"x".repeat(32)));
    assert_has(
        &fs::read_to_string(dir.path().join("tls.key")).expect("a key"),
        &["MC4CAQAwBQYDK2VwBCIEIAOgTYDmeLNRR/srXfIB1++NjwbArcZ4EfqEu2S4nNFA"],
    );
}
