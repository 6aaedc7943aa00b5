//! Where the owner must arrive: at one cluster that serves its clients, makes backups, and restores from them.
use std::time::{Duration, Instant};

use super::owner::{DRILL_KEY, Owner, REACTION};
use super::printed::{command_in, having, names};
use super::site::{PATIENCE, SPARE};

const SCHEDULED: &str = "the newest in";

impl Owner {
    /// Follows all advice, until the boards are the members of one cluster that has a current backup.
    pub fn settle(&mut self) {
        self.start(&Vec::from_iter(self.site.all()));
        self.follow_until(|owner| {
            let site = &owner.site;
            site.serving.len() == site.count && site.oracle.exempt.is_empty() && owner.tidy_members()
        });

        self.renew_clients();
        self.schedule_backups();
        self.save();
    }

    /// Follows all advice, until the cards that were restored serve.
    pub fn bring_into_service(&mut self) {
        self.follow_until(|owner| {
            owner.site.all().all(|at| owner.cards[at].restore.is_empty() || owner.site.serving.contains(&at))
        });
    }

    fn follow_until(&mut self, is_done: fn(&Owner) -> bool) {
        // Each board may need several commands in turn.
        let deadline = Instant::now() + PATIENCE * 3 / 2;
        let mut looked_at = Instant::now();

        loop {
            self.site.observe();
            self.check_bad_findings();
            if is_done(self) {
                return;
            }
            if Instant::now() > deadline {
                let serving = &self.site.serving;
                self.site.fail(&format!("the printed commands lead to no cluster: boards {serving:?} serve"));
            }

            if looked_at.elapsed() > REACTION {
                self.resolve_second_cluster();
                for at in self.site.all() {
                    if let Some(advice) = self.advice(at)
                        && !self.site.serving.contains(&at)
                    {
                        self.follow(at, &advice);
                    }
                }
                looked_at = Instant::now();
            }
            self.site.pause(Duration::from_millis(1900));
        }
    }

    fn check_bad_findings(&self) {
        for at in &self.site.serving {
            if let Some(finding) = &self.cards[*at].bad_finding {
                self.site
                    .fail(&format!("board {at} serves, although the doctor has called this bad: {finding}"));
            }
        }
    }

    /// Removes the members that will not come back. Returns whether there were none, and each board has its name.
    fn tidy_members(&self) -> bool {
        let Ok(list) = self.site.ctl(0, "member list") else { return false };
        let is_of_board = |line: &&str| {
            line.contains("//localhost:2380")
                || self.site.all().any(|at| names(line, self.site.boards[at].address))
        };
        let (present, gone): (Vec<_>, Vec<_>) = list.lines().partition(is_of_board);

        let is_machine_id = |name: &str| name.len() == 32;
        if self.site.count > 1
            && present.iter().any(|line| line.split(", ").nth(2).is_some_and(is_machine_id))
        {
            self.site.fail(&format!("a member is named after a machine ID:\n{list}"));
        }
        if present.len() == self.site.count {
            for line in &gone {
                self.site.ctl(0, &format!("member remove {}", line.split(',').next().unwrap_or(line))).ok();
            }
        }
        gone.is_empty()
            && present.len() == self.site.count
            && present.iter().all(|line| line.ends_with("false"))
    }

    /// The client's certificate still works, unless a restore has said that it needs a new one.
    fn renew_clients(&mut self) {
        let data_dir = self.site.machines.home(0).join("lib/bramble");
        if std::mem::take(&mut self.must_renew_clients) && self.site.oracle.is_stranger_to(&data_dir) {
            self.site.run_printed(0, "sudo bramblectl cert renew --dir ../app");
        }
        if self.site.oracle.is_stranger_to(&data_dir) {
            self.site.fail("the client's certificate no longer works, and nothing has said so");
        }
    }

    /// The backups are still scheduled, or else the status warns and names the command.
    fn schedule_backups(&mut self) {
        let status = self.site.until("backups are scheduled, or the status warns", |site| {
            let status = site.status(0);
            let warns = status.contains("backup setup") && !status.contains("No problem found");
            if warns { Ok(status) } else { having(status, SCHEDULED) }
        });
        if status.contains(SCHEDULED) {
            return;
        }

        let Some(setup) = command_in(&status, "bramblectl backup setup") else {
            self.site.fail(&format!("the warning has no command:\n{status}"));
        };
        let setup = format!("{} {}", setup.replace("URL", &self.site.storage.place), self.site.login);
        let printed = self.site.run_printed(0, &setup);

        let Some(restore) = command_in(&printed, "bramblectl snapshot restore") else {
            self.site.fail("the setup does not print the restore command");
        };
        self.site.storage.place = restore.rsplit(' ').next().expect("a word").to_owned();
        self.site.storage.is_encrypted = true;

        if let Some(on_others) = command_in(&printed, "bramblectl backup setup") {
            for at in 1..self.site.count {
                self.site.run_printed(at, &format!("{on_others} {}", self.site.login));
            }
        }
        self.site.until("a scheduled backup", |site| having(site.status(0), SCHEDULED));
    }

    pub fn board_with_backups(&self) -> usize {
        let board = self.site.all().find(|at| self.site.has_backup_settings(*at));
        board.unwrap_or_else(|| self.site.fail("no board has backup settings"))
    }

    /// Makes a backup that stands for the next scheduled one.
    fn save(&mut self) {
        let at = self.board_with_backups();
        let keys = self.site.oracle.required();
        self.site.until("a backup", |site| site.ctl(at, &site.storage.save()));
        self.site.oracle.saved = keys;
        self.site.observe();

        if std::mem::take(&mut self.has_chosen_a_store) {
            let deadline = Instant::now() + PATIENCE / 2;
            while self.saved_keys().is_err() && Instant::now() < deadline {
                self.site.pause(REACTION);
            }
        }
    }

    fn saved_keys(&mut self) -> Result<String, String> {
        let line = format!("bramblectl keys {}", self.site.storage.place);
        let printed = self.site.in_scripts(&[SPARE], &line).remove(0);
        if printed.has_succeeded { Ok(printed.text) } else { Err(printed.text) }
    }

    /// The URL on paper still leads to the cluster's data, and to no drill's.
    pub fn check_plain_url(&mut self) {
        let listed = self.saved_keys();
        let listed =
            listed.unwrap_or_else(|printed| self.site.fail(&format!("the URL does not restore: {printed}")));

        let has = |key: &str| listed.lines().any(|line| line == key);
        if has(DRILL_KEY) || !self.site.oracle.saved.iter().all(|key| has(key)) {
            self.site.fail("the URL does not restore the last backup");
        }

        if let Err(printed) = self.site.machines.ctl(self.board_with_backups(), "backup check") {
            self.site.fail(&format!("the backup fails its check: {printed}"));
        }
    }
}
