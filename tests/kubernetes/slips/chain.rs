//! Brings back a chain of owners whose CRDs were deleted, while the garbage collector remembers their deletion.
use bramble_tests::process::Setup;
use bramble_tests::tools;

use super::revision;
use super::shop::Shop;
use crate::terminal::Terminal;

const CREATE: &str = r#"
    create() { (echo ---; echo "$1") | kubectl create -f - -o jsonpath={.metadata.uid}; }
    owner() { echo "ownerReferences: [{apiVersion: db.example.org/v1, kind: $1, name: main, uid: $2}]"; }
    for kind in Cluster Instance; do
      create "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: ${kind,}s.db.example.org},
        spec: {group: db.example.org, scope: Namespaced, names: {plural: ${kind,}s, kind: $kind},
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}"
    done
    kubectl wait --for condition=established crd --all
    cluster=$(create '{apiVersion: db.example.org/v1, kind: Cluster, metadata: {name: main}}')
    instance=$(create "{apiVersion: db.example.org/v1, kind: Instance, metadata: {name: main, $(owner Cluster $cluster)}}")
    create "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: main, $(owner Instance $instance)},
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}"
    sleep 35"#;

#[test]
fn a_restored_claim_is_never_collected_again() {
    let (Some(programs), Some(_), Some(terminal)) = (tools::helm_programs(), tools::curl(), Terminal::new())
    else {
        return;
    };
    let server = Setup::bramble().start();
    let shop = Shop::start(&programs, terminal, &server.url, "--etcd-compaction-interval=1h");
    shop.run(CREATE);

    // The collector stops watching the kinds within 30 s.
    let first = revision(&shop) + 1;
    shop.run(
        "kubectl delete crd clusters.db.example.org; kubectl wait --for delete pvc/main --timeout 5m
         kubectl delete crd instances.db.example.org; sleep 40",
    );
    let report = shop.run(&format!("bramblectl undo {first}-{} --yes 2>&1", revision(&shop)));
    assert!(report.contains("5 keys written"), "{report}");

    let log = shop.run("sleep 60; bramblectl history pvc/main");
    assert_eq!(log.matches("its deletion was requested").count(), 1, "{log}");
    shop.run("kubectl get pvc/main");
}
