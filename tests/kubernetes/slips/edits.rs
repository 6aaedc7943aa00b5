//! Takes back edits beside an autoscaler, an operator, Helm and a second person.
//!
//! The search knows only what kubectl shows. After an undo, the slip is gone and all else is as it was, or the command has
//! written nothing and has failed. It may fail only if the slip's field was changed again, or if a name fits several edits.
use std::collections::BTreeMap;
use std::fs;

use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use serde_json::Value;

use super::shop::Shop;
use super::without_reports;
use crate::terminal::Terminal;

const CHART: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {team: shop}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, image: 'web:1', env: [{name: MODE, value: '{{ .Values.mode }}'}, {name: SIZE, value: small}]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: hook, annotations: {helm.sh/hook: 'pre-upgrade,post-upgrade', helm.sh/hook-delete-policy: hook-succeeded}}
";
const SET_UP: &str = r#"kubectl create namespace NAME; helm install web edited -n NAME --set mode=first
    kubectl autoscale deployment web -n NAME --min 1 --max 100
    owner=$(kubectl create configmap database -n NAME -o jsonpath={.metadata.uid})
    echo "{apiVersion: v1, kind: Secret, stringData: {password: made-up}, metadata: {name: login, labels: {team: shop},
      ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: database, uid: $owner}]}}" |
      sed '1i ---' | kubectl create -n NAME --field-manager operator -f -"#;

const WEB: &str = "deployment/web";
const LOGIN: &str = "secret/login";

/// A command that sets one field to a value with `NUMBER`, which rises with each edit.
#[derive(Clone, Copy, Debug)]
struct Edit {
    command: &'static str,
    object: &'static str,
    /// A JSON pointer.
    field: &'static str,
}

const HELM: Edit = Edit {
    command: "helm upgrade web edited -n NAME --force-conflicts --set mode=modeNUMBER",
    object: WEB,
    field: "/spec/template/spec/containers/0/env/0/value",
};
const AUTOSCALER: Edit = Edit {
    command: r#"kubectl patch hpa web -n NAME -p '{"spec": {"minReplicas": NUMBER}}'
        kubectl wait deployment/web -n NAME --for jsonpath={.spec.replicas}=NUMBER --timeout 5m"#,
    object: WEB,
    field: "/spec/replicas",
};
const OPERATOR: Edit = Edit {
    command: r#"kubectl patch secret login -n NAME --field-manager operator -p '{"stringData": {"password": "made-upNUMBER"}}'"#,
    object: LOGIN,
    field: "/data/password",
};
/// What a person does, on purpose or not.
const TYPED: [Edit; 6] = [
    Edit {
        command: "kubectl set image deployment/web web=web:NUMBER -n NAME",
        object: WEB,
        field: "/spec/template/spec/containers/0/image",
    },
    Edit {
        command: "kubectl set env deployment/web SIZE=sizeNUMBER -n NAME",
        object: WEB,
        field: "/spec/template/spec/containers/0/env/1/value",
    },
    Edit {
        command: "kubectl scale deployment/web --replicas NUMBER -n NAME",
        object: WEB,
        field: "/spec/replicas",
    },
    Edit {
        command: "kubectl label deployment/web team=teamNUMBER --overwrite -n NAME",
        object: WEB,
        field: "/metadata/labels/team",
    },
    Edit {
        command: "kubectl label secret/login team=teamNUMBER --overwrite -n NAME",
        object: LOGIN,
        field: "/metadata/labels/team",
    },
    Edit {
        command: r#"kubectl patch secret login -n NAME --field-manager k9s -p '{"stringData": {"password": "made-upNUMBER"}}'"#,
        object: LOGIN,
        field: "/data/password",
    },
];

struct EditedShop {
    shop: Shop,
    number: u32,
    _server: Server,
}

/// How a command has ended.
#[derive(Debug)]
struct Outcome {
    has_failed: bool,
    text: String,
}

impl EditedShop {
    fn start(setup: Setup) -> Option<EditedShop> {
        let programs = tools::helm_programs()?;
        tools::curl()?;
        let server = setup.start();
        let shop = Shop::start(&programs, Terminal::new()?, &server.url, "--etcd-compaction-interval=1h");

        shop.run("mkdir -p edited/templates; cp chart/Chart.yaml edited");
        fs::write(shop.terminal.dir().join("edited/templates/all.yaml"), CHART).expect("written");
        Some(EditedShop { shop, number: 1, _server: server })
    }

    fn install(&mut self, name: &str) {
        name.clone_into(&mut self.shop.name);
        self.number = 1;
        self.shop.run(SET_UP);
    }

    fn edit(&mut self, edit: Edit) {
        self.number += 1;
        self.shop.run(&edit.command.replace("NUMBER", &self.number.to_string()));
    }

