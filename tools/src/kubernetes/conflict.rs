//! Bramble's store holds a Kubernetes cluster, and a command is to import another. Nothing shows which one the owner wants:
//! the newer one may be empty. So the owner gets both, with a way to each.
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bramble_health::text::count;
use bramble_setup::printed;

use crate::k3s::block;

/// The size and age of a datastore, as far as they can be read.
#[derive(Clone, Copy, Default)]
pub(crate) struct DatastoreSummary {
    pub(crate) keys: Option<u64>,
    pub(crate) written_at_s: Option<u64>,
}

/// The datastore that is not Bramble's.
pub(crate) struct OtherDatastore {
    /// Whose it is, such as `k3s`.
    pub(crate) owner: &'static str,
    /// What and where it is, with its size and age.
    pub(crate) description: String,
    /// The commands that take it out of use.
    pub(crate) retire: Vec<String>,
    /// The command that points its owner to Bramble, if there is one.
    pub(crate) connect: Option<&'static str>,
    /// The command that imports it.
    pub(crate) import: String,
    /// The page with the section "Two datastores".
    pub(crate) manual: &'static str,
}

pub(crate) struct TwoDatastores {
    pub(crate) other: OtherDatastore,
    pub(crate) data_dir: PathBuf,
    pub(crate) of_bramble: DatastoreSummary,
    pub(crate) members: usize,
    pub(crate) is_member_running: bool,
}

/// Returns the Unix time at which a file, or one directly in a directory, was last written.
pub(crate) fn last_write_s(path: &Path) -> Option<u64> {
    let entries = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let times = entries.chain([path.to_owned()]).filter_map(|file| file.metadata().ok()?.modified().ok());
    Some(times.max()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

impl fmt::Display for DatastoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The format ends with the year 9999.
        const LATEST_S: u64 = 253_402_300_799;

        f.write_str(
            &self.keys.map_or_else(|| "its keys cannot be counted".to_owned(), |keys| count(keys, "key")),
        )?;
        match self.written_at_s {
            Some(at_s) => {
                let at = UNIX_EPOCH + Duration::from_secs(at_s.min(LATEST_S));
                write!(f, ", last written on {}", humantime::format_rfc3339_seconds(at))
            }
            None => f.write_str(", and the time of its last write is unknown"),
        }
    }
}

impl TwoDatastores {
    fn to_bramble(&self) -> String {
        let Some(connect) = self.other.connect else {
            return "To use Bramble's data, import nothing, and point the API servers to Bramble.\n"
                .to_owned();
        };

        let mut commands = self.other.retire.clone();
        if !self.is_member_running {
            commands.push("sudo systemctl start bramble".to_owned());
        }
        commands.push(connect.to_owned());
        format!(
            "To use Bramble's data, take {}'s own datastore out of use:{}",
            self.other.owner,
            block(&commands)
        )
    }

    fn to_other(&self) -> String {
        let owner = self.other.owner;
        if self.members > 1 {
            return format!(
                "To keep {owner}'s data instead, change nothing. It then stays a separate cluster without Bramble's \
                 backups, because Bramble's data belongs to all {} members.\n",
                self.members
            );
        }

        let commands = [
            "sudo systemctl stop bramble".to_owned(),
            printed::command("set-aside", &self.data_dir),
            self.other.import.clone(),
        ];
        format!("To use {owner}'s data instead, set Bramble's store aside, and import:{}", block(&commands))
    }
}

impl fmt::Display for TwoDatastores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let both = [
            self.other.description.clone(),
            format!("Bramble has another cluster in {}: {}", self.data_dir.display(), self.of_bramble),
        ];
        write!(
            f,
            "there are two datastores for Kubernetes, and only you can choose. Nothing was changed.{}\n{}\n{}\n\
             Each way keeps both datastores and the volumes. \"Two datastores\" in {} says how to undo it.",
            block(&both),
            self.to_bramble(),
            self.to_other(),
            self.other.manual
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_card() -> TwoDatastores {
        TwoDatastores {
            other: OtherDatastore {
                owner: "k3s",
                description: String::new(),
                retire: Vec::new(),
                connect: Some("connect"),
                import: "migrate".into(),
                manual: "",
            },
            data_dir: "/b".into(),
            of_bramble: DatastoreSummary { keys: Some(2), written_at_s: Some(86_400) },
            members: 1,
            is_member_running: true,
        }
    }

    #[test]
    fn each_way_has_only_the_commands_that_it_needs() {
        let cases = [
            (new_card(), "2 keys, last written on 1970-01-02T00:00:00Z", "start bramble"),
            (new_card(), "set-aside --data-dir /b", "members"),
            (TwoDatastores { members: 3, ..new_card() }, "all 3 members", "migrate"),
            (TwoDatastores { is_member_running: false, ..new_card() }, "start bramble", "members"),
        ];

        for (conflict, present, absent) in cases {
            let text = conflict.to_string();
            assert!(text.contains(present) && !text.contains(absent), "{text}");
        }
    }
}
