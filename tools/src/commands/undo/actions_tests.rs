//! Which changes form one action.
use std::collections::HashMap;

use bramble_core::types::{KeyValue, LeaseId};
use bytes::Bytes;
use serde_json::{Value, json};

use super::actions::actions;
use super::journal::{Journal, KeyWrite, TimeRange};
use super::kubernetes::KeyRoot;
use super::versions::Version;

const START_S: u64 = 1_800_000_000;

/// A store whose writes go into a journal. Keys without a leading `!` are below `/r/`.
struct Story {
    journal: Journal,
    objects: HashMap<String, (KeyValue, Value)>,
    revision: i64,
    now_s: u64,
    /// Whether the store notes the time of each revision, which etcd does not.
    has_clock: bool,
}

impl Story {
    /// Takes steps such as `put KEY by=NAME owner=KEY`, `status KEY`, `end KEY`, `del KEY...` and `wait SECONDS`. The keys
    /// that are not put first exist from the start.
    fn tell(steps: &str, has_clock: bool) -> Story {
        let mut story = Story {
            journal: Journal::default(),
            objects: HashMap::new(),
            revision: 0,
            now_s: START_S,
            has_clock,
        };
        story.journal.root = KeyRoot(Some("/r/".to_owned()));

        let (given, steps) = steps.split_once('|').expect("what exists, and what happens");
        given.split(';').for_each(|step| story.step(&format!("put {step}")));
        story.revision = 100;
        story.now_s += 1000;
        steps.split(';').for_each(|step| story.step(step));
        story
    }

    fn step(&mut self, step: &str) {
        let words: Vec<&str> = step.split_whitespace().collect();
        if let ["wait", seconds] = words[..] {
            return self.now_s += seconds.parse::<u64>().expect("seconds");
        }

        self.revision += 1;
        if words[0] == "del" {
            return words[1..].iter().for_each(|path| self.delete(path));
        }

        let time = jiff::Timestamp::from_second(self.now_s as i64).expect("a time").to_string();
        let new = json!({ "metadata": { "uid": words[1], "namespace": "a", "managedFields": [] } });
        let mut object = self.objects.get(words[1]).map_or(new, |(_, object)| object.clone());
        match words[0] {
            "put" => object["spec"] = self.revision.into(),
            "status" => object["status"] = self.revision.into(),
            "end" => object["metadata"]["deletionTimestamp"] = time.clone().into(),
            "cancel" => object["metadata"]["deletionTimestamp"] = Value::Null,
            other => panic!("{other}"),
        }

        let metadata = &mut object["metadata"];
        let mut lease = LeaseId::NONE;
        for (name, value) in words[2..].iter().filter_map(|word| word.split_once('=')) {
            match name {
                "by" => {
                    let stamps = metadata["managedFields"].as_array_mut().expect("a list");
                    stamps.retain(|stamp| stamp["manager"] != value);
                    stamps.push(json!({ "manager": value, "time": time }));
                }
                "owner" => metadata["ownerReferences"] = json!([{ "uid": value }]),
                "release" => {
                    metadata["annotations"] =
                        json!({ "meta.helm.sh/release-name": value, "meta.helm.sh/release-namespace": "a" })
                }
                "record" => metadata["labels"] = json!({ "owner": "helm", "name": "web", "status": value }),
                "hook" => metadata["annotations"] = json!({ "helm.sh/hook": value }),
                "lease" => lease = LeaseId(1),
                other => panic!("{other}"),
            }
        }
        self.put(words[1], object, lease);
    }

    fn put(&mut self, path: &str, object: Value, lease: LeaseId) {
        let earlier = self.objects.get(path).map(|(kv, _)| kv);
        let kv = KeyValue {
            key: Bytes::from(path.strip_prefix('!').map_or_else(|| format!("/r/{path}"), str::to_owned)),
            create_revision: earlier.map_or(self.revision, |kv| kv.create_revision),
            mod_revision: self.revision,
            version: earlier.map_or(1, |kv| kv.version + 1),
            value: if path.contains("/sh.helm.") || path.ends_with("/encrypted") {
                format!("k8s:enc:aescbc:v1:key:{object}").into()
            } else {
                object.to_string().into()
            },
            lease,
        };
        self.objects.insert(path.to_owned(), (kv.clone(), object));
        self.add(Version { tombstone: false, kv });
    }

    fn delete(&mut self, path: &str) {
        let (kv, _) = self.objects.remove(path).expect(path);
        self.add(Version { tombstone: true, kv: KeyValue { mod_revision: self.revision, ..kv } });
    }

    fn add(&mut self, version: Version) {
        let time = if self.has_clock { TimeRange::at(self.now_s) } else { TimeRange::default() };
        self.journal.add(KeyWrite::of(version, None).expect("nothing is kept"), time);
    }

