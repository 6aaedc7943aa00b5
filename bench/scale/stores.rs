//! The stores on which everything is timed, as the writes that produce them.
use std::fmt::Display;
use std::time::UNIX_EPOCH;

use prost::encoding::{bytes, uint64};

/// Every store changes or deletes this key after its first backup.
pub(crate) const SLIPPED_KEY: &str = "/registry/configmaps/kiosk/app";
/// The last write of every store creates this key.
pub(crate) const LAST_KEY: &str = "/registry/services/specs/kiosk/last";
/// The lease of the events.
pub(crate) const EVENT_LEASE: i64 = 1;
pub(crate) const LEASE_TTL_S: i64 = 24 * 3600;

const RESOURCES: [&str; 4] = ["configmaps", "deployments", "roles", "secrets"];
const DATA_BYTES: usize = 512;
/// The size of the store whose backups grow in number, and the objects that count as one backup.
const OBJECTS_PER_BACKUP: usize = 200;

/// What grows with the size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Shape {
    /// Half of the objects are in one namespace, which is deleted
    Deletion,
    /// One key is written as often as the others together
    HotKey,
    /// Each namespace has four objects; all are deleted at once, and half of them stay terminating
    Namespaces,
    /// A store of constant size, with an edit before each of its backups
    Backups,
}

pub(crate) enum Write {
    Put { key: String, value: Vec<u8>, lease: i64 },
    Delete { key: String },
    Grant { lease: i64 },
}

/// Writes that may happen in any order. Each has a revision of its own, as under Kubernetes.
pub(crate) type Step = Vec<Write>;

/// The life of a store.
pub(crate) struct Story {
    /// The steps before the first backup.
    pub(crate) filling: Vec<Step>,
    /// The steps that an owner would undo.
    pub(crate) slip: Vec<Step>,
    pub(crate) has_backup_after_each_step: bool,
}

impl Story {
    pub(crate) fn of(shape: Shape, size: usize) -> Story {
        // The slip deletes the namespaces in `emptied`, and leaves those in `stuck` terminating.
        let mut emptied = vec!["shop".to_owned()];
        let mut stuck: Vec<String> = Vec::new();
        let (kept, mut contents): (Vec<String>, Vec<String>) = match shape {
            Shape::Deletion => (objects("kiosk", size / 2), objects("shop", size / 2)),
            Shape::HotKey => (objects("shop", size / 2), Vec::new()),
            Shape::Backups => (objects("shop", OBJECTS_PER_BACKUP), Vec::new()),
            Shape::Namespaces => {
                emptied.extend((1..size / 10).map(|number| format!("preview-{number}")));
                stuck.extend((0..size / 10).map(|number| format!("team-{number}")));
                let objects_in = |names: &[String]| names.iter().flat_map(|name| objects(name, 4)).collect();
                (objects_in(&stuck), objects_in(&emptied))
            }
        };
        contents.push(SLIPPED_KEY.to_owned());

        let namespaces: Vec<String> = emptied.iter().chain(&stuck).map(|name| namespace_key(name)).collect();
        let filling = vec![
            put_all(&["kube-system", "kiosk"].map(namespace_key)),
            (0..=kept.len() as i64 / 10).map(|number| Write::Grant { lease: EVENT_LEASE + number }).collect(),
            put_all(&namespaces),
            put_all(&kept),
            put_all(&contents),
            (0..kept.len() / 5).map(event).chain([event("last")]).collect(),
        ];

        let edit = |number: usize| put(SLIPPED_KEY, number as u64 + 1, false);
        let mut slip: Vec<Step> = match shape {
            Shape::HotKey => vec![(0..size / 2).map(edit).collect()],
            Shape::Backups => {
                (0..size.div_ceil(OBJECTS_PER_BACKUP)).map(|number| vec![edit(number)]).collect()
            }
            Shape::Deletion | Shape::Namespaces => vec![
                namespaces.iter().map(|key| put(key, 0, true)).collect(),
                contents.into_iter().map(|key| Write::Delete { key }).collect(),
                emptied.iter().map(|name| Write::Delete { key: namespace_key(name) }).collect(),
            ],
        };
        slip.push(vec![put(LAST_KEY, 0, false)]);
        Story { filling, slip, has_backup_after_each_step: shape == Shape::Backups }
    }
}

fn namespace_key(name: &str) -> String {
    format!("/registry/namespaces/{name}")
}

fn objects(namespace: &str, count: usize) -> Vec<String> {
    let resources = RESOURCES.iter().cycle().take(count);
    resources
        .enumerate()
        .map(|(number, resource)| format!("/registry/{resource}/{namespace}/web-{number}"))
        .collect()
}

fn put_all(keys: &[String]) -> Step {
    keys.iter().map(|key| put(key, 0, false)).collect()
}

fn put(key: &str, edition: u64, is_terminating: bool) -> Write {
    Write::Put { key: key.to_owned(), value: object(key, edition, is_terminating), lease: 0 }
}

fn event(name: impl Display) -> Write {
    let key = format!("/registry/events/kiosk/web-{name}");
    Write::Put { value: object(&key, 0, false), key, lease: EVENT_LEASE }
}

/// Returns an object as an API server stores it. The numbers of the fields are those of k8s.io/apimachinery.
fn object(key: &str, edition: u64, is_terminating: bool) -> Vec<u8> {
    let mut now = Vec::new();
    uint64::encode(1, &UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), &mut now);

    let name = key.rsplit('/').next().unwrap_or_default();
    let managed_fields = [field(1, b"kubectl"), field(4, &now)].concat();
    let mut metadata =
        [field(1, name.as_bytes()), field(5, key.as_bytes()), field(17, &managed_fields)].concat();
    if is_terminating {
        metadata.extend(field(9, &now));
    }

    let seed = key.bytes().fold(edition, |seed, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
    let message = [field(1, &metadata), field(2, &bramble_bench::value(seed, DATA_BYTES))].concat();
    [b"k8s\0".to_vec(), field(2, &message)].concat()
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(number, &content.to_vec(), &mut encoded);
    encoded
}
