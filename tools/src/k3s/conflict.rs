//! k3s has a datastore of its own, and Bramble has the data of a k3s. Nothing shows which one the owner wants: two
//! installations may share a token, and the newer one may be empty. So the owner gets both, with a way to each.
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use bramble_health::text::count;
use bramble_setup::layout;
use bramble_store::shell;

use super::datastore::OwnDatastore;
use super::{CONNECT, MANUAL, block};

/// The size and age of a datastore, as far as they can be read.
#[derive(Clone, Copy, Default)]
pub(crate) struct DatastoreSummary {
    pub(crate) keys: Option<u64>,
    pub(crate) written_at_s: Option<u64>,
}

pub(crate) struct TwoDatastores {
    pub(crate) own: OwnDatastore,
    pub(crate) of_k3s: DatastoreSummary,
    pub(crate) has_server: bool,
    pub(crate) server_dir: PathBuf,
    /// An unused name for `server_dir`.
    pub(crate) aside: PathBuf,
    /// Whether `server_dir` has the only token on this board that opens Bramble's data.
    pub(crate) has_only_token: bool,

    pub(crate) data_dir: PathBuf,
    pub(crate) of_bramble: DatastoreSummary,
    pub(crate) members: usize,
    pub(crate) is_member_running: bool,
}

impl fmt::Display for DatastoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The format ends with the year 9999.
        const LATEST_S: u64 = 253_402_300_799;

        f.write_str(&self.keys.map_or_else(|| "keys unreadable".to_owned(), |keys| count(keys, "key")))?;
        match self.written_at_s {
            Some(at_s) => {
                let at = UNIX_EPOCH + Duration::from_secs(at_s.min(LATEST_S));
                write!(f, ", last written on {}", humantime::format_rfc3339_seconds(at))
            }
            None => f.write_str(", last write unknown"),
        }
    }
}

impl TwoDatastores {
    /// `server/` has k3s's datastore, token and CAs. The volumes are beside it, in `storage/` (`server.run`).
    fn to_bramble(&self) -> String {
        let TwoDatastores { server_dir, aside, .. } = self;

        let mut commands = Vec::new();
        if self.has_server {
            commands.push("sudo systemctl stop k3s".to_owned());
        }
        commands.push(shell::command("sudo mv -T {} {}", &[server_dir, aside]));
        if self.has_only_token {
            commands.push(shell::command("sudo mkdir -m 700 {}", &[server_dir]));
            commands.push(shell::command("sudo cp -p {} {}", &[&aside.join("token"), server_dir]));
        }
        if !self.is_member_running {
            commands.push("sudo systemctl start bramble".to_owned());
        }
        commands.push(CONNECT.to_owned());

        format!("To use Bramble's data, move k3s's aside:{}", block(&commands))
    }

    fn to_k3s(&self) -> String {
        if self.members > 1 {
            return format!(
                "To keep k3s's data instead, change nothing. This k3s then stays a separate cluster without Bramble's \
                 backups, because Bramble's data belongs to all {} members.\n",
                self.members
            );
        }

        let commands = [
            "sudo systemctl stop bramble".to_owned(),
            layout::command("set-aside", &self.data_dir),
            "sudo bramblectl migrate k3s".to_owned(),
        ];
        format!("To use k3s's data instead, move Bramble's aside:{}", block(&commands))
    }
}

impl fmt::Display for TwoDatastores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let both = [
            format!("k3s uses {} in {}: {}", self.own.backend.name(), self.own.path.display(), self.of_k3s),
            format!("Bramble has another in {}: {}", self.data_dir.display(), self.of_bramble),
        ];
        write!(
            f,
            "there are two datastores for k3s, and only you can choose. Nothing was changed.{}\n{}\n{}\n\
             Each way keeps both datastores and the volumes. \"Two datastores\" in {MANUAL} says how to undo it.",
            block(&both),
            self.to_bramble(),
            self.to_k3s()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::k3s::datastore::Backend;

    fn new_card() -> TwoDatastores {
        TwoDatastores {
            own: OwnDatastore { backend: Backend::Sqlite, path: "/k 3/server/db/state.db".into() },
            of_k3s: DatastoreSummary::default(),
            has_server: true,
            server_dir: "/k 3/server".into(),
            aside: "/k 3/server.aside-1".into(),
            has_only_token: false,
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
            (new_card(), "mv -T '/k 3/server' '/k 3/server.aside-1'", "cp "),
            (TwoDatastores { members: 3, ..new_card() }, "all 3 members", "migrate"),
            (TwoDatastores { has_server: false, ..new_card() }, "set-aside --data-dir /b", "stop k3s"),
            (TwoDatastores { is_member_running: false, ..new_card() }, "start bramble", "cp "),
            (
                TwoDatastores { has_only_token: true, ..new_card() },
                "cp -p '/k 3/server.aside-1/token'",
                "start ",
            ),
        ];

        for (conflict, present, absent) in cases {
            let text = conflict.to_string();
            assert!(text.contains(present) && !text.contains(absent), "{text}");
        }
    }
}