    /// Returns the numbers of the steps in each action, counted from 1 without the waits.
    fn actions(&self) -> String {
        let mut texts: Vec<String> = Vec::new();
        let all = actions(&self.journal, self.now_s);
        for action in all.iter().filter(|action| action.first(&self.journal).revision > 100) {
            let mut steps: Vec<i64> =
                action.all().map(|index| self.journal.changes[index].revision - 100).collect();
            steps.sort_unstable();
            texts.push(steps.iter().map(i64::to_string).collect());
        }
        texts.join(" ")
    }
}

const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/routes.x.io";

#[test]
fn changes_form_one_action_only_if_they_belong_together() {
    let cases = [
        ("one command", "secrets/a/1; secrets/a/2 | del secrets/a/1; wait 1; del secrets/a/2", "12"),
        ("a pause", "secrets/a/1; secrets/a/2 | del secrets/a/1; wait 2; del secrets/a/2", "1 2"),
        ("two namespaces", "secrets/a/1; secrets/b/1 | del secrets/a/1; del secrets/b/1", "1 2"),
        ("two cluster-wide kinds", "minions/n; clusterroles/r | del minions/n; del clusterroles/r", "1 2"),
        (
            "an edit and a deletion",
            "secrets/a/1; secrets/a/2 | put secrets/a/1 by=me; del secrets/a/2",
            "1 2",
        ),
        (
            "an apply beside another writer",
            "secrets/a/1; secrets/a/2 | put secrets/a/1 by=me; put secrets/a/2 by=you; put secrets/b/3 by=me",
            "13 2",
        ),
        (
            "two edits of one object",
            "secrets/a/1 | put secrets/a/1 by=me; wait 1; put secrets/a/1 by=me",
            "1 2",
        ),
        (
            "what controllers write",
            "deployments/a/d; secrets/a/s owner=x | status deployments/a/d; put deployments/a/d by=k3s; \
             put replicasets/a/r owner=x; put secrets/a/s by=operator; put leases/a/l by=me; put serviceaccounts/a/default",
            "",
        ),
        (
            "a controller that writes twice a second",
            "minions/n | put minions/n by=k3s; put minions/n by=k3s",
            "",
        ),
        ("a removed field, which shows no writer", "minions/n by=k3s | put minions/n", "1"),
        ("an edit of an owned object", "secrets/a/s owner=x | put secrets/a/s by=kubectl-edit", "1"),
        (
            "an owner, with an unrelated deletion in between",
            "deployments/a/d; replicasets/a/r owner=deployments/a/d; pods/a/p owner=replicasets/a/r; secrets/a/s | \
             del deployments/a/d; wait 9; del secrets/a/s; del replicasets/a/r; wait 30; del pods/a/p",
            "134 2",
        ),
        (
            "a namespace, with an unrelated deletion in between",
            "namespaces/a; secrets/a/s; secrets/b/s | end namespaces/a; wait 5; del secrets/b/s; del secrets/a/s; wait 60; \
             del namespaces/a",
            "134 2",
        ),
        (
            "a namespace after its objects",
            "namespaces/a; secrets/a/old; secrets/a/s | del secrets/a/old; wait 5; del secrets/a/s; end namespaces/a",
            "1 23",
        ),
        (
            "a deletion in a namespace that was saved",
            "namespaces/a; secrets/a/s | end namespaces/a; wait 5; cancel namespaces/a; wait 5; del secrets/a/s",
            "1 3",
        ),
        (
            "a CRD before its objects",
            "CRD; x.io/routes/a/1; x.io/routes/b/1; clusterrolebindings/admin | end CRD; del x.io/routes/a/1; \
             del clusterrolebindings/admin; del x.io/routes/b/1; del CRD",
            "1245 3",
        ),
        (
            "a CRD after its objects",
            "CRD; x.io/routes/a/1; x.io/routes/b/1; jobs/c/j | del x.io/routes/a/1; del jobs/c/j; del x.io/routes/b/1; del CRD",
            "134 2",
        ),
        (
            "a CRD long after its objects",
            "CRD; x.io/routes/a/1; x.io/routes/b/1 | del x.io/routes/a/1; wait 5; del x.io/routes/b/1; del CRD",
            "1 23",
        ),
        (
            "two namespaces and a CRD after their objects",
            "CRD; namespaces/a; namespaces/b; x.io/routes/a/1; secrets/b/s | del x.io/routes/a/1; del secrets/b/s; del CRD; \
             end namespaces/b; end namespaces/a",
            "135 24",
        ),
        (
            "helm uninstall",
            "secrets/a/v1 record=deployed; clusterroles/r release=web; pods/a/p release=web; pods/a/other | \
             put secrets/a/v1 record=uninstalling by=helm; wait 20; del clusterroles/r; del pods/a/other; wait 20; \
             del pods/a/p; put secrets/a/v1 record=uninstalled by=helm; del secrets/a/v1",
            "12456 3",
        ),
        (
            "helm upgrade, and a deletion of its object",
            "pods/a/p release=web | put secrets/a/v2 record=pending-upgrade by=helm; wait 9; put pods/a/p by=helm; \
             put secrets/a/v2 record=deployed; del pods/a/p",
            "123 4",
        ),
        (
            "helm upgrade with encrypted Secrets",
            "secrets/a/HELM1; secrets/a/encrypted; pods/a/p release=web; pods/a/old release=web | put secrets/a/HELM2; \
             put secrets/a/encrypted; put pods/a/p by=helm; del pods/a/old; wait 9; put secrets/a/HELM1; \
             put secrets/a/HELM2; put secrets/a/encrypted",
            "123456 7",
        ),
        (
            "helm uninstall with encrypted Secrets",
            "secrets/a/HELM1; clusterroles/r release=web | put secrets/a/HELM1; del clusterroles/r; put secrets/a/HELM1; \
             del secrets/a/HELM1",
            "1234",
        ),
        (
            "helm upgrade with hooks",
            "pods/a/p release=web | put secrets/a/v2 record=pending-upgrade by=helm; put secrets/a/v2; put jobs/a/h hook=pre by=helm; \
             wait 20; del jobs/a/h; put pods/a/p by=helm; put secrets/a/v2; put secrets/a/v2 record=deployed; put jobs/a/t hook=test",
            "1234567 8",
        ),
        (
            "helm uninstall with a hook",
            "secrets/a/v1 record=deployed; pods/a/p release=web | put secrets/a/v1 record=uninstalling by=helm; del pods/a/p; \
             put secrets/a/v1; put jobs/a/h hook=post by=helm; wait 20; del jobs/a/h; del secrets/a/v1",
            "123456",
        ),
        (
            "helm upgrade with encrypted Secrets and a hook",
            "secrets/a/HELM1; pods/a/p release=web | put secrets/a/HELM2; put secrets/a/HELM2; put jobs/a/h hook=pre by=helm; \
             wait 20; put pods/a/p by=helm; put secrets/a/HELM1; put secrets/a/HELM2",
            "123456",
        ),
        (
            "a Service and its Endpoints",
            "services/specs/a/s; services/endpoints/a/s | del services/specs/a/s; wait 5; del services/endpoints/a/s",
            "12",
        ),
        (
            "a deletion after helm uninstall",
            "secrets/a/HELM1; pods/a/p release=web | put secrets/a/HELM1; del secrets/a/HELM1; wait 9; del pods/a/p",
            "12 3",
        ),
        ("k3s's own manifests", "configmaps/a/c | put configmaps/a/c by=deploy@pi1", ""),
        ("two transactions", "!a/1; !a/2; !a/3 | del !a/1 !a/2; del !a/3", "11 2"),
        ("a loop over a folder", "!a/1; !a/2; !b/1 | del !a/1; del !a/2; del !b/1", "12 3"),
        ("the end of a lease", "!a/1 lease=1; !a/2 lease=1 | del !a/1 !a/2", ""),
        ("a prefix with a leased key", "!a/1; !a/2 lease=1 | del !a/1 !a/2", "11"),
    ];

    for (name, steps, expected) in cases {
        assert_eq!(
            Story::tell(&steps.replace("CRD", CRD).replace("HELM", "sh.helm.release.v1.web.v"), true)
                .actions(),
            expected,
            "{name}"
        );
    }
}

