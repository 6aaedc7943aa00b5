//! What Bramble knows about Kubernetes: kube-apiserver's storage format, kubectl's names, and what controllers do.
mod addresses;
mod cbor;
mod compression;
mod facts;
mod layout;
mod names;
mod object;
mod related;
mod rewrite;
mod root;
mod survey;

pub(super) use addresses::{ServiceAddress, reserve};
pub(super) use facts::{HelmRelease, ReleasePart, ValueFacts, WriterStamp};
pub(super) use layout::{CLAIMS, Container, DEFINITIONS, NAMESPACES, SERVICES};
pub(crate) use layout::{DEFAULT_ROOT, NamespaceKeys, ObjectKey, ROOT_MARKER, root_of};
pub(super) use object::is_being_deleted;
pub(crate) use object::uid_of;
pub(super) use related::{RelatedObject, related_objects};
pub(super) use rewrite::with_generation;
pub(crate) use root::KeyRoot;
pub(super) use survey::{ClusterSurvey, References, VolumeState};
