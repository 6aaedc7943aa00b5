//! Settings: etcd's flags, `ETCD_*` environment and YAML file, parsed and checked once.
//!
//! ```text
//! table: names and kinds ─► sources, file: text by name ─► check: `Settings`
//! ```
//! This module writes no files, and only `own_address`, `secure` and `discovery` access the network.
mod auth;
mod backups;
mod check;
mod cluster;
pub(crate) mod command_line;
mod container;
mod discovery;
mod earlier_data;
mod embedded;
pub(crate) mod error;
mod file;
mod gates;
pub(crate) mod help;
mod installed;
pub(crate) mod invitation;
pub(crate) mod invited;
pub(crate) mod live;
mod log;
mod new_card;
mod origin;
mod own_address;
mod resolved;
mod root_password;
mod schedule;
mod secret;
mod secure;
mod service;
pub(crate) mod settings;
pub(crate) mod sources;
mod srv;
mod tls;
pub(crate) mod urls;
mod values;
mod variable_names;

pub use auth::{AuthSettings, JwtSettings, SignMethod, TokenKind};
pub use backups::{BackupSettings, RemoteBackupSettings};
#[doc(inline)]
pub use bramble_machine::media::Media;
#[doc(inline)]
pub use bramble_retention::{BackupPeriods, Retention, RetentionError};
use bramble_setup::settings::table;
pub(crate) use command_line::{InvalidSettings, ServerCommand};
pub(crate) use embedded::Overrides;
pub use error::ConfigError;
pub(crate) use invited::short_address;
pub(crate) use live::{LiveSettings, UploadSettings};
pub use origin::{Origin, Source};
pub(crate) use resolved::Settings;
pub(crate) use root_password::{PASSWORD_BYTES_MAX, RootPassword};
pub use schedule::{Schedule, ScheduleError};
pub(crate) use secure::SecureSetup;
pub use settings::{
    AutoCompaction, ClientTls, ClusterSettings, Config, InitialMember, LogFormat, LogLevel, LogOutput,
    LogRotation, LogSettings, MEMORY_MIN_BYTES, MetricsDetail, PeerFiles, Profile, SelfSigned, TlsVersion,
};
pub use sources::Notice;
pub use urls::{ListenAddr, ListenUrl};
