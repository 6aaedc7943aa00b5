//! The settings that the owner sets once for the whole cluster: those of the backups, the quota, and automatic compaction.
//!
//! ```text
//!   this board's flags and variables ─over─► the cluster's record ─over─► the defaults
//! ```
//! All settings are text under the names of their variables. The server and `bramblectl` both get the result from
//! [`resolve`].

pub mod names;
mod record;
mod resolution;
pub mod socket;
mod stored;

pub use record::{RecordChange, SettingsRecord, SettingsVersion, SharedSecrets, assignment};
pub use resolution::{ResolvedSettings, SettingOrigin, SettingValue, resolve};
pub use stored::{BackupMemory, StoredSettings};
