//! Decides which value of each shared setting applies on a board.
//!
//! The board's own value wins, because flags and variables must keep their effect. A value does not count as the
//! board's own if the record [supersedes](SettingsRecord::supersedes) it. In three groups, the values of the board and
//! of the cluster are not mixed:
//!
//! | group | rule | what would happen otherwise |
//! |---|---|---|
//! | a storage's login | the login applies only to the server that it was set for | a password would go to another server |
//! | automatic compaction | if the board sets the mode or the retention, it sets both | hours would be read as revisions |
//! | secrets that the board has not received | the board uses its own secrets, unless a passphrase was ever replaced | it might encrypt with the retired passphrase |

use std::collections::BTreeMap;

use super::names::{self, COMPACTION, ENCRYPT_TO, FORMER_PASSPHRASES, LOGIN, URL};
use super::record::SettingsRecord;
use crate::backups::backup_url::BackupUrl;
use crate::service::PASSPHRASE;
use crate::settings::Variables;

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingOrigin {
    /// The cluster's record.
    Cluster,
    /// A flag, a variable or a config file of this board.
    Board,
}

/// A value that applies.
#[derive(Clone, PartialEq, Eq)]
pub struct SettingValue {
    /// As it was written.
    pub text: String,
    /// Who has set it.
    pub origin: SettingOrigin,
    /// The cluster's value, if the board has another.
    pub overridden: Option<String>,
}

/// The settings that apply on a board.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ResolvedSettings {
    /// By the name of their variable.
    pub values: BTreeMap<String, SettingValue>,
    /// Whether the board must not make backups, because it has not got the cluster's login or keys.
    pub lacks_secrets: bool,
}

impl ResolvedSettings {
    /// Returns the values without their origins.
    pub fn variables(&self) -> Variables {
        self.values.iter().map(|(name, value)| (name.clone(), value.text.clone())).collect()
    }

    /// Returns a value if it has this origin.
    pub fn from(&self, origin: SettingOrigin, name: &str) -> Option<&str> {
        self.values.get(name).filter(|value| value.origin == origin).map(|value| value.text.as_str())
    }
}

/// Combines a board's own settings with the cluster's. `own` may have variables that are not shared, which stay as they are.
pub fn resolve(own: &Variables, record: &SettingsRecord) -> ResolvedSettings {
    let mut of_cluster = record.variables();
    let mut of_board = own.clone();
    of_board.retain(|name, value| !record.supersedes(name, value));

    let url = of_board.get(URL).or(of_cluster.get(URL)).cloned();
    let is_for_other_server = |settings: &Variables| match settings.get(URL).zip(url.as_ref()) {
        Some((theirs, url)) => BackupUrl(theirs).server() != BackupUrl(url).server(),
        None => false,
    };
    let uses_other_login = is_for_other_server(&of_cluster);
    if uses_other_login {
        of_cluster.retain(|name, _| !LOGIN.contains(&name.as_str()));
    }
    if is_for_other_server(own) {
        of_board.retain(|name, _| !LOGIN.contains(&name.as_str()));
    }

    let has_own_compaction = COMPACTION.iter().any(|name| of_board.contains_key(*name));
    if has_own_compaction {
        of_cluster.retain(|name, _| !COMPACTION.contains(&name.as_str()) || of_board.contains_key(name));
    }

    let lacks_secrets = record.lacks_secrets() && !stands_in(&of_board, record, uses_other_login);
    ResolvedSettings { values: lay_over(of_board, of_cluster), lacks_secrets }
}

/// Returns whether a board's own settings have all that it needs of the cluster's secrets.
fn stands_in(of_board: &Variables, record: &SettingsRecord, uses_other_login: bool) -> bool {
    let has = |name: &str| of_board.contains_key(name);
    record.secret_names.iter().all(|name| match name.as_str() {
        FORMER_PASSPHRASES => has(FORMER_PASSPHRASES),
        ENCRYPT_TO => has(ENCRYPT_TO) || has(PASSPHRASE),
        PASSPHRASE => has(PASSPHRASE),
        name if LOGIN.contains(&name) => uses_other_login || has(name),
        _ => true,
    })
}

