//! The container image under a real Docker, with the commands of the manual's page on containers.
mod backups;
mod daemon;
mod swap;

use std::fs;

use bramble_tests::certs::Certs;
use bramble_tests::tools::{self, Release};

use crate::pack_release;
use daemon::{Docker, IMAGE};

/// Returns the shell blocks under a heading of the page.
fn blocks(heading: &str) -> Vec<String> {
    blocks_in("sh", heading)
}

fn blocks_in(language: &str, heading: &str) -> Vec<String> {
    blocks_of_page("server/docs/containers.md", language, heading)
}

fn blocks_of_page(path: &str, language: &str, heading: &str) -> Vec<String> {
    let fence = format!("```{language}\n");
    let page = fs::read_to_string(tools::workspace().join(path)).expect("the page");
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect("the heading");
    let blocks = section.split(&fence).skip(1).filter_map(|rest| rest.split("```").next());
    blocks.map(str::to_owned).collect()
}

fn add_compose_file(docker: &Docker) {
    fs::copy(tools::workspace().join("server/package/compose.yaml"), docker.path("compose.yaml"))
        .expect("a copy");
}

#[test]
fn variables_alone_give_tls_users_and_a_lasting_store() {
    let Some(docker) = Docker::with_image() else { return };
    fs::create_dir(docker.path("certs")).expect("a folder");
    Certs::make(&docker.path("certs"));
    docker.sh("chmod -R a+rX certs");

    let run = "docker run -d --name etcd --read-only -p 127.0.0.1:2379:2379 -v data:/data -v $PWD/certs:/certs:ro \
        -e ETCD_DATA_DIR=/data -e ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379 -e ETCD_CLIENT_CERT_AUTH=true \
        -e ETCD_ADVERTISE_CLIENT_URLS=https://etcd:2379 -e ETCD_TRUSTED_CA_FILE=/certs/ca.pem \
        -e ETCD_CERT_FILE=/certs/server.pem -e ETCD_KEY_FILE=/certs/server-key.pem -e ETCD_BCRYPT_COST=4 \
        -e ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381 -p 127.0.0.1:2381:2381 $IMAGE";
    let ctl = "docker exec etcd bramblectl --cacert /certs/ca.pem --cert /certs/client.pem --key /certs/client-key.pem \
        --command-timeout 60s";
    docker.sh(run);
    docker.until("curl --fail http://127.0.0.1:2381/readyz");
    docker.sh(&format!("{ctl} put lamp on && {ctl} member list | grep https://etcd:2379"));

    let version = "curl --fail --cacert certs/ca.pem https://127.0.0.1:2379/version";
    docker.sh(&format!("{version} --cert certs/client.pem --key certs/client-key.pem"));
    docker.sh(&format!("! {version}"));
    docker.sh("! curl --fail http://127.0.0.1:2379/version");

    docker.sh(&format!("{ctl} user add root:plum && {ctl} auth enable && docker rm --force --volumes etcd"));
    docker.sh(run);
    assert_eq!(docker.until(&format!("{ctl} --user root:plum get lamp")), "lamp\non");
    docker.is_healthy("etcd");
}

#[test]
fn the_defaults_hold_with_another_command_another_user_and_init() {
    let Some(docker) = Docker::with_image() else { return };
    docker.sh(blocks("Get the image")[1].as_str());
    docker.until("curl --fail http://127.0.0.1:2379/health");

    docker.sh("mkdir own && chown 1000:1000 own");
    docker.sh("docker run -d --name own --user 1000:1000 --read-only --cap-drop ALL -p 127.0.0.1:3379:2379 \
         -e ALLOW_NONE_AUTHENTICATION=yes -v $PWD/own:/var/lib/bramble $IMAGE bramble --profile=pi");
    docker.until("curl --fail http://127.0.0.1:3379/health && test -e own/IDENTITY");

    docker.sh("docker run -d --name first -v secure:/var/lib/bramble $IMAGE bramble init");
    docker.until("docker logs first | grep '^ *bramble join' && docker exec first bramblectl put lamp on");
    docker.sh("docker rm --force first");
    docker.sh("docker run -d --name secure -p 127.0.0.1:4379:2379 -v secure:/var/lib/bramble $IMAGE");
    assert_eq!(docker.until("docker exec secure bramblectl get lamp"), "lamp\non");
    docker.sh("! curl --fail http://127.0.0.1:4379/version");

    docker.is_healthy("own");
    docker.is_healthy("secure");
}

