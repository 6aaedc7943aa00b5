//! Backups with the Compose file and the CronJob.
use std::fs;

use bramble_tests::certs::Certs;
use bramble_tests::tools;
use serde_json::Value;

use super::daemon::{Docker, IMAGE};
use super::{add_compose_file, blocks, blocks_in};

const CTL: &str = "docker compose exec -T one bramblectl --command-timeout 60s";
const FILE: &str = "/var/backups/bramble/monday.image";
const URL: &str = "file:///var/backups/bramble/scheduled";

fn start_with_greeting(docker: &Docker) {
    add_compose_file(docker);
    docker.sh("docker compose up --wait");
    docker.until(&format!("{CTL} put greeting hello"));
}

/// Restores all members, which must then form one cluster under their own names.
fn assert_restores(docker: &Docker, commands: &str) {
    let printed = docker.sh(&format!("exec 2>&1\n{commands}"));
    for wrong in ["new address", "sudo", "systemctl", "Start this board before"] {
        assert!(!printed.contains(wrong), "{printed}");
    }

    assert_eq!(docker.until(&format!("{CTL} get greeting")), "greeting\nhello");
    docker.until(&format!("({CTL} status || true) | grep 'tolerates 1 failure'"));
    let peers = docker.sh(&format!("{CTL} member list | cut -d, -f4 | sort | xargs"));
    assert_eq!(peers, "http://one:2380 http://three:2380 http://two:2380");
}

#[test]
fn every_backup_command_works_and_a_copied_file_brings_the_cluster_back() {
    let Some(docker) = Docker::with_image() else { return };
    start_with_greeting(&docker);
    let [save, _, from_copy] = &blocks("Back up and restore")[..] else {
        panic!("the page has other blocks")
    };
    docker.sh(save);

    for words in [
        "snapshot save - >piped.image",
        "snapshot status - <piped.image",
        "snapshot save URL",
        "snapshot list URL",
        "snapshot fetch URL - >fetched.image",
        "snapshot verify FILE --level restore",
        "snapshot diff FILE URL",
        "snapshot restore URL --live --prefix greeting",
        "snapshot prune URL --keep last=1",
        "backup check URL",
        "history URL greeting",
        "keys URL",
        "cat URL greeting",
        "export FILE --format etcd --to - >etcd.db",
    ] {
        docker.sh(&format!("{CTL} {}", words.replace("FILE", FILE).replace("URL", URL)));
    }

    docker.sh("docker compose down --volumes");
    assert_restores(&docker, from_copy);
}

#[test]
fn a_throwaway_container_advertises_no_address_and_does_not_keep_asking_a_silent_name_server() {
    let Some(docker) = Docker::with_image() else { return };
    start_with_greeting(&docker);
    docker.sh(&format!("{CTL} snapshot save - >monday.image && docker compose down"));
    let restore = "$IMAGE bramblectl snapshot restore - --data-dir /var/lib/bramble --yes <monday.image 2>&1";

    let name_server = docker.bind_udp("127.0.0.1:53");
    let resolver = "--dns 127.0.0.1 --dns-search . --dns-option timeout:1 --dns-option attempts:1";
    docker.sh(&format!("docker run --rm -i --network host {resolver} {restore}"));
    name_server.set_nonblocking(true).expect("a socket");
    let queries = std::iter::from_fn(|| name_server.recv(&mut [0; 512]).ok()).count();
    // Each of three members has two URLs and is called once. Each lookup asks for two kinds of address.
    assert!((1..=3 * 3 * 2).contains(&queries), "{queries} queries");

    let printed = docker.sh(&format!("docker run --rm -i {resolver} {restore}"));
    assert!(!printed.contains("becomes"), "{printed}");
}

