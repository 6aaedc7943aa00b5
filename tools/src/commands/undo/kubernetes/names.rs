//! The names that kubectl uses for objects.
use bramble_core::shell;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::layout::{API_SERVICES, DEFINITIONS, ENDPOINTS, ObjectKey, SERVICES};
use super::root::KeyRoot;
use crate::cli::report::printable;

/// The resources that are stored under another name than kubectl's.
const RENAMED: [(&str, &str); 7] = [
    ("minions", "nodes"),
    ("ingress", "ingresses"),
    ("controllers", "replicationcontrollers"),
    (SERVICES, "services"),
    (ENDPOINTS, "endpoints"),
    (DEFINITIONS, "customresourcedefinitions"),
    (API_SERVICES, "apiservices"),
];
/// From `kubectl api-resources`.
const SHORT_NAMES: [(&str, &str); 26] = [
    ("cj", "cronjobs"),
    ("cm", "configmaps"),
    ("crd", "customresourcedefinitions"),
    ("crds", "customresourcedefinitions"),
    ("csr", "certificatesigningrequests"),
    ("deploy", "deployments"),
    ("ds", "daemonsets"),
    ("ep", "endpoints"),
    ("hpa", "horizontalpodautoscalers"),
    ("ing", "ingresses"),
    ("limits", "limitranges"),
    ("netpol", "networkpolicies"),
    ("no", "nodes"),
    ("ns", "namespaces"),
    ("pc", "priorityclasses"),
    ("pdb", "poddisruptionbudgets"),
    ("po", "pods"),
    ("pv", "persistentvolumes"),
    ("pvc", "persistentvolumeclaims"),
    ("quota", "resourcequotas"),
    ("rc", "replicationcontrollers"),
    ("rs", "replicasets"),
    ("sa", "serviceaccounts"),
    ("sc", "storageclasses"),
    ("sts", "statefulsets"),
    ("svc", "services"),
];

impl<'a> ObjectKey<'a> {
    /// Returns kubectl's plural, and the group of a custom resource.
    fn plural_and_group(&self) -> (&'a str, Option<&'a str>) {
        match (RENAMED.iter().find(|(stored, _)| *stored == self.resource), self.resource.split_once('/')) {
            (Some((_, plural)), _) => (plural, None),
            (None, Some((group, plural))) => (plural, Some(group)),
            (None, None) => (self.resource, None),
        }
    }

    /// Returns `KIND/NAME`, as kubectl takes it.
    fn kubectl_name(&self) -> String {
        match self.plural_and_group() {
            (plural, Some(group)) => format!("{plural}.{group}/{}", self.name),
            (plural, None) => format!("{}/{}", singular(plural), self.name),
        }
    }

    /// Returns the arguments that name the object in one API version.
    pub(super) fn kubectl_arguments(&self, api_version: &str) -> Vec<String> {
        let (plural, _) = self.plural_and_group();
        let resource = match api_version.split_once('/') {
            Some((group, version)) => format!("{plural}.{version}.{group}"),
            None => plural.to_owned(),
        };
        let namespace = self.namespace.map(|name| format!("--namespace={name}"));
        [format!("{resource}/{}", self.name)].into_iter().chain(namespace).collect()
    }

    /// Returns the path of a list that has only this object.
    pub(super) fn list_path(&self, api_version: &str) -> String {
        let (plural, _) = self.plural_and_group();
        let api = if api_version.contains('/') { "apis" } else { "api" };
        let namespace = self.namespace.map(|name| format!("/namespaces/{name}")).unwrap_or_default();
        let selector = format!(
            "metadata.name={}",
            self.name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=")
        );
        format!(
            "/{api}/{api_version}{namespace}/{plural}?fieldSelector={}",
            utf8_percent_encode(&selector, NON_ALPHANUMERIC)
        )
    }

