//! An owner who has read no manual, and does what the programs print.
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bramble_tests::rng::Rng;

use super::site::{PATIENCE, Power, SPARE, Site, having};

/// The owner reads the log of a board that has not served for this long.
const REACTION: Duration = Duration::from_secs(6);
/// Two stores that can reach each other must both say so within this time.
const REPORT_WITHIN: Duration = Duration::from_secs(60);
/// A new card may print different advice this often before the owner gives up.
const RESTORES_MAX: usize = 5;
const DRILL_KEY: &str = "w/drill";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Console {
    Terminal,
    Script,
}

pub struct Owner {
    pub site: Site,
    rng: Rng,
    /// Whether data was set aside since the last backup. Its member reports that at the URL a little later.
    has_chosen_a_store: bool,
}

/// What a restore has printed, and whether it has written a store.
struct Restored {
    printed: String,
    is_done: bool,
}

fn names(text: &str, address: IpAddr) -> bool {
    text.contains(&format!("{address}:"))
}

/// Returns the arguments of the first printed `bramblectl` command with this verb.
fn command_in<'a>(text: &'a str, verb: &str) -> Option<&'a str> {
    let mut commands =
        text.split('`').filter_map(|part| part.trim_start_matches("sudo ").strip_prefix("bramblectl "));
    commands.find(|words| words.starts_with(verb))
}

/// Runs the restore that the owner has on paper. On a terminal, `answer` is typed.
fn restore(site: &Site, at: usize, flags: &str, answer: Option<&str>) -> Restored {
    let words = format!("snapshot restore {} {flags}", site.url());
    let result = match answer {
        Some(answer) => site.machines.ctl_on_terminal(at, &words, answer),
        None => site.machines.ctl(at, &words),
    };
    Restored { is_done: result.is_ok(), printed: result.unwrap_or_else(|printed| printed) }
}

impl Owner {
    pub fn new(site: Site, rng: Rng) -> Owner {
        Owner { site, rng, has_chosen_a_store: false }
    }

    fn passphrase_variable(&self) -> Vec<String> {
        vec![format!("BRAMBLE_BACKUP_PASSPHRASE={}", self.site.passphrase)]
    }

    /// Runs a step that needs the passphrase in the owner's shell. A service does not have that shell's variables.
    fn with_passphrase<T>(&mut self, step: impl FnOnce(&Site) -> T) -> T {
        self.site.machines.environment = self.passphrase_variable();
        let result = step(&self.site);
        self.site.machines.environment.clear();
        result
    }

    fn restore(&mut self, at: usize, flags: &str, answer: Option<&str>) -> Restored {
        let restored = self.with_passphrase(|site| restore(site, at, flags, answer));
        self.site.note(&format!("the restore on board {at} printed:\n{}", restored.printed));
        restored
    }

    /// Restores all new cards, and then switches them on together.
    pub fn replace_cards(&mut self, boards: &[usize], console: Console) {
        match console {
            Console::Terminal => boards.iter().for_each(|at| self.restore_on_terminal(*at)),
            Console::Script => self.restore_by_script(boards),
        }

        for at in boards {
            self.site.switch(*at, Power::On);
            std::thread::sleep(Duration::from_millis(*self.rng.pick(&[0, 0, 30, 300, 1500])));
        }
        self.site.pause(Duration::from_secs(3));
    }

    fn restore_on_terminal(&mut self, at: usize) {
        for _ in 0..RESTORES_MAX {
            let question = self.restore(at, "", Some("n"));
            if question.is_done {
                return;
            }
            if !question.printed.contains("[y/N]") {
                self.site.fail("the restore fails");
            }

            if !self.start_named_boards(&question.printed) && !self.recover_named_board(&question.printed) {
                let confirmed = self.restore(at, "", Some("y"));
                return self.go_on_despite(&confirmed);
            }
        }
        self.site.fail("the restore's advice goes round in circles");
    }

    fn restore_by_script(&mut self, boards: &[usize]) {
        let all: Vec<_> = self.with_passphrase(|site| {
            std::thread::scope(|scope| {
                let runs: Vec<_> =
                    boards.iter().map(|at| scope.spawn(|| restore(site, *at, "", None))).collect();
                runs.into_iter().map(|run| run.join().expect("no panic")).collect()
            })
        });

        for (at, restored) in boards.iter().zip(all) {
            self.site.note(&format!("the script on board {at} printed:\n{}", restored.printed));
            if restored.printed.contains("repeat this command on a terminal") {
                self.restore_on_terminal(*at);
            } else {
                // The owner reads the script's output before the new cards start.
                self.start_named_boards(&restored.printed);
                self.go_on_despite(&restored);
            }
        }
    }

    fn go_on_despite(&mut self, restored: &Restored) {
        if !restored.is_done {
            self.site.fail("the restore fails");
        }
        for at in self.site.all() {
            let board = &self.site.boards[at];
            if board.power == Power::Away && names(&restored.printed, board.address) {
                self.site.oracle.exempt.insert(at);
                self.site.oracle.forget(at);
            }
        }
    }