#[test]
fn three_members_follow_the_manual_and_survive_new_addresses() {
    let Some(docker) = Docker::with_image() else { return };
    add_compose_file(&docker);
    let leader = "docker compose exec two bramblectl status | awk '$3 == \"Leader\" { print $1; found = 1 } END { exit !found }'";
    let greeting = "docker compose exec two bramblectl get greeting --print-value-only";
    let is_whole = "docker compose exec two bramblectl status | grep 'tolerates 1 failure'";

    // Swarm starts the others only once the first is healthy.
    docker.sh("docker compose up --wait one");
    docker.sh("! docker compose exec one bramblectl endpoint health");

    let [start, stop, resume] = &blocks("Three members")[..] else { panic!("the page has other blocks") };
    docker.sh(start);
    let first = docker.until(leader);
    let other = if first == "two" { "one" } else { "two" };
    let stop =
        stop.replace("exec two", &format!("exec {other}")).replace("stop one", &format!("stop {first}"));
    assert_eq!(docker.sh(&stop), "greeting\nhello");
    let page = if other == "two" { "http://127.0.0.1:22379" } else { "http://127.0.0.1:2379" };
    docker.sh(&format!("curl --fail {page} | grep -i '<title>'"));
    docker.until(&format!(
        "curl --fail {page}/status.json | jq -r .verdict.text | grep '^{first} .*unreachable'"
    ));
    docker.sh(resume);
    docker.until(is_whole);

    // Another network takes the addresses that the members had.
    let address =
        "docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' bramble-two-1";
    let before = docker.sh(address);
    let (network, _) = before.rsplit_once('.').expect("an address");
    docker.sh(&format!("docker compose down && docker network create --subnet {network}.0/24 other"));
    docker.sh("docker compose up --wait");
    assert_ne!(docker.sh(address), before);
    assert_eq!(docker.until(greeting), "hello");
    docker.until(is_whole);

    let [save, restore, _] = &blocks("Back up and restore")[..] else { panic!("the page has other blocks") };
    docker.sh(&format!("{save}test -s monday.image"));
    docker.until("docker compose exec one bramblectl put greeting later");
    let restored = docker.sh(restore);
    assert!(!restored.contains("sudo") && !restored.contains("systemctl"), "{restored}");
    assert_eq!(docker.until(greeting), "hello");
    docker.until(is_whole);
}

/// Makes [`IMAGE`] name the last image that had its defaults as flags.
fn load_earlier_image(docker: &Docker) -> Option<()> {
    pack_release(Release::SEVENTH, &docker.path("earlier"))?;
    docker.sh(&format!("docker load -i earlier/*.oci.tar && docker tag localhost/bramble:0.1.4 {IMAGE}"));
    Some(())
}

#[test]
fn an_upgrade_keeps_each_store_of_the_earlier_image() {
    const OPEN: &str = "ALLOW_NONE_AUTHENTICATION=yes";

    let Some(docker) = Docker::start() else { return };
    let Some(()) = load_earlier_image(&docker) else { return };
    let services = format!(
        "name: upgrade
services:
  in-vain: {{image: '{IMAGE}', environment: [ETCD_DATA_DIR=/data, {OPEN}], volumes: ['data:/data']}}
  own-command: {{image: '{IMAGE}', environment: [{OPEN}], command: [bramble, --name=own]}}
  plain: {{image: '{IMAGE}', environment: [{OPEN}]}}
volumes: {{data: }}"
    );
    fs::write(docker.path("compose.yaml"), services).expect("written");
    let names = ["in-vain", "own-command", "plain"];
    let run = format!("docker run -d --name etcd -e {OPEN} -e ETCD_DATA_DIR=/data -v moved:/data $IMAGE");

    docker.sh(&format!("docker compose up -d --pull never && {run}"));
    for name in names {
        docker.until(&format!("docker compose exec {name} bramblectl put lamp {name}"));
    }
    docker.until("docker exec etcd bramblectl put lamp moved");
    docker.sh(blocks_of_page("CHANGELOG.md", "sh", "0.1.5")[0].as_str());

    docker.load_image();
    docker.sh(&format!("docker compose up --wait --pull never && docker rm --volumes etcd && {run}"));
    for name in names {
        docker.sh(&format!("docker compose exec {name} bramble --check-liveness"));
        assert_eq!(
            docker.until(&format!("docker compose exec {name} bramblectl get lamp")),
            format!("lamp\n{name}")
        );
    }
    docker.sh("docker compose logs in-vain | grep 'continues with the store in /var/lib/bramble'");
    assert_eq!(docker.until("docker exec etcd bramblectl get lamp"), "lamp\nmoved");
}