    /// Returns whether kubectl would take `typed` for the resource of this object. `kind` is the one in its value.
    pub(crate) fn is_of(&self, typed: &str, kind: Option<&str>) -> bool {
        let typed = typed.to_lowercase();
        let (word, typed_group) = typed.split_once('.').unwrap_or((&typed, ""));
        let (plural, group) = self.plural_and_group();

        // A version may precede the group.
        let is_in_group = match group {
            _ if typed_group.is_empty() => true,
            Some(group) => typed_group.ends_with(group),
            None => is_built_in_group(typed_group),
        };
        is_in_group
            && (word == plural
                || word == singular(plural)
                || kind.is_some_and(|kind| kind.eq_ignore_ascii_case(word))
                || SHORT_NAMES.contains(&(word, plural)))
    }

    /// Returns whether kubectl prefers this object's resource to a custom one with the same name.
    pub(crate) fn is_built_in(&self) -> bool {
        self.plural_and_group().1.is_none()
    }

    /// Returns the command that deletes the object.
    pub(crate) fn delete_command(&self) -> String {
        let namespace =
            self.namespace.map(|name| shell::command(" --namespace={}", &[&name])).unwrap_or_default();
        format!("kubectl delete{namespace} {}", shell::quoted(&self.kubectl_name()))
    }
}

impl KeyRoot {
    /// Returns printable text for a key: `secret/db in shop`, or the key itself if it is no object.
    pub(crate) fn describe(&self, key: &[u8]) -> String {
        let Some(object) = self.name_of(key) else { return printable(key) };
        let name = printable(object.kubectl_name().as_bytes());
        match object.namespace {
            Some(namespace) => format!("{name} in {}", printable(namespace.as_bytes())),
            None => name,
        }
    }
}

/// Returns whether a word is the short name of a built-in resource.
pub(crate) fn is_short_name(word: &str) -> bool {
    SHORT_NAMES.iter().any(|(short, _)| *short == word)
}

/// The keys of built-in resources lack their group. The group of a custom resource has a dot, and does not end in `k8s.io`
/// unless Kubernetes has approved it.
fn is_built_in_group(typed: &str) -> bool {
    let is_version = |word: &str| {
        word.strip_prefix('v').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
    };
    let group =
        typed.split_once('.').filter(|(first, _)| is_version(first)).map_or(typed, |(_, group)| group);
    !group.contains('.') || group.ends_with(".k8s.io")
}

/// Returns the singular by rules that hold for all built-in resources.
fn singular(plural: &str) -> String {
    if let Some(stem) = plural.strip_suffix("ies") {
        format!("{stem}y")
    } else if let Some(stem) = plural.strip_suffix("sses") {
        format!("{stem}ss")
    } else if plural == "endpoints" {
        plural.to_owned()
    } else {
        plural.strip_suffix('s').unwrap_or(plural).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_have_the_names_of_kubectl() {
        let root = KeyRoot(Some("/r/".to_owned()));
        let cases: [(&str, &str, &[&str]); 6] = [
            ("minions/pi1", "node/pi1", &["no", "Node", "nodes", "nodes.v1."]),
            ("services/specs/shop/web", "service/web in shop", &["svc", "service"]),
            ("ingress/shop/web", "ingress/web in shop", &["ing", "ingresses.networking.k8s.io"]),
            ("networkpolicies/shop/web", "networkpolicy/web in shop", &["netpol", "networkpolicy"]),
            ("example.com/geese/shop/a", "geese.example.com/a in shop", &["goose", "geese.v1.example.com"]),
            ("secrets/\x1b[2J/db", "secret/db in \"\\x1b[2J\"", &["secret"]),
        ];

        for (path, shown, spellings) in cases {
            let key = format!("/r/{path}");
            let object = root.name_of(key.as_bytes()).expect("an object");
            assert_eq!(root.describe(key.as_bytes()), shown);
            assert!(spellings.iter().all(|typed| object.is_of(typed, Some("Goose"))), "{path}");
            assert!(!object.is_of("endpoints", None) && !object.is_of("geese.example.org", None), "{path}");
            assert!(!object.is_of("nodes.longhorn.io", None), "{path}");
        }
    }
}