    fn objects(&self) -> BTreeMap<&'static str, Value> {
        let list: Value =
            serde_json::from_str(&self.shop.run(&format!("kubectl get {WEB} {LOGIN} -n NAME -o json")))
                .expect("JSON");
        [WEB, LOGIN]
            .into_iter()
            .zip(list["items"].as_array().expect("a list").iter().map(without_reports))
            .collect()
    }

    fn field(&self, edit: Edit) -> Value {
        self.objects()[edit.object].pointer(edit.field).expect("the field").clone()
    }

    /// Returns the revision of the last edit of an object, as `history` shows it.
    fn last_edit(&self, object: &str) -> String {
        let log = self.shop.run(&format!("bramblectl history {object} -n NAME"));
        assert!(!log.contains("made-up") && !log.contains("bWFkZS11c") && !log.contains('#'), "{log}");
        let heading = log.lines().rfind(|line| !line.starts_with(' ')).expect("a change");
        heading.split(' ').next().expect("a word").to_owned()
    }

    fn attempt(&self, line: &str) -> Outcome {
        let text = self.shop.run(&format!("{line} 2>&1 || echo \"exit code $?\""));
        assert!(
            !text.contains("made-up") && !text.contains("bWFkZS11c") || line.contains("--values"),
            "{text}"
        );
        Outcome { has_failed: text.ends_with("exit code 1\n"), text }
    }

    /// Runs the last command that an outcome prints.
    fn follow(&self, outcome: &Outcome, program: &str) -> String {
        let command = outcome.text.lines().map(str::trim).rfind(|line| line.starts_with(program));
        self.shop.run(command.unwrap_or_else(|| panic!("no {program} in {}", outcome.text)))
    }
}

fn search(setup: Setup, seeds: u64) {
    let Some(mut shop) = EditedShop::start(setup) else { return };
    let first = Rng::first_seed();
    for seed in first..first + Rng::number("BRAMBLE_SLIPS").unwrap_or(seeds) {
        println!("BRAMBLE_SEED={seed} BRAMBLE_SLIPS=1");
        shop.install(&format!("edits{seed}"));
        undo_random_slip(&mut shop, &mut Rng::from_seed(seed));
    }
}

fn make_other_changes(shop: &mut EditedShop, rng: &mut Rng) {
    for _ in 0..rng.below(4) {
        let edit = [AUTOSCALER, OPERATOR, HELM, TYPED[rng.below(TYPED.len())]][rng.below(4)];
        println!("  {}", edit.command);
        shop.edit(edit);
    }
}

fn undo_random_slip(shop: &mut EditedShop, rng: &mut Rng) {
    make_other_changes(shop, rng);
    let slip = if rng.one_in(6) { HELM } else { TYPED[rng.below(TYPED.len())] };
    println!("  the slip: {}", slip.command);
    let good = shop.field(slip);
    shop.edit(slip);
    let bad = shop.field(slip);
    let revision = shop.last_edit(slip.object);
    make_other_changes(shop, rng);

    let mut expected = shop.objects();
    let mut outcome = shop.attempt(&format!("bramblectl undo {} -n NAME --yes", slip.object));
    if outcome.text.contains("Run the command of the change") {
        assert!(outcome.has_failed && shop.objects() == expected, "{outcome:?}");
        assert!(outcome.text.contains(&format!(" undo {revision}\n")), "{outcome:?}");
        outcome = shop.attempt(&format!("bramblectl undo {revision} --yes"));
    }
    println!("{}", outcome.text);

    let field =
        expected.get_mut(slip.object).and_then(|object| object.pointer_mut(slip.field)).expect("the field");
    let is_helms = slip.command == HELM.command;
    assert_eq!(outcome.has_failed, is_helms || *field != bad && *field != good, "{outcome:?}");
    if !outcome.has_failed {
        *field = good.clone();
    }
    assert_eq!(shop.objects(), expected, "{outcome:?}");

    if is_helms {
        shop.shop.run(&format!(
            "{} --force-conflicts",
            outcome.text.lines().find(|line| line.contains("helm rollback")).expect("a command")
        ));
        assert_eq!(shop.field(slip), good);
    }
}

#[test]
fn random_edits_are_reverted_beside_controllers() {
    search(Setup::bramble(), 30);
}

#[test]
fn random_edits_are_reverted_on_etcd() {
    let Some(setup) = Setup::plain_etcd() else { return };
    search(setup, 8);
}

