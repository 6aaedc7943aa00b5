//! What the chart renders for its values, without a cluster.
use std::fs;

use bramble_tests::tools;
use serde_json::{Value, json};

use super::assert_has;
use super::helm::{Helm, PASSWORD, VERSION, chart};

#[test]
fn a_value_that_would_have_no_effect_is_refused_by_name() {
    let Some(helm) = Helm::new() else { return };

    for (settings, name) in [
        ("replicaCont=3", "replicaCont"),
        ("replicaCount=2", "replicaCount"),
        ("clusterDomain=", "clusterDomain"),
        ("persistence.size=", "persistence/size"),
        ("volumePermissions.image.repository=", "image/repository"),
        ("volumePermissions.image.tag=", "image/tag"),
        ("auth.client.certFilename=", "client/certFilename"),
        ("auth.peer.certKeyFilename=", "peer/certKeyFilename"),
        ("auth.client.secureTransprt=true", "secureTransprt"),
        ("networkPolicy.allowExternal=false", "allowExternal"),
        ("image.debug=true", "debug"),
        ("image.tag=3.5.21,image.digest=sha256:0", "image.digest"),
        ("service.port=1234,service.ports.client=2379", "service.ports.client"),
        ("auth.client.secureTransport=auto", "client/secureTransport"),
        ("disasterRecovery.enabled=true", "disasterRecovery"),
        ("removeMemberOnContainerTermination=true", "removeMemberOnContainerTermination"),
        ("auth.token.enabled=true", "token"),
        ("auth.peer.useAutoTLS=true", "useAutoTLS"),
        ("auth.client.secureTransport=true", "auth.client.existingSecret"),
        ("auth.client.enableAuthentication=true", "auth.client.secureTransport"),
        ("auth.peer.secureTransport=false,auth.peer.existingSecret=peers", "auth.peer.secureTransport"),
        ("auth.tls.enabled=true", "auth.tls.enabled"),
        ("auth.peer.secureTransport=false,peer.secureTransport=true", "auth.peer.secureTransport"),
        ("auth.rbac.create=false,auth.rbac.rootPassword=sesame", "auth.rbac.rootPassword"),
        ("auth.rbac.create=false,auth.rbac.allowNoneAuthentication=false", "allowNoneAuthentication"),
        ("auth.rbac.enabled=false", "auth.rbac.create"),
        ("image.repository=bitnami/etcd,image.digest=sha256:0", "image.digest"),
        ("backups.url=s3://bucket", "BRAMBLE_BACKUP_PASSPHRASE"),
        ("backups.url=sftp://host/path,backups.encryptTo=none", "backups/url"),
        ("backups.url=file:///tmp/backups,backups.encryptTo=none", "extraVolumeMounts"),
        ("backups.url=s3://KEY:a/plum@bucket,backups.encryptTo=none", "backups.url has a password"),
        ("backups.url=s3://KEY:1/plum@bucket,backups.encryptTo=none", "backups.url has a password"),
        ("backups.url=webdavs://me:plum@nas/home,backups.encryptTo=none", "backups.url has a password"),
        ("backups.url=azblob://home?sig=plum,backups.encryptTo=none", "only the options"),
        ("backups.url=s3://home?endpoint=http://me:plum@nas,backups.encryptTo=none", "only the options"),
        ("backups.url=s3://a/x;s3://b/x,backups.encryptTo=none", "name only one"),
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

    for settings in [
        "auth.rbac.rootPassword=plum,recoverFrom=release-etcd-2",
        "auth.rbac.enabled=false,auth.rbac.create=false",
        "auth.rbac.enabled=false,auth.rbac.existingSecret=root",
        "auth.rbac.create=false,backups.url=webdavs://nas:8443/dav/me@example.org,backups.encryptTo=none",
        "auth.rbac.create=false,backups.url=s3://bucket/a:b@c?endpoint=http://nas:9000&region=eu,backups.encryptTo=none",
    ] {
        helm.succeeds(&format!("template release parent --set etcd.{}", settings.replace(',', ",etcd.")));
    }
}

/// Returns the path of each key in `values.yaml`.
fn all_keys() -> Vec<Vec<String>> {
    let text = fs::read_to_string(tools::workspace().join("server/package/chart/values.yaml")).expect("read");
    let mut path: Vec<String> = Vec::new();
    let mut keys = Vec::new();
    for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let Some((indented, _)) = line.split_once(':') else { continue };
        let key = indented.trim_start();
        path.truncate((indented.len() - key.len()) / 2);
        path.push(key.to_owned());
        keys.push(path.clone());
    }
    keys
}

fn with_blank(values: &Value, path: &[String]) -> Value {
    let mut values = values.clone();
    *path.iter().fold(&mut values, |parent, key| &mut parent[key]) = Value::Null;
    values
}

fn without(values: &Value, path: &[String]) -> Value {
    let mut values = values.clone();
    let (key, parents) = path.split_last().expect("a key");
    if let Some(Value::Object(parent)) =
        parents.iter().try_fold(&mut values, |parent, key| parent.get_mut(key))
    {
        parent.remove(key);
    }
    values
}