#[test]
fn variables_schedule_encrypted_backups_that_restore_lost_volumes() {
    let Some(docker) = Docker::with_image() else { return };
    start_with_greeting(&docker);

    fs::write(docker.path("settings"), &blocks_in("yaml", "Scheduled backups")[0]).expect("written");
    docker.sh("echo BACKUP_PASSPHRASE=plum-and-pear-and-quince >.env && sed -i '/^x-settings/r settings' compose.yaml");
    docker.sh("docker compose up --wait");
    docker.until(&blocks("Scheduled backups")[0]);
    docker.sh(&format!(
        "! docker compose exec -T -e BRAMBLE_BACKUP_PASSPHRASE=wrong one bramblectl keys {URL}"
    ));

    docker.sh("docker compose down && docker volume rm bramble_{one,two,three}");
    assert_restores(&docker, &blocks("Back up and restore")[1].replace(FILE, URL));
}

/// Returns the `docker run` that does what the kubelet would. Each volume is the folder of its name.
fn command_of_cronjob(docker: &Docker) -> String {
    // Compose converts an extension field to JSON.
    let manifest = tools::workspace().join("server/package/etcd-backup-cronjob.yaml");
    let converted = docker.sh(&format!(
        "(echo 'services: {{}}'; echo x-job:; sed 's/^/  /; s|$(BACKUP_URL)|file:///storage/etcd|' {}) | \
         docker compose -p job -f - config --format json",
        manifest.display()
    ));
    let converted: Value = serde_json::from_str(&converted).expect("JSON");
    let container = &converted["x-job"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["image"], IMAGE);

    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |key: &str| container[key].as_array().expect("a list");
    let mut words = vec![
        "docker run --rm --network host --read-only --cap-drop ALL --env-file backup.env -v $PWD/storage:/storage".to_owned(),
        format!("--user {} -w {}", container["securityContext"]["runAsUser"], container["workingDir"]),
    ];
    for variable in list("env") {
        words.push(format!("-e {}={}", variable["name"], variable["value"]));
    }
    for mount in list("volumeMounts") {
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        words.push(format!(
            "-v $PWD/{}/{}:{}:{mode}",
            mount["name"],
            text(&mount["subPath"]),
            mount["mountPath"]
        ));
    }

    words.push(IMAGE.to_owned());
    words.extend(list("command").iter().map(text));
    words.join(" ")
}

#[test]
fn the_cronjob_saves_kubeadms_etcd_incrementally() {
    let Some(etcd) = tools::etcd() else { return };
    let Some(docker) = Docker::with_image() else { return };
    docker
        .sh("mkdir pki state storage && echo BRAMBLE_BACKUP_PASSPHRASE=plum-and-pear-and-quince >backup.env");
    Certs::make(&docker.path("pki"));
    docker.sh("cd pki; cp ca.pem ca.crt; cp client.pem healthcheck-client.crt; install -m 600 client-key.pem healthcheck-client.key");
    docker.sh(&format!("cd state; {}", blocks("Back up kubeadm")[0].lines().next().expect("a command")));

    docker.sh(&format!(
        "docker run -d --name etcd --network host --user 0 -v {}:/real-etcd -v $PWD/pki:/pki -w /pki $IMAGE /real-etcd \
         --data-dir /data --listen-client-urls https://127.0.0.1:2379 --advertise-client-urls https://127.0.0.1:2379 \
         --client-cert-auth --trusted-ca-file ca.pem --cert-file server.pem --key-file server-key.pem",
        etcd.display()
    ));
    let put = "docker exec -i etcd bramblectl --cacert ca.pem --cert client.pem --key client-key.pem put";
    docker.until(&format!("{put} lamp off"));
    docker.sh(&format!("for key in $(seq 16); do head -c 500000 /dev/urandom | base64 | {put} $key; done"));

    let job = command_of_cronjob(&docker);
    let stored_after_run = || -> u64 {
        docker.sh(&format!("rm -rf scratch; {job} >&2; du -sb storage | cut -f1")).parse().expect("a size")
    };
    let first_bytes = stored_after_run();
    docker.sh(&format!("{put} lamp on"));
    let added_bytes = stored_after_run() - first_bytes;
    assert!(added_bytes < first_bytes / 2, "{added_bytes} bytes were added to {first_bytes}");

    let read =
        "docker run --rm --user 0 --env-file backup.env -v $PWD/storage:/storage $IMAGE bramblectl cat";
    assert_eq!(docker.sh(&format!("{read} file:///storage/etcd lamp")), "on");
}
