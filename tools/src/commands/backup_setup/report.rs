//! What `backup setup` and its sibling commands print.
use bramble_core::shell;
use bramble_core::shell::quoted;
use bramble_health::text::list;
use bramble_health::{SettingFact, SettingsFacts, SettingsObstacle};
use bramble_setup::backups::backup_call::{CheckReply, PING, SaveReply};
use bramble_setup::backups::backup_defaults::WITH_PASSPHRASE;
use bramble_setup::backups::backup_url::BackupUrl;
use serde_json::{Value, json};

use super::place::BackupPlace;
use super::secrets::Encryption;

use crate::cli::report::Report;
use crate::client::printed::connection_flags;
use crate::files::unit::TIMER;
use crate::kubernetes::key_files;
use crate::machine::member_settings::SCHEDULE;
use crate::machine::saver::Saver;
use crate::machine::settings_file::SettingsChange;
use crate::repository::login;

pub(super) const FIRST_BACKUP: &str = "Make a backup, and check it by a restore";

pub(super) struct PlannedSetup {
    pub(super) steps: Vec<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct SetupReport {
    pub(super) saver: Saver,
    pub(super) place: BackupPlace,
    pub(super) encryption: Encryption,
    pub(super) change: SettingsChange,
    pub(super) saved: SaveReply,
    pub(super) checked: CheckReply,

    pub(super) notes: Vec<String>,
}

/// The result of a command that has one sentence to say.
pub(super) struct ShortReport {
    /// The word for JSON.
    pub(super) result: &'static str,
    pub(super) text: String,
}

impl Report for PlannedSetup {
    fn text(&self) -> String {
        let mut lines: Vec<_> = self.warnings.iter().map(|warning| format!("Warning: {warning}")).collect();
        lines.extend(self.steps.clone());
        lines.join("\n") + "\nDry run: nothing was changed.\n"
    }

    fn json(&self) -> Value {
        json!({ "result": "planned", "steps": self.steps, "notes": self.warnings })
    }
}

impl SetupReport {
    fn outcome(&self) -> String {
        let url = BackupUrl(&self.place.url).shown();
        let variables = self.change.applied_to(&self.saver.present);
        let schedule = match variables.get(SCHEDULE).filter(|_| self.saver.member.is_some()) {
            Some(schedule) => {
                format!("Encrypted backups of the cluster go to {url}, on the schedule {schedule}.")
            }
            None => format!(
                "{TIMER} sends encrypted backups to {url}. A run that fails shows in `sudo bramblectl status`."
            ),
        };

        let check = if self.checked.restored {
            "a test restore of it has succeeded.".to_owned()
        } else {
            format!(
                "its checksums match. To test a restore, run this on the machine that has the private key: \
                 bramblectl backup check {}",
                self.restore_source()
            )
        };
        let stale = if self.saved.may_be_stale { ", which may be stale" } else { "" };
        format!("{schedule}\nThe newest backup has revision {}{stale}, and {check}", self.saved.revision)
    }

    fn restore_source(&self) -> String {
        let identity = if self.encryption.has_passphrase() { "" } else { " --identity KEY_FILE" };
        format!("{}{identity}", self.saved.restore_url)
    }

    fn restore_command(&self) -> String {
        let command = format!("sudo bramblectl snapshot restore {}", self.restore_source());
        match self.saver.installed_bramble(self.saver.context) {
            _ if self.saver.setup.service().is_some() => command,
            Some(server) => command + &shell::command(" --data-dir {}", &[&server.data_dir]),
            None => command + " --data-dir DIR",
        }
    }

    fn what_to_keep(&self) -> String {
        let mut items = vec![format!("the URL: {}", self.saved.restore_url)];
        let login = login::variables_for(&self.place.url);
        if !login.is_empty() {
            items.push(format!("its login: {}", login.join(" and ")));
        }
        if self.place.ssh.is_some() {
            items.push("your own password or key for that server".to_owned());
        }

        if let Some(passphrase) = self.encryption.generated_passphrase() {
            items.push(format!("the passphrase: {passphrase}"));
        } else if self.encryption.has_passphrase() {
            items.push("the passphrase".to_owned());
        } else {
            items.push("the private key, as KEY_FILE".to_owned());
        }
        format!(
            "Keep these outside the cluster. Without them, nobody can restore the backups:\n  {}",
            items.join("\n  ")
        )
    }