#[test]
fn an_edit_is_shown_and_goes_back_only_through_the_api_server() {
    let Some(mut shop) = EditedShop::start(Setup::bramble()) else { return };
    shop.install("shop");
    // The API server records who scales only once somebody owns the replicas.
    shop.shop.run(r#"kubectl patch deployment web -n shop -p '{"spec": {"replicas": 2}}'"#);
    shop.edit(TYPED[0]);
    let slip = shop.last_edit(WEB);
    shop.edit(AUTOSCALER);
    shop.edit(AUTOSCALER);

    let log = shop.shop.run("bramblectl history deploy web -n shop");
    assert!(
        log.contains("  kubectl-set\n  spec.template.spec.containers[web].image: web:1 → web:2\n"),
        "{log}"
    );
    assert!(log.ends_with("  kube-controller-manager (scale)\n  spec.replicas: 3 → 4\n"), "{log}");

    // Without a kubectl that reaches this cluster, the printed command does the work.
    let slipped = shop.objects();
    let undo = format!("{} undo {slip} --yes", tools::bramblectl().display());
    for surroundings in ["PATH=/nonexistent", "KUBECONFIG=/dev/zero/none"] {
        let outcome = shop.attempt(&format!("{surroundings} {undo}"));
        assert!(outcome.has_failed && shop.objects() == slipped, "{outcome:?}");
    }
    shop.shop.run("bramblectl snapshot save copy.image; bramblectl snapshot restore copy.image --data-dir copy --keep-revisions");
    let copy = Setup::bramble().data_dir(&shop.shop.terminal.dir().join("copy")).start();
    let outcome =
        shop.attempt(&format!("kubectl create configmap later; ETCDCTL_ENDPOINTS={} {undo}", copy.url));
    assert!(outcome.text.contains("or a copy of this one") && shop.objects() == slipped, "{outcome:?}");

    shop.follow(&shop.attempt(&format!("PATH=/nonexistent {undo}")), "kubectl patch");
    assert_eq!([shop.field(TYPED[0]), shop.field(AUTOSCALER)], [Value::from("web:1"), 4.into()]);
    assert!(shop.shop.run(&undo).contains("nothing to write"));

    secret_keeps_its_later_password(&mut shop);
    definition_goes_back_unless_objects_need_it(&shop);
    upgrade_is_left_to_helm(&mut shop);
}

fn secret_keeps_its_later_password(shop: &mut EditedShop) {
    shop.edit(TYPED[4]);
    let label = shop.last_edit(LOGIN);
    shop.edit(OPERATOR);
    let rotation = shop.last_edit(LOGIN);
    let password = shop.field(OPERATOR);

    let outcome = shop.attempt(&format!("bramblectl undo {label} --yes"));
    assert!(
        outcome.text.contains(
            "By: kubectl-label\nrevert  secret/login in shop\n  metadata.labels.team: team5 → shop\n"
        ),
        "{outcome:?}"
    );
    assert_eq!([shop.field(TYPED[4]), shop.field(OPERATOR)], [Value::from("shop"), password.clone()]);

    assert!(
        shop.attempt(&format!("bramblectl undo {rotation} --dry-run"))
            .text
            .contains("data.password: (hidden) → (hidden)")
    );
    let password = password.as_str().expect("text");
    assert!(shop.shop.run("bramblectl history secret/login -n shop --values").contains(password));

    let cat = "bramblectl snapshot save image >/dev/null; bramblectl cat image secret/login -n shop -o yaml";
    assert!(shop.attempt(cat).text.contains("password: (hidden)"));
    assert!(shop.shop.run(&format!("{cat} --values | kubectl replace -f -")).contains("replaced"));
}

/// The API server stores a CRD in a version that it does not serve.
fn definition_goes_back_unless_objects_need_it(shop: &EditedShop) {
    let surroundings =
        include_str!("surroundings.yaml").rsplit("---").next().expect("the CRD").replace("NAME", "shop");
    fs::write(shop.shop.terminal.dir().join("crd.yaml"), surroundings).expect("written");
    let crd = "crd/routes.shop.example.com";
    let patch = |operations: &str| {
        shop.shop.run(&format!("kubectl patch {crd} --type json -p '{operations}' -o jsonpath={{.spec}}"))
    };
    let spec = shop
        .shop
        .run(&format!("kubectl create -f crd.yaml >/dev/null; kubectl get {crd} -o jsonpath={{.spec}}"));

    patch(
        r#"[{op: add, path: /spec/versions/0/additionalPrinterColumns, value: [{name: Open, type: boolean, jsonPath: .spec.open}]},
        {op: add, path: /spec/versions/0/schema/openAPIV3Schema/description, value: wrong}]"#,
    );
    shop.shop.run(&format!("bramblectl undo {crd} --yes"));
    assert_eq!(patch("[]"), spec);

    let upgraded = patch(
        r#"[{op: copy, from: /spec/versions/0, path: /spec/versions/1}, {op: add, path: /spec/versions/1/name, value: v2},
        {op: add, path: /spec/versions/0/storage, value: false}]"#,
    );
    let upgrade = shop.last_edit(crd);
    for (flag, reason) in [("", "storedVersions"), ("--overwrite", "has no version v2")] {
        let outcome = shop.attempt(&format!("bramblectl undo {upgrade} --yes {flag}"));
        assert!(outcome.has_failed && outcome.text.contains(reason), "{outcome:?}");
        assert_eq!(patch("[]"), upgraded);
    }
}

fn upgrade_is_left_to_helm(shop: &mut EditedShop) {
    shop.edit(HELM);
    let upgraded = shop.objects();
    let action = shop.shop.run("bramblectl undo -o json | jq -r '.actions[0].command'");

    let outcome = shop.attempt(&format!("{} --yes", action.trim().trim_start_matches("sudo ")));
    assert!(outcome.has_failed && shop.objects() == upgraded, "{outcome:?}");
    shop.follow(&outcome, "helm rollback");
    assert_eq!(shop.field(HELM), "first");
}
