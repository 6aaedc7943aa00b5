//! Finds the variables that look like a setting, but that nothing reads.
//!
//! `BRAMBLE_ROOT_PASSWORD` must not give an open store, nor `ETCD_BACKUP_PASSPHRASE` backups in plaintext. For a name
//! that begins with `ETCD_` or `BRAMBLE_`, the part after that prefix is judged like an unknown key of the config file.
//! But other programs share the environment, so their variables are accepted, and so are most variables with `ETCD_`
//! that resemble no setting.
mod foreign;
mod known;
#[cfg(test)]
mod tests;

use std::fmt;

use super::vital;
use known::KnownVariables;

/// Deployments and scripts invent names such as `ETCD_CLUSTER_SIZE` and `ETCD_CERT_DIR`, which are accepted. An
/// invented name that contains one of these words is refused, because its author expects a login or a backup.
const WORDS_OF_PROTECTION: [&str; 5] = ["auth", "backup", "encrypt", "passphr", "password"];

/// A variable that was probably meant as a setting. It holds no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NearMiss {
    /// The name as written.
    pub name: String,
    /// The variable that was probably meant.
    pub meant: Option<String>,
    /// Whether it is unsafe to go on without the setting.
    pub is_vital: bool,
}

impl fmt::Display for NearMiss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the variable {} is not a setting; ", self.name)?;
        match &self.meant {
            Some(meant) => write!(f, "did you mean {meant}? Rename it, or remove it"),
            None => f.write_str("remove it, or use the variable of a flag that `bramble --help-all` lists"),
        }
    }
}

impl std::error::Error for NearMiss {}

/// Checks the names of the server's variables. Leave out the empty ones, which count as not set.
///
/// # Errors
/// One is a near miss of a vital setting.
pub fn refuse_near_misses<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), NearMiss> {
    near_misses(names).into_iter().find(|miss| miss.is_vital).map_or(Ok(()), Err)
}

/// Like [`refuse_near_misses`], for a program that reads only the variables in `read` and their `_FILE` forms.
///
/// # Errors
/// A name is a near miss of one of those.
pub fn refuse_near_misses_of<'a>(
    read: &[&str],
    names: impl IntoIterator<Item = &'a str>,
) -> Result<(), NearMiss> {
    let is_read = |meant: &str| read.contains(&known::without_file(meant));
    let found = near_misses(names).into_iter().find(|miss| miss.meant.as_deref().is_some_and(is_read));
    found.map_or(Ok(()), Err)
}

/// Returns all near misses, also those that deserve only a warning.
pub fn near_misses<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<NearMiss> {
    let names: Vec<&str> = names.into_iter().collect();
    let known = KnownVariables::all();

    let unread = names.iter().filter(|name| !known.contains(name) && !foreign::is_foreign(name, &names));
    unread.filter_map(|name| judge(name, &known)).collect()
}

fn judge(name: &str, known: &KnownVariables) -> Option<NearMiss> {
    let spelt = SpeltName::of(name)?;
    let key = spelt.key.as_str();
    let protects = WORDS_OF_PROTECTION.iter().any(|word| key.contains(word));

    let nearest = match spelt.prefix {
        NamePrefix::Misspelt => Some(known.with_key(key).filter(|_| protects)?),
        NamePrefix::Etcd | NamePrefix::Bramble => known.nearest(key),
    };
    let is_vital = match nearest {
        Some(nearest) => vital::is_vital(key, Some(nearest.key.as_str())),
        None if spelt.prefix == NamePrefix::Bramble => vital::is_vital(key, None),
        None => protects,
    };
    if nearest.is_none() && !is_vital {
        return None;
    }

    let meant = nearest.or_else(|| known.related(key));
    Some(NearMiss { name: name.to_owned(), meant: meant.map(|meant| meant.name.clone()), is_vital })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NamePrefix {
    Etcd,
    Bramble,
    /// One typo away from either prefix.
    Misspelt,
}

/// The two parts of a variable's name.
struct SpeltName {
    prefix: NamePrefix,
    /// The rest, spelt like a flag.
    key: String,
}

impl SpeltName {
    /// Returns `None` for a name with any other prefix.
    fn of(name: &str) -> Option<SpeltName> {
        let name = name.to_ascii_lowercase().replace('_', "-");
        let (first_word, key) = name.split_once('-')?;

        // A digit does not count as a typo: `ETCD3_` is a client's prefix, and `ETCD1_` is a script's.
        let is_slip_of = |prefix: &str| {
            strsim::osa_distance(first_word, prefix) == 1
                && first_word.bytes().all(|byte| byte.is_ascii_alphabetic())
        };
        let prefix = match first_word {
            "etcd" => NamePrefix::Etcd,
            "bramble" => NamePrefix::Bramble,
            _ if is_slip_of("etcd") || is_slip_of("bramble") => NamePrefix::Misspelt,
            _ => return None,
        };
        Some(SpeltName { prefix, key: key.to_owned() })
    }
}