    fn way_back(&self) -> String {
        let mut preparations = vec!["install the package".to_owned()];
        if let Some(point) = self.place.directory.as_ref().and_then(|directory| directory.mount_point()) {
            preparations.push(format!("mount the disk at {}", point.display()));
        }
        if let Some(ssh) = &self.place.ssh {
            preparations
                .push(format!("make `sudo ssh {}` work without a password", ssh.arguments(&self.saver)));
        }

        match &self.saved.etcd_restore {
            Some(commands) => {
                format!("On a new machine, {}.\n{}", preparations.join(", and "), commands.trim_end())
            }
            None => {
                let is_dir_known = self.saver.setup.service().is_some()
                    || self.saver.installed_bramble(self.saver.context).is_some();
                let dir = if is_dir_known { "" } else { ", with the member's data directory as DIR" };
                format!(
                    "On a new card, {}, and run{dir}:\n  {}",
                    preparations.join(", "),
                    self.restore_command()
                )
            }
        }
    }

    /// Says what the owner has to do on other machines, if anything.
    fn other_machines(&self) -> Option<String> {
        if self.saver.member.is_some() {
            let of_directory = self.place.directory.as_ref().filter(|_| self.saver.cluster.members.len() > 1).map(|_| {
                format!("Backups to a directory are made by the boards that have it. If another board has a disk of its own at the \
                 same path, run `sudo bramblectl backup setup {}` there.", quoted(&self.place.url))
            });
            return other_boards(&self.saver).or(of_directory);
        }

        let mut command = format!("sudo bramblectl backup setup {}", quoted(&self.place.url));
        if self.encryption.recipients != WITH_PASSPHRASE {
            command += &format!(" --encrypt-to {}", quoted(&self.encryption.recipients));
        }
        command += &connection_flags(&self.saver.connection);

        let has_ping =
            self.change.applied_to(&self.saver.present).get(PING).is_some_and(|url| !url.is_empty());
        let ping = if has_ping { ", and add your --ping" } else { "" };
        let same = if self.encryption.has_passphrase() { ", with the same passphrase" } else { "" };
        let which = match self.place.directory {
            Some(_) => {
                "Backups to a directory are made only while its machine runs. On another machine with a \
                 disk of its own"
            }
            None => "Backups are made only while this machine runs. On a second machine",
        };
        Some(format!("{which}, run this{same}{ping}:\n  {command}"))
    }
}

/// Names the boards on which the cluster's backup settings do not apply as they are.
pub(super) fn other_boards(saver: &Saver) -> Option<String> {
    let member = saver.member.as_ref()?;
    let cluster = &saver.cluster;
    let names_of = |is_concerned: &dyn Fn(&SettingsFacts) -> bool| {
        let settings_of = |id: &u64| cluster.observations.get(id)?.settings.as_ref();
        let concerned =
            cluster.members.iter().filter(|other| settings_of(&other.id).is_some_and(is_concerned));
        list(concerned.map(|other| &other.name))
    };

    let mut lines = Vec::new();
    if !member.settings.shares_secrets && cluster.members.len() > 1 {
        let lacking = names_of(&|settings| settings.obstacle == Some(SettingsObstacle::LacksSecrets));
        let which = if lacking.is_empty() { "each board that you add".to_owned() } else { lacking };
        lines.push(format!(
            "The members do not authenticate each other, so the login and the passphrase stay on this board. Run `sudo \
             bramblectl backup setup` on {which}, and type them there."
        ));
    }

    let is_overridden = |(name, fact): (&String, &SettingFact)| {
        let is_of_destination = ["backup-to", "backup-encrypt-to"].contains(&name.as_str())
            || !name.contains('-') && name != PING;
        is_of_destination && fact.overridden.is_some()
    };
    let overriding = names_of(&|settings| settings.values.iter().any(is_overridden));
    if !overriding.is_empty() {
        lines.push(format!(
            "Warning: another destination, login or key still applies on {overriding}. Its backups may \
             therefore go elsewhere, fail or need another key. `sudo bramblectl config` shows which \
             setting differs. Remove that setting from that board's flags and variables, and restart its \
             member."
        ));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

impl Report for SetupReport {
    fn text(&self) -> String {
        let mut paragraphs = vec![self.outcome()];
        paragraphs.extend(self.notes.iter().map(|note| format!("Note: {note}")));
        paragraphs.push(self.what_to_keep());
        paragraphs.extend(key_files::advice(self.saver.context));
        paragraphs.push(self.way_back());
        paragraphs.extend(self.other_machines());
        format!("\n{}\n", paragraphs.join("\n\n"))
    }

    fn json(&self) -> Value {
        json!({
                    "result": "scheduled",
                    "url": self.place.url,
                    "revision": self.saved.revision,
                    "restored": self.checked.restored,
                    "restore": self.saved.etcd_restore.clone().unwrap_or_else(|| self.restore_command()),
                    "notes": Vec::from_iter(self.notes.iter().cloned().chain(other_boards(&self.saver))),
        })
    }
}

impl Report for ShortReport {
    fn text(&self) -> String {
        format!("{}\n", self.text)
    }

    fn json(&self) -> Value {
        json!({ "result": self.result })
    }
}
