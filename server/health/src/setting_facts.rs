//! What a member reports about the settings that its cluster can set. It contains no secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The shared settings on one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsFacts {
    /// The number of changes in its copy of the cluster's record.
    pub version: u64,
    /// By the name of the flag, or of the variable if there is no flag.
    pub values: BTreeMap<String, SettingFact>,
    /// Why it does not use the cluster's settings, or a part of them.
    pub obstacle: Option<SettingsObstacle>,
    /// Whether the cluster has had backups, and the owner has not turned them off.
    pub expects_backups: bool,
}

/// A value that applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingFact {
    /// As it is shown.
    pub value: String,
    /// Who has set it.
    pub source: SettingSource,
    /// The cluster's value, if the member has another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overridden: Option<String>,
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingSource {
    /// The cluster's record.
    Cluster,
    /// Nobody has set it.
    Default,
    /// The member's own flags, variables or config file.
    Board,
}

/// Why a member does not use the cluster's settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingsObstacle {
    /// It has not got the login or the passphrase, and makes no backups.
    LacksSecrets,
    /// The backups go to a directory of another board.
    LacksDirectory,
    /// It cannot store or apply them, for this reason.
    Unusable(String),
}
