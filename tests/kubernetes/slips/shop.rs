//! A control plane with real controllers, the owner's shell, and an application. The test does what kubelets would.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::terminal::Terminal;

/// Everything but what controllers generate.
const KINDS: &str =
    "namespaces,nodes,pv,crd,clusterrolebindings,serviceaccounts,secrets,configmaps,pvc,services,deployments";

/// The objects by their kind, namespace and name.
pub type Objects = BTreeMap<String, Value>;

pub struct Shop {
    pub plane: ControlPlane,
    pub terminal: Terminal,
    /// The namespace of the present application, and the name of its release, its Node and its volume.
    pub name: String,
}

impl Shop {
    /// `programs` has those of Kubernetes, and Helm. `flags` go to the API server.
    pub fn start(programs: &Path, mut terminal: Terminal, endpoint: &str, flags: &str) -> Shop {
        let launcher = terminal.dir().join("control-plane");
        fs::write(
            &launcher,
            format!("#!/bin/sh\npart=$1; shift; exec '{}'/$part \"$@\"\n", programs.display()),
        )
        .expect("written");
        fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755)).expect("set");
        let mut plane = ControlPlane::api_server(&launcher, endpoint, flags);
        // No kubelet reports for the Nodes. A busy machine must not make the controllers lose their lease.
        plane.start_controller_manager(
            "--controllers=*,-node-lifecycle-controller --leader-elect-lease-duration=120s --leader-elect-renew-deadline=100s \
             --horizontal-pod-autoscaler-sync-period=2s",
        );

        terminal.variables.push(("KUBECONFIG", plane.kubeconfig().display().to_string()));
        terminal.variables.push(("ETCDCTL_ENDPOINTS", endpoint.to_owned()));
        terminal.run(&format!(
            "ln -s '{0}/kubectl' '{0}/helm' bin; mkdir -p chart/templates",
            programs.display()
        ));
        let chart = terminal.dir().join("chart");
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: shop, version: 1.0.0}").expect("written");
        fs::write(chart.join("values.yaml"), "mode: good").expect("written");
        fs::write(chart.join("templates/all.yaml"), include_str!("application.yaml")).expect("written");

        plane.until("controllers run", |plane| {
            plane.call("/api/v1/namespaces/default/serviceaccounts/default", &[])
        });
        Shop { plane, terminal, name: String::new() }
    }

    /// Runs a line in which `NAME` stands for the application's, and returns its output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.terminal.run(&line.replace("NAME", &self.name)).stdout
    }

    /// Like [`Shop::run`]. Meanwhile, Pods start and stop, unless that would let the namespace's deletion go on.
    pub fn run_beside_kubelet(&self, line: &str) -> String {
        std::thread::scope(|threads| {
            let command = threads.spawn(|| self.run(line));
            while !command.is_finished() {
                let namespace = self.plane.call(&format!("/api/v1/namespaces/{}", self.name), &[]);
                if namespace.is_some_and(|namespace| namespace["status"]["phase"] == "Active") {
                    run_pods(&self.plane, &self.name);
                }
                std::thread::sleep(std::time::Duration::from_millis(500));
            }
            command.join().expect("the command succeeds")
        })
    }

    pub fn install(&mut self, name: &str, reclaim_policy: &str) {
        name.clone_into(&mut self.name);
        let surroundings =
            include_str!("surroundings.yaml").replace("NAME", name).replace("POLICY", reclaim_policy);
        fs::write(self.terminal.dir().join("surroundings.yaml"), surroundings).expect("written");
        self.run("kubectl create -f surroundings.yaml; helm install NAME chart");

        for (namespace, route) in [(name, "a"), (name, "b"), ("default", "c")] {
            let path = format!("/apis/{name}.example.com/v1/namespaces/{namespace}/routes/{route}");
            let kind = json!({ "apiVersion": format!("{name}.example.com/v1"), "kind": "Route", "metadata": { "name": route }, "spec": { "open": true } });
            self.plane.apply(&path, &kind);
        }
        self.until_serving("web:good");
        self.plane.until("the claim is bound", |plane| {
            let claim = plane.call(&format!("/api/v1/namespaces/{name}/persistentvolumeclaims/data"), &[])?;
            (claim["status"]["phase"] == "Bound").then_some(())
        });
    }

    /// Waits until exactly the Pods of this image run, and the Service routes to them.
    pub fn until_serving(&mut self, image: &str) {
        let name = self.name.clone();
        self.plane.until(&format!("the Service of {name} routes to {image}"), |plane| {
            let pods = run_pods(plane, &name)?;
            let slices =
                plane.call(&format!("/apis/discovery.k8s.io/v1/namespaces/{name}/endpointslices"), &[])?;
            let endpoints = items(&slices).iter().filter_map(|slice| slice["endpoints"].as_array()).flatten();
            let routed: BTreeSet<String> =
                endpoints.map(|endpoint| endpoint["addresses"][0].to_string()).collect();

            let is_current = |pod: &Value| pod["spec"]["containers"][0]["image"] == image;
            let running: BTreeSet<String> =
                pods.iter().map(|pod| pod["status"]["podIP"].to_string()).collect();
            (pods.len() == 2 && pods.iter().all(is_current) && routed == running).then_some(())
        });
    }

    /// Waits until the object at this path of the API does not exist.
    pub fn until_gone(&mut self, path: &str) {
        let name = self.name.clone();
        let path = path.replace("NAME", &name);
        let (list, object) = path.rsplit_once('/').expect("a path");
        self.plane.until(&format!("{path} is gone"), |plane| {
            run_pods(plane, &name)?;
            items(&plane.call(&format!("{list}?fieldSelector=metadata.name={object}"), &[])?)
                .is_empty()
                .then_some(())
        });
    }

    /// Returns the objects, or those that exist if the CRD is gone.
    pub fn objects(&self) -> Objects {
        let routes = self.run("kubectl get routes.NAME.example.com -A -o json || echo '{\"items\": []}'");
        let mut objects = Objects::new();
        for text in [self.run(&format!("kubectl get {KINDS} -A -o json")), routes] {
            for object in items(&serde_json::from_str(&text).expect("JSON")) {
                let name = [&object["kind"], &object["metadata"]["namespace"], &object["metadata"]["name"]];
                objects.insert(name.map(|part| part.as_str().unwrap_or_default()).join("/"), object.clone());
            }
        }
        objects
    }

    /// Returns whether the API server would give this to another Service.
    pub fn gives_out(&self, spec: &Value) -> bool {
        let service =
            json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "rival" }, "spec": spec });
        let line = format!("echo '{service}' | kubectl create -f - 2>&1 || true");
        let answer = self.run(&line);
        assert!(answer.contains("created") || answer.contains("already allocated"), "{answer}");
        answer.contains("created")
    }
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().expect("a list")
}

/// Starts the new Pods of a namespace, and removes the deleted ones. Returns the Pods as they were before.
fn run_pods(plane: &ControlPlane, namespace: &str) -> Option<Vec<Value>> {
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    let pods = items(&plane.call(&path, &[])?).to_vec();
    for pod in &pods {
        let path = format!("{path}/{}", pod["metadata"]["name"].as_str()?);
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            plane.call(&format!("{path}?gracePeriodSeconds=0"), &["-X", "DELETE"]);
        } else if pod["status"]["podIP"].is_null() {
            let [.., high, low] =
                pod["metadata"]["resourceVersion"].as_str()?.parse::<u64>().ok()?.to_be_bytes();
            let ip = format!("10.42.{high}.{low}");
            let ready = json!([{ "type": "Ready", "status": "True" }]);
            let status = json!({ "status": { "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }], "conditions": ready } });
            let patch = [
                "-X",
                "PATCH",
                "-H",
                "Content-Type: application/merge-patch+json",
                "-d",
                &status.to_string(),
            ];
            plane.call(&format!("{path}/status"), &patch);
        }
    }
    Some(pods)
}