    /// Returns whether the text has named a board that the owner could switch on.
    fn start_named_boards(&mut self, printed: &str) -> bool {
        let mut named = Vec::from_iter(self.site.all());
        named.retain(|at| {
            let board = &self.site.boards[*at];
            // A board that has just moved is known only by its earlier address.
            let has_name = printed.contains(&format!(" {} (", self.site.machines.members[*at].host_name));
            board.power == Power::Off && !board.is_blank && (has_name || names(printed, board.address))
        });

        for at in &named {
            self.site.note(&format!("the owner switches board {at} on"));
            self.site.switch(*at, Power::On);
        }
        if !named.is_empty() {
            self.site.pause(REACTION);
        }
        !named.is_empty()
    }

    /// Returns whether the text has a `recover` command for a board.
    fn recover_named_board(&mut self, printed: &str) -> bool {
        let Some(line) = printed.lines().find(|line| command_in(line, "recover").is_some()) else {
            return false;
        };
        let mut running = Vec::from_iter(self.site.all());
        running.retain(|at| {
            self.site.boards[*at].power == Power::On && names(printed, self.site.boards[*at].address)
        });

        // A board that the owner has switched on may not answer yet.
        let [at] = running[..] else {
            self.site.pause(REACTION);
            return true;
        };
        if !names(line, self.site.boards[at].address) {
            return false;
        }

        self.site.switch(at, Power::Off);
        self.run_printed(at, &format!("{} --yes", command_in(line, "recover").expect("it was found")));
        self.site.switch(at, Power::On);
        self.site.pause(REACTION);
        true
    }

    fn run_printed(&mut self, at: usize, words: &str) {
        self.has_chosen_a_store |= words.starts_with("set-aside");
        let printed = self.site.machines.ctl_output(at, words);
        self.site.note(&format!("the owner runs `{words}` on board {at}:\n{printed}"));
    }

    pub fn remove_member_of(&mut self, dead: usize) {
        let address = self.site.boards[dead].address;
        let at = self.site.all().find(|at| self.site.boards[*at].power == Power::On).expect("a board runs");
        self.site.until("the removal", |site| {
            let list = site.ctl(at, "member list")?;
            match list.lines().find(|line| names(line, address)) {
                Some(line) => {
                    Err(site.ctl(at, &format!("member remove {}", line.split(',').next().unwrap_or(line)))?)
                }
                None => Ok(()),
            }
        });

        // The status advises a removal only after a while, and a new card takes a while too.
        self.site.pause(2 * REACTION);
    }

    pub fn change_passphrase(&mut self) {
        self.site.passphrase += "-changed";
        for at in self.site.all() {
            if self.site.has_backup_settings(at) {
                self.site.add_settings(at, &format!("BRAMBLE_BACKUP_PASSPHRASE={}\n", self.site.passphrase));
                self.site.switch(at, Power::On);
                self.site.until_served();
            }
        }
        self.settle();
    }

    pub fn rehearse_in_isolation(&mut self) {
        self.site.machines.networks().configure(SPARE, "route add unreachable 10.77.0.0/25");
        self.site.machines.networks().configure(SPARE, "route add unreachable 10.77.0.128/25");
        self.rehearse();
        self.site.machines.networks().configure(SPARE, "route flush type unreachable");
    }

    /// Restores onto the spare, starts it, and writes to it.
    pub fn rehearse(&mut self) {
        self.site.insert_blank_card(SPARE);
        let answer = self.rng.one_in(2).then_some("n");
        let mut restored = self.restore(SPARE, "", answer);
        if restored.printed.contains("drill, add --new-ca") {
            restored = self.restore(SPARE, "--new-ca", Some("n"));
        } else if !restored.is_done {
            restored = self.restore(SPARE, "", Some("y"));
        }
        self.go_on_despite(&restored);

        self.site.switch(SPARE, Power::On);
        self.site.until("the drill", |site| {
            let put = format!("put {DRILL_KEY} v");
            site.machines.ctl(SPARE, &format!("{} {put}", site.login)).or_else(|_| site.ctl(SPARE, &put))
        });
        if self.site.has_backup_settings(SPARE) {
            // This stands for the spare's next scheduled backup.
            self.site.pause(REACTION);
            self.site.ctl(SPARE, &format!("snapshot save {}", self.site.url())).ok();
        }
        self.site.observe();
        self.site.insert_blank_card(SPARE);
    }

