//! Real Kubernetes objects as values: an API server stores some, and these are copied with new identifiers.
use bramble_bench::BenchError;
use bramble_bench::control_plane::Plane;
use bramble_bench::versus::{Rival, free_ports};
use bramble_proto::etcdserverpb::RangeRequest;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bytes::Bytes;
use serde_json::{Value, json};

use crate::idle::API_SERVER_FLAGS;
use crate::session::{self, Session};

/// The pods are of these applications. Each has a port, and settings in its environment.
const APPLICATIONS: [(&str, u16, &str); 8] = [
    ("postgres", 5432, "POSTGRES_DB POSTGRES_USER PGDATA POSTGRES_INITDB_ARGS TZ"),
    ("grafana", 3000, "GF_PATHS_DATA GF_PATHS_LOGS GF_SERVER_ROOT_URL GF_INSTALL_PLUGINS GF_LOG_LEVEL"),
    ("mosquitto", 1883, "LISTENER PERSISTENCE_LOCATION"),
    ("checkout", 8080, "DATABASE_URL PAYMENT_ENDPOINT LOG_FORMAT OTEL_SERVICE_NAME SHOP_ID CURRENCY"),
    ("redis", 6379, "MAXMEMORY APPENDONLY REDIS_REPLICATION_MODE"),
    ("traefik", 8443, "POD_NAMESPACE GOMAXPROCS GOMEMLIMIT USER"),
    ("home-assistant", 8123, "TZ PUID PGID"),
    ("prometheus", 9090, "RETENTION EXTERNAL_URL GOGC STORAGE_PATH"),
];
/// The sizes of the small objects, of which a new cluster has namespaces, addresses and priority classes.
const SMALL_BYTES: std::ops::Range<usize> = 200..400;
/// A run of this many hexadecimal digits is part of a UID, a digest or a container's id.
const IDENTIFIER_DIGITS: usize = 8;

/// Objects as an API server has stored them.
pub struct Objects(Vec<Bytes>);

/// The two kinds of values.
pub struct ObjectSets {
    pub pods: Objects,
    pub small: Objects,
}

impl ObjectSets {
    /// Runs an API server on Bramble, creates running pods, and reads what it has stored.
    pub async fn collect(session: &Session<'_>) -> Result<ObjectSets, BenchError> {
        let bramble = session.entrants.iter().find(|entrant| entrant.column.rival == Rival::Bramble);
        let disk = session.disk()?;
        let server = session::start(bramble.ok_or("this part needs Bramble")?, &disk).await?;
        let mut plane = Plane::new(&session.line.control_plane, free_ports(1)?[0])?;
        plane.start_api_server(&format!("--etcd-servers={} {API_SERVER_FLAGS}", server.url()))?;
        plane.until_ready().await?;

        let pods = json!({ "apiVersion": "v1", "kind": "List", "items": APPLICATIONS.map(pod) }).to_string();
        plane.kubectl("create serviceaccount default", "")?;
        plane.kubectl("create --validate=false --field-manager=kube-controller-manager -f -", &pods)?;
        plane.kubectl("replace --validate=false --subresource=status --field-manager=kubelet -f -", &pods)?;

        let all =
            RangeRequest { key: "/registry/".into(), range_end: "/registry0".into(), ..Default::default() };
        let stored = KvClient::new(server.connect().await?).range(all).await?.into_inner().kvs;
        let (pods, others): (Vec<_>, Vec<_>) =
            stored.into_iter().partition(|kv| kv.key.starts_with(b"/registry/pods/"));
        let small = others.into_iter().map(|kv| kv.value).filter(|value| SMALL_BYTES.contains(&value.len()));
        let pods = pods.into_iter().map(|kv| kv.value);
        Ok(ObjectSets { pods: Objects(pods.collect()), small: Objects(small.collect()) })
    }
}

impl Objects {
    pub fn mean_bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum::<usize>() / self.0.len()
    }

    /// Returns a copy of one of the objects, with identifiers of its own.
    pub fn copy(&self, number: u64) -> Bytes {
        let mut state = number;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize
        };

        let mut object = self.0[random() % self.0.len()].to_vec();
        for run in object.split_mut(|byte| !byte.is_ascii_hexdigit() && *byte != b'-') {
            if run.len() >= IDENTIFIER_DIGITS {
                for digit in run.iter_mut().filter(|byte| **byte != b'-') {
                    *digit = b"0123456789abcdef"[random() % 16];
                }
            }
        }
        object.into()
    }
}

/// Returns a pod of a deployment, with the status that a kubelet gives it.
fn pod((name, port, settings): (&str, u16, &str)) -> Value {
    const TIME: &str = "2026-03-14T09:26:53Z";
    const HASH: &str = "7d9f8c6b5d";
    let digest = "5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef";
    let image = format!("example.org/library/{name}");
    let environment: Vec<_> = settings
        .split(' ')
        .map(|setting| json!({ "name": setting, "value": format!("{name}/{}", setting.to_lowercase()) }))
        .collect();
    let conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
        .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": TIME }));
    let probe = json!({ "httpGet": { "path": "/healthz", "port": port }, "periodSeconds": 15 });

    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": format!("{name}-{HASH}-x2k4p"), "generateName": format!("{name}-{HASH}-"),
            "labels": { "app.kubernetes.io/name": name, "app.kubernetes.io/managed-by": "Helm", "pod-template-hash": HASH },
            "annotations": { "checksum/config": digest, "prometheus.io/port": port.to_string() },
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{name}-{HASH}"),
                "uid": "0b6c1f52-8d3e-4a7b-9c21-6e5f4d3a2b10", "controller": true, "blockOwnerDeletion": true,
            }],
        },
        "spec": {
            "nodeName": "board-2",
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": format!("{name}-data") } }],
            "containers": [{
                "name": name, "image": format!("{image}:1.2.3"), "env": environment,
                "ports": [{ "name": "main", "containerPort": port }],
                "resources": { "requests": { "cpu": "100m", "memory": "128Mi" }, "limits": { "memory": "512Mi" } },
                "volumeMounts": [{ "name": "data", "mountPath": format!("/var/lib/{name}") }],
                "livenessProbe": probe, "readinessProbe": probe,
            }],
        },
        "status": {
            "phase": "Running", "conditions": conditions, "startTime": TIME, "qosClass": "Burstable",
            "hostIP": "192.0.2.12", "podIP": "10.42.1.17",
            "containerStatuses": [{
                "name": name, "ready": true, "started": true, "restartCount": 0,
                "state": { "running": { "startedAt": TIME } },
                "image": format!("{image}:1.2.3"), "imageID": format!("{image}@sha256:{digest}"),
                "containerID": format!("containerd://{digest}"),
            }],
        },
    })
}