/// Checks each key beside these values. `render` gets the values of our chart.
fn assert_blanks_are_defaults_or_refused(values: &Value, render: impl Fn(&Value) -> Result<String, String>) {
    let usual = render(values);
    assert!(usual.is_ok(), "{usual:?}");

    let mut wrong = Vec::new();
    for path in all_keys() {
        let blank = render(&with_blank(values, &path));
        let others = without(values, &path);
        let key = path.last().expect("a key");

        let is_right = match &blank {
            Err(text) if text.contains(&format!("missing property '{key}'")) => true,
            Err(text) if text.contains(&format!("/{}': ", path.join("/"))) => true,
            _ if others == *values => blank == usual,
            _ => blank == render(&others),
        };
        if !is_right {
            wrong.push(format!("{}: {}", path.join("."), blank.err().unwrap_or_default()));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_blank_value_beside_the_defaults_is_the_default_or_is_refused_by_name() {
    let Some(helm) = Helm::new() else { return };
    let values = json!({"auth": {"rbac": {"rootPassword": "plum"}}});
    assert_blanks_are_defaults_or_refused(&values, |values| {
        helm.run(&format!("template release {} {}", chart(), helm.values(values)))
    });
}

#[test]
fn a_blank_value_of_a_dependency_with_all_features_is_the_default_or_is_refused_by_name() {
    let Some(helm) = Helm::new() else { return };
    let values = json!({
        "auth": {
            "rbac": {"existingSecret": "root"},
            "client": {"secureTransport": true, "existingSecret": "clients"},
            "peer": {"existingSecret": "peers"},
        },
        "backups": {"url": "s3://bucket/path", "existingSecret": "backups"},
        "persistentVolumeClaimRetentionPolicy": {"enabled": true},
        "volumePermissions": {"enabled": true},
        "service": {"type": "NodePort"},
        "metrics": {"serviceMonitor": {"enabled": true}, "prometheusRule": {"enabled": true}},
    });
    assert_blanks_are_defaults_or_refused(&values, |values| {
        helm.run(&format!("template release parent {}", helm.values(&json!({"etcd": values}))))
    });
}

#[test]
fn what_names_etcds_image_gives_way_to_brambles() {
    let Some(helm) = Helm::new() else { return };
    let default = format!("localhost/bramble:{VERSION}");

    for (settings, image) in [
        ("image.tag=3.5.21-debian-12-r5", default.as_str()),
        ("image.tag=v3.6.4,image.registry=docker.io", &default),
        ("image.repository=bitnamilegacy/etcd,image.tag=latest", &default),
        ("image.repository=example/bramble,image.tag=3.5.25-r1", &format!("example/bramble:{VERSION}")),
        ("image.repository=example/bramble,image.tag=3f2a1c", "example/bramble:3f2a1c"),
        ("image.tag=0.3.1", "localhost/bramble:0.3.1"),
    ] {
        let manifest = helm.succeeds(&format!("template release {} {PASSWORD} --set {settings}", chart()));
        assert_has(&manifest, &[&format!("image: \"{image}\"")]);
    }
}

#[test]
fn values_of_bitnamis_chart_12_have_their_effect() {
    let Some(helm) = Helm::new() else { return };
    let values = helm.values(&json!({
        "service": {"type": "NodePort", "ports": {"client": 12379}, "nodePorts": {"client": 31379}},
        "persistentVolumeClaimRetentionPolicy": {"enabled": true, "whenScaled": "Delete"},
    }));

    let manifest = helm.succeeds(&format!("template release {} {PASSWORD} {values}", chart()));
    assert_has(&manifest, &["port: 12379", "nodePort: 31379", "whenDeleted: Retain", "whenScaled: Delete"]);
}

#[test]
fn openshift_chooses_the_user_and_the_groups() {
    let Some(helm) = Helm::new() else { return };
    let openshift = "--api-versions=security.openshift.io/v1";
    let adapt = "--set=global.compatibility.openshift.adaptSecurityContext";

    for (options, has_ids) in [
        (String::new(), true),
        (openshift.to_owned(), false),
        (format!("{openshift} {adapt}=disabled"), true),
        (format!("{adapt}=force"), false),
    ] {
        let manifest = helm.succeeds(&format!(
            "template release {} {PASSWORD} --set=containerSecurityContext.runAsUser=7 {options}",
            chart()
        ));
        for field in ["runAsUser: ", "runAsGroup: ", "fsGroup: "] {
            assert_eq!(manifest.contains(field), has_ids, "{field} with {options}");
        }
        assert_has(&manifest, &["runAsNonRoot: true", "readOnlyRootFilesystem: true"]);
    }
}

#[test]
fn a_new_store_that_is_closed_to_clients_has_tls_between_members_in_every_rendering() {
    let Some(helm) = Helm::new() else { return };
    let certificates =
        "auth.client.secureTransport=true,auth.client.existingSecret=a,auth.client.enableAuthentication=true";

    for (settings, scheme) in [
        ("auth.rbac.existingSecret=root", "https"),
        (&format!("auth.rbac.create=false,{certificates}"), "https"),
        ("auth.rbac.create=false,auth.peer.secureTransport=true", "https"),
        ("auth.rbac.create=false,auth.peer.existingSecret=peers", "https"),
        ("auth.rbac.create=false", "http"),
        ("auth.rbac.existingSecret=root,auth.peer.secureTransport=false", "http"),
    ] {
        let render = || helm.succeeds(&format!("template release {} --set {settings}", chart()));
        let manifest = render();
        assert_has(&manifest, &[&format!("release-bramble-0={scheme}://")]);
        assert_eq!(manifest, render());
    }
}