#[test]
fn without_the_times_of_revisions_leases_date_the_deletions() {
    let renew = "put leases/k/l by=k3s";
    let cases = [
        ("no dates at all", "!a/1; !a/2 | del !a/1; del !a/2".to_owned(), "1 2"),
        (
            "between two renewals",
            format!("secrets/a/1; secrets/a/2 | {renew}; del secrets/a/1; del secrets/a/2; wait 10; {renew}"),
            "23",
        ),
        (
            "renewals in between",
            format!(
                "secrets/a/1; secrets/a/2 | {renew}; del secrets/a/1; wait 2; {renew}; wait 2; {renew}; del secrets/a/2"
            ),
            "2 5",
        ),
        (
            "rare renewals",
            format!("secrets/a/1; secrets/a/2 | {renew}; del secrets/a/1; del secrets/a/2; wait 60; {renew}"),
            "2 3",
        ),
        (
            "a namespace after its objects",
            "namespaces/a; secrets/a/1; secrets/a/2 | del secrets/a/1; del secrets/a/2; del namespaces/a"
                .to_owned(),
            "123",
        ),
        (
            "a namespace after another action",
            "namespaces/a; secrets/a/1; secrets/a/2; secrets/b/1 | del secrets/a/1; del secrets/b/1; del secrets/a/2; \
             del namespaces/a"
                .to_owned(),
            "1 2 34",
        ),
    ];

    for (name, steps, expected) in cases {
        assert_eq!(Story::tell(&steps, false).actions(), expected, "{name}");
    }
}
