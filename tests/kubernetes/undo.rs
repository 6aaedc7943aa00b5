//! Undoes slips under a real control plane, on three members that ship their changes.
use bramble_proto::etcdserverpb::RangeRequest;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::terminal::{RECIPIENT, Terminal};

const NAMESPACE: &str = "/api/v1/namespaces/shop";
const SECRET: &str = "/api/v1/namespaces/shop/secrets/password";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/shop/deployments/web";

fn set_password(plane: &mut ControlPlane, base64: &str) -> Value {
    let metadata = json!({ "name": "password" });
    plane.apply(
        SECRET,
        &json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { "it": base64 } }),
    )
}

/// Sets the image, and waits until the controller has written the status.
fn deploy(plane: &mut ControlPlane, image: &str) {
    let labels = json!({ "app": "web" });
    let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "web", "image": image }] } });
    let spec = json!({ "replicas": 1, "selector": { "matchLabels": labels }, "template": pod });
    let object =
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" }, "spec": spec });
    let generation = plane.apply(DEPLOYMENT, &object)["metadata"]["generation"].clone();

    plane.until("the rollout has begun", |plane| {
        let status = plane.call(DEPLOYMENT, &[])?["status"].take();
        (status["observedGeneration"] == generation && status["updatedReplicas"] == 1).then_some(())
    });
}

#[test]
fn a_namespace_that_is_in_no_backup_comes_back_with_its_newest_secret() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let (Some(programs), Some(mut terminal)) = (tools::helm_programs(), Terminal::new()) else { return };
    let setup = Setup::bramble()
        .arg("--watch-progress-notify-interval=5s")
        .arg("--backup-schedule=@yearly")
        .arg("--backup-changes-every=1m")
        .arg(format!("--backup-encrypt-to={RECIPIENT}"))
        .arg(format!("--backup-to=file://{}/backups", terminal.dir().display()));
    let cluster = Cluster::start(&setup, 3);
    let endpoints = cluster.all_endpoints();
    terminal.variables.push(("ETCDCTL_ENDPOINTS", endpoints.join(",")));
    terminal.variables.push(("BRAMBLE_BACKUP_IDENTITY", "key.txt".into()));

    let plane = &mut ControlPlane::start(&program, &endpoints.join(","), "");
    terminal.variables.push(("KUBECONFIG", plane.kubeconfig().display().to_string()));
    terminal.run(&format!("ln -s '{}/kubectl' bin", programs.display()));

    // On a fast machine, the first backup would otherwise come after the deletion has begun.
    plane.until("the first backup", |_| {
        let listed = terminal.run("bramblectl snapshot list $URL");
        listed.stdout.contains("revision").then_some(())
    });
    plane.apply(
        NAMESPACE,
        &json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" } }),
    );
    set_password(plane, "b2xk");
    deploy(plane, "web:good");
    deploy(plane, "web:bad");
    let secret = set_password(plane, "bmV3");

    plane.until("the deletion is accepted", |plane| plane.call(NAMESPACE, &["-X", "DELETE"]));
    plane.until("the namespace is gone", |plane| {
        let list = plane.call("/api/v1/namespaces", &[])?;
        list["items"].as_array()?.iter().all(|item| item["metadata"]["name"] != "shop").then_some(())
    });

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let wire = runtime.block_on(Wire::connect(&endpoints[0]));
    let revision = runtime.block_on(wire.revision());
    plane.until("the API server has compacted the deletion", |_| {
        let read = runtime.block_on(wire.kv().range(RangeRequest {
            key: "a".into(),
            revision,
            ..Default::default()
        }));
        read.is_err_and(|status| status.message().contains("compacted")).then_some(())
    });

    // The compaction makes the leader ship, which takes a moment.
    let listed = plane.until("the deletion is listed", |_| {
        let listed = terminal.run("bramblectl changes $URL --since '15m ago' --namespace shop");
        listed.stdout.contains("deleted namespace shop").then_some(listed)
    });
    println!("{}", listed.stdout);
    assert!(!listed.stdout.contains("Only a backup shows"), "{listed:?}");

    let history = terminal.run("bramblectl history $URL /registry/deployments/shop/web");
    history.says("containers[web].image: web:good → web:bad");
    history.says("of the status alone");

    println!("{:?}", terminal.run(&format!("{} --yes", listed.command())));
    let restored = plane.until("the Secret is back", |plane| plane.call(SECRET, &[]));
    assert_eq!(restored["data"]["it"], "bmV3");
    assert_eq!(restored["metadata"]["uid"], secret["metadata"]["uid"]);

    // The controller writes the status many times after an edit.
    deploy(plane, "web:good");
    deploy(plane, "web:worse");
    let edits = terminal.fail("bramblectl undo deploy/web -n shop --from $URL --yes");
    terminal.run(&format!("{} --yes", edits.commands().last().expect("the newest edit")));
    plane.until("the edit is undone", |plane| {
        plane
            .call(DEPLOYMENT, &[])
            .filter(|web| web["spec"]["template"]["spec"]["containers"][0]["image"] == "web:good")
    });
}