    /// Follows all advice, until the boards are the members of one cluster that has a current backup.
    pub fn settle(&mut self) {
        let begun = Instant::now();
        let mut looked_at = begun;
        loop {
            let serving = self.site.observe();
            if serving.len() == self.site.count && self.site.oracle.exempt.is_empty() && self.tidy_members() {
                return self.save();
            }
            if begun.elapsed() > PATIENCE {
                self.site.fail(&format!("the printed commands lead to no cluster: boards {serving:?} serve"));
            }

            if looked_at.elapsed() > REACTION {
                self.resolve_second_cluster(&serving);
                for at in self.site.all().filter(|at| !serving.contains(at)) {
                    self.follow_log(at, &serving);
                }
                looked_at = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Removes the members that will not come back. Returns whether there were none, and each board has its name.
    fn tidy_members(&mut self) -> bool {
        let Ok(list) = self.site.ctl(0, "member list") else { return false };
        let is_of_board = |line: &&str| self.site.all().any(|at| names(line, self.site.boards[at].address));
        let (present, gone): (Vec<_>, Vec<_>) = list.lines().partition(is_of_board);

        if present.iter().any(|line| line.split(", ").nth(2).is_some_and(|name| name.len() == 32)) {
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

    /// The boards that were out of reach may serve beside the restored store, but both sides must say so.
    fn resolve_second_cluster(&mut self, serving: &[usize]) {
        let (returned, restored): (Vec<_>, Vec<_>) =
            serving.iter().partition(|at| self.site.oracle.exempt.contains(at));
        let (Some(one), Some(other)) = (returned.first().copied(), restored.first().copied()) else { return };

        let begun = Instant::now();
        let status = |site: &Site, at| site.ctl(at, "status").unwrap_or_else(|printed| printed);
        while ![one, other].iter().all(|at| status(&self.site, *at).contains("Two clusters accept writes")) {
            let serving = self.site.observe();
            if !serving.contains(&one) || !serving.contains(&other) || !self.site.oracle.exempt.contains(&one)
            {
                return;
            }
            if begun.elapsed() > REPORT_WITHIN {
                let both = status(&self.site, one) + &status(&self.site, other);
                self.site.fail(&format!("two stores serve, and do not both say so:\n{both}"));
            }
            std::thread::sleep(Duration::from_secs(1));
        }

        let former: Vec<_> = self.site.oracle.exempt.iter().copied().collect();
        former.iter().for_each(|at| self.site.switch(*at, Power::Off));
        former.iter().for_each(|at| self.run_printed(*at, "set-aside --data-dir /var/lib/bramble"));
        former.iter().for_each(|at| self.site.switch(*at, Power::On));
    }

    /// Does what the last advice in the log of a board says.
    fn follow_log(&mut self, at: usize, serving: &[usize]) {
        let log = self.site.machines.log(at);
        let has_ended = self.site.machines.members[at].has_ended();
        let since_progress = log.rsplit("joining the cluster").next().unwrap_or_default();
        let is_advice = |line: &&str| has_ended || line.contains("waiting: ");
        let Some(advice) = since_progress.lines().rfind(is_advice) else { return };
        let host = serving.iter().copied().find(|at| !self.site.oracle.exempt.contains(at));

        if self.site.boards[at].power != Power::On || self.start_named_boards(advice) {
            return;
        }
        let Some(host) = host else {
            self.recover_named_board(advice);
            return;
        };

        if let Some(words) = command_in(advice, "set-aside") {
            self.run_printed(at, words);
        } else if let Some(words) = command_in(advice, "member add") {
            self.site.ctl(host, words).ok();
        } else if command_in(advice, "member invite").is_some() {
            return self.site.start_typed(at, &self.site.invitation(host));
        }
        if has_ended {
            self.site.switch(at, Power::On);
        }
    }

    /// Waits for the scheduled backup of this store. The manual one then stands for the next scheduled one.
    fn save(&mut self) {
        let Some(at) = self.site.all().find(|at| self.site.has_backup_settings(*at)) else {
            self.site.fail("no board has backup settings");
        };
        let url = self.site.url();
        self.site.until("a scheduled backup", |site| {
            having(site.ctl(at, "status").unwrap_or_else(|printed| printed), "the newest in")
        });

        let keys = self.site.oracle.required();
        self.site.until("a backup", |site| site.ctl(at, &format!("snapshot save {url}")));
        self.site.oracle.saved = keys;
        self.site.observe();

        if std::mem::take(&mut self.has_chosen_a_store) {
            self.site.machines.environment = self.passphrase_variable();
            self.site.until("one store at the URL", |site| site.machines.ctl(SPARE, &format!("keys {url}")));
            self.site.machines.environment.clear();
        }
    }

    /// The URL on paper still leads to the cluster's data, and to no drill's.
    pub fn check_plain_url(&mut self) {
        let listed = self.with_passphrase(|site| site.machines.ctl(SPARE, &format!("keys {}", site.url())));
        let listed =
            listed.unwrap_or_else(|printed| self.site.fail(&format!("the URL does not restore: {printed}")));

        let has = |key: &str| listed.lines().any(|line| line == key);
        if has(DRILL_KEY) || !self.site.oracle.saved.iter().all(|key| has(key)) {
            self.site.fail("the URL does not restore the last backup");
        }

        let at = self.site.all().find(|at| self.site.has_backup_settings(*at)).expect("a board has saved");
        if let Err(printed) = self.site.machines.ctl(at, "backup check") {
            self.site.fail(&format!("the backup fails its check: {printed}"));
        }
    }
}