fn lay_over(of_board: Variables, of_cluster: Variables) -> BTreeMap<String, SettingValue> {
    let mut values = BTreeMap::new();
    for (name, text) in of_cluster.into_iter().filter(|(name, _)| names::is_shared(name)) {
        values.insert(name, SettingValue { text, origin: SettingOrigin::Cluster, overridden: None });
    }
    for (name, text) in of_board {
        let overridden = values.remove(&name).map(|value| value.text).filter(|theirs| *theirs != text);
        values.insert(name, SettingValue { text, origin: SettingOrigin::Board, overridden });
    }
    values
}

#[cfg(test)]
mod tests {
    use super::super::RecordChange;
    use super::*;

    /// Reads short names, such as `to=s3://a key=k`.
    fn variables(text: &str) -> Variables {
        let name_of = |short: &str| match short {
            "to" => URL,
            "key" => "AWS_SECRET_ACCESS_KEY",
            "pass" => PASSPHRASE,
            "former" => FORMER_PASSPHRASES,
            "keep" => names::KEEP,
            "mode" => COMPACTION[0],
            "history" => COMPACTION[1],
            other => panic!("no setting {other}"),
        };
        let pairs = text.split_whitespace().map(|word| word.split_once('=').expect("an assignment"));
        pairs.map(|(short, value)| (name_of(short).to_owned(), value.to_owned())).collect()
    }

    fn record(values: &str, copies: &str) -> SettingsRecord {
        let copies = variables(copies).into_iter().collect();
        let change = RecordChange { set: variables(values), copies, ..RecordChange::default() };
        SettingsRecord::default().changed(&change).unwrap_or_default()
    }

    #[test]
    fn a_boards_own_value_wins_unless_it_is_a_copy() {
        for (own, cluster, copies, applies) in [
            ("keep=3", "", "", "keep=3"),
            ("", "keep=5", "", "keep=5"),
            ("keep=3", "keep=5", "", "keep=3"),
            ("keep=3", "keep=5", "keep=3", "keep=5"),
            ("keep=4", "keep=5", "keep=3", "keep=4"),
            ("keep=3", "", "keep=3", ""),
            ("pass=old", "pass=new former=old", "", "pass=new former=old"),
            ("pass=mine", "pass=new former=old", "", "pass=mine former=old"),
            ("to=s3://b", "to=s3://a key=k pass=p", "", "to=s3://b pass=p"),
            ("to=s3://a/mine", "to=s3://a key=k", "", "to=s3://a/mine key=k"),
            ("to=s3://a key=mine", "to=s3://a key=k", "to=s3://a", "to=s3://a key=mine"),
            ("to=s3://a key=mine", "to=s3://b key=k", "to=s3://a", "to=s3://b key=k"),
            ("history=1000", "mode=revision history=5", "", "history=1000"),
            ("mode=revision", "history=1h", "", "mode=revision"),
        ] {
            let resolved = resolve(&variables(own), &record(cluster, copies));
            assert_eq!(resolved.variables(), variables(applies), "{own} over {cluster}");
            assert!(!resolved.lacks_secrets);
        }
    }

    #[test]
    fn a_board_without_the_clusters_secrets_needs_its_own() {
        for (own, cluster, lacks_secrets) in [
            ("", "to=s3://a", false),
            ("", "to=s3://a key=k pass=p", true),
            ("pass=p", "to=s3://a key=k pass=p", true),
            ("key=k pass=p", "to=s3://a key=k pass=p", false),
            ("to=s3://b pass=p", "to=s3://a key=k pass=p", false),
            ("key=k pass=old", "to=s3://a key=k pass=new former=old", true),
            ("key=k pass=new former=old", "to=s3://a key=k pass=new former=old", false),
        ] {
            let resolved = resolve(&variables(own), &record(cluster, "").without_secrets());
            assert_eq!(resolved.lacks_secrets, lacks_secrets, "{own} beside {cluster}");
        }
    }
}
