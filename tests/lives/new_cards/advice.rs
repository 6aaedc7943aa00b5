//! How the owner follows the advice of a board that does not serve.
use std::time::{Duration, Instant};

use super::owner::{Owner, REACTION, promise_in};
use super::printed::{between, command_in, having, names};
use super::shell::Typist;
use super::site::{DATA_DIR, Power, Site};

/// Two stores that can reach each other must both say so within this time.
const REPORT_WITHIN: Duration = Duration::from_secs(60);
const SECOND_CLUSTER: &str = "Two clusters accept writes";
const UNVERIFIED_CLUSTER: &str = "A second cluster may serve";
const REPLACED: &str = "To keep the other store anyway";
/// The commands on a waiting board must repeat this many characters of the reason in its log.
const REASON_CHARS: usize = 30;

impl Site {
    /// A board that has just moved is known only by its name and its earlier address.
    pub fn is_named(&self, at: usize, text: &str) -> bool {
        text.contains(&format!(" {} (", self.machines.members[at].host_name))
            || names(text, self.boards[at].address)
    }

    /// Returns the boards that a text names, and that are only switched off.
    pub fn boards_to_switch_on(&self, text: &str) -> Vec<usize> {
        self.all().filter(|at| self.boards[*at].power == Power::Off && self.is_named(*at, text)).collect()
    }

    /// Returns why a member says that it waits, unless it has gone on since.
    fn reason_to_wait(&self, at: usize) -> Option<String> {
        let log = self.machines.log(at);
        let since_progress = log.rsplit("joining the cluster").next()?.rsplit("ready to serve").next()?;
        Some(since_progress.rsplit_once("waiting: ")?.1.lines().next()?.to_owned())
    }
}

impl Owner {
    /// Returns what a board has said last about why it does not serve.
    pub fn advice(&self, at: usize) -> Option<String> {
        let service = &self.site.boards[at].service;
        if self.cards[at].is_pending {
            Some(self.cards[at].restore.clone())
        } else if service.is_started() {
            self.site.reason_to_wait(at).or_else(|| service.last_words.clone())
        } else {
            service.last_words.clone()
        }
    }

    /// Does the first thing in the advice of a board that applies.
    pub fn follow(&mut self, at: usize, advice: &str) {
        if self.switch_on_named_boards(advice) {
            return;
        }

        self.site.observe();
        self.welcome_back(at, advice);
        match self.host() {
            Some(_) if self.site.serving.contains(&at) => {}
            Some(host) => self.join(at, host, advice),
            None => drop(self.recover_survivor(advice) || self.keep_if_nobody_comes(at, advice)),
        }
    }

    /// If boards that were given up return before any new card serves, that card waits for them, and their data counts again.
    fn welcome_back(&mut self, at: usize, advice: &str) {
        let site = &mut self.site;
        let (given_up, others): (Vec<_>, Vec<_>) =
            site.started().into_iter().partition(|board| site.oracle.exempt.contains(board));
        let defers_to_them = !self.cards[at].is_pending
            && command_in(advice, "bramblectl recover").is_some()
            && given_up.iter().any(|board| site.is_named(*board, advice));

        if defers_to_them && others.iter().all(|board| !site.boards[*board].has_served) {
            site.oracle.exempt.retain(|board| !given_up.contains(board));
        }
    }

    /// Returns whether the text has named a board that the owner could switch on.
    pub fn switch_on_named_boards(&mut self, text: &str) -> bool {
        let named = self.site.boards_to_switch_on(text);
        for at in &named {
            self.site.note(&format!("the owner switches board {at} on"));
            self.site.switch(*at, Power::On);
        }

        if !named.is_empty() {
            self.forget_bad_findings();
            self.site.pause(REACTION);
        }
        !named.is_empty()
    }

    /// Returns whether the text has a `recover` command for a board that runs.
    pub fn recover_survivor(&mut self, text: &str) -> bool {
        let Some(recover) = command_in(text, "bramblectl recover") else { return false };
        let mut survivors = self.site.started();
        survivors.retain(|at| self.site.boards[*at].has_served && !self.site.oracle.exempt.contains(at));

        // The advice applies only if the cluster stays without a quorum.
        self.site.pause(REACTION);
        let [at] = survivors[..] else { return !survivors.is_empty() };
        if self.site.serving.contains(&at) {
            return true;
        }

        self.forget_bad_findings();
        self.site.run_printed(at, "sudo systemctl stop bramble");
        self.site.run_printed(at, recover);
        self.site.run_printed(at, "sudo systemctl start bramble");
        true
    }

    /// Runs the printed `keep` if no card has the cluster's data, and the card that this one waits for is gone.
    fn keep_if_nobody_comes(&mut self, at: usize, advice: &str) -> bool {
        let Some(keep) = command_in(advice, "bramblectl keep") else { return false };
        let may_come = |other: usize| {
            let board = &self.site.boards[other];
            let has_card = board.service.is_started() || self.cards[other].is_pending;
            let is_awaited = has_card && self.site.is_named(other, advice);
            let waits_too = advice.contains("wait like this one") && self.advice(other).is_some();
            board.has_served && board.power != Power::Away || is_awaited && !waits_too
        };
        if self.site.all().any(|other| other != at && may_come(other)) {
            return false;
        }

        self.forget_bad_findings();
        let printed = self.site.run_printed(at, keep);
        self.give_up_named_boards(&format!("{advice}\n{printed}"));
        for other in self.site.started() {
            self.cards[other].promise = promise_in(&printed);
        }
        self.must_renew_clients |= printed.contains("cert renew");

        if !self.site.boards[at].service.is_started() {
            self.cards[at].is_pending = false;
            self.site.run_printed(at, "sudo systemctl enable --now bramble");
        }
        self.site.until_serves(at);
        self.site.pause(REACTION);
        true
    }

    /// Runs the printed commands that bring a board into the cluster of `host`.
    fn join(&mut self, at: usize, host: usize, advice: &str) {
        let set_aside = command_in(advice, "bramblectl set-aside");
        let invite = command_in(advice, "bramblectl member invite");
        if let Some(add) = command_in(advice, "bramblectl member add") {
            self.site.ctl(host, add.split_once("bramblectl").expect("a command").1).ok();
        } else if set_aside.is_none() && invite.is_none() {
            return;
        }

        if let Some(promise) = &self.cards[at].promise
            && !self.site.boards[at].has_served
        {
            self.site.fail(&format!("board {at} does not join as announced:\n{promise}\nIt says: {advice}"));
        }
        self.forget_bad_findings();

        if let Some(set_aside) = set_aside {
            self.has_chosen_a_store = true;
            self.site.run_printed(at, set_aside);
        }
        if invite.is_some() {
            self.join_by_invitation(at, host, advice);
        } else if !self.site.boards[at].service.is_started() {
            self.site.run_printed(at, "sudo systemctl start bramble");
        }
    }

    fn join_by_invitation(&mut self, at: usize, host: usize, advice: &str) {
        let invitation = self.site.until("an invitation", |site| site.ctl(host, "member invite"));
        self.site.note(&format!("`member invite` on board {host} printed:\n{invitation}"));
        let join = command_in(&invitation, "bramble join").expect("a command");
        if let Some(stop) = command_in(&format!("{advice}\n{invitation}"), "systemctl stop") {
            self.site.run_printed(at, stop);
        }

        if invitation.contains("--service") {
            let flag = if join.contains("--service") { "" } else { " --service" };
            self.run_join(at, &format!("{join}{flag}"));
        } else {
            // The comments in the package's settings show this way.
            let options = join.split_once("bramble ").expect("a command").1;
            self.site
                .add_settings(at, &format!("{}BRAMBLE_OPTIONS=\"{options}\"\n", self.site.own_flags(at)));
            self.site.run_printed(at, "sudo systemctl enable bramble && sudo systemctl restart bramble");
        }
        self.cards[at].is_pending = false;
    }

    /// The inviting board cannot know that a card has an empty store. So where no command has run on that card, the join
    /// may first print what it needs.
    fn run_join(&mut self, at: usize, join: &str) {
        if self.cards[at].is_unexamined {
            for preparation in ["systemctl stop", "bramblectl set-aside"] {
                let printed = self.site.on_terminal(at, join, Typist::AGREEING);
                if printed.has_succeeded {
                    return;
                }
                if let Some(command) = command_in(&printed.text, preparation) {
                    self.site.run_printed(at, command);
                }
            }
        }
        self.site.run_printed(at, join);
    }

    /// The boards that were out of reach may serve beside the restored store, but both sides must say so.
    pub fn resolve_second_cluster(&mut self) {
        let Some(host) = self.host() else { return };
        let mut returned = self.site.started();
        returned.retain(|at| self.site.oracle.exempt.contains(at));
        let Some(status) = returned.first().and_then(|former| self.report_of_both(host, *former)) else {
            return;
        };

        self.site.note(&format!("the status is:\n{status}"));
        let finding =
            [SECOND_CLUSTER, UNVERIFIED_CLUSTER, REPLACED].iter().find_map(|words| status.split_once(words));
        let finding = finding.expect("a report").1;
        let Some(set_aside) = command_in(finding, "bramblectl set-aside") else {
            self.site.fail("the status has no command that ends the second cluster");
        };
        self.has_chosen_a_store = true;

        for line in ["sudo systemctl stop bramble", &set_aside.replace("DIR", DATA_DIR)] {
            returned.iter().for_each(|at| drop(self.site.run_printed(*at, line)));
        }
        for at in returned {
            if status.contains(SECOND_CLUSTER) {
                self.site.switch(at, Power::On);
            } else {
                self.join_by_invitation(at, host, finding);
            }
        }
    }

    /// Returns the status of `host` once it reports the cluster of `former`. If that does not serve, returns the status of
    /// either that knows of the other.
    ///
    /// A cluster cannot tell a continuation with other CAs from any stranger, but must not report that all is well.
    fn report_of_both(&mut self, host: usize, former: usize) -> Option<String> {
        let begun = Instant::now();
        loop {
            let status = self.site.status(host);
            let both_serve = self.site.serving.contains(&host) && self.site.serving.contains(&former);
            if !both_serve || !self.site.oracle.exempt.contains(&former) {
                return having(status, UNVERIFIED_CLUSTER)
                    .or_else(|_| having(self.site.status(former), REPLACED))
                    .ok();
            }

            let theirs = self.site.status(former);
            if status.contains(SECOND_CLUSTER) && theirs.contains(SECOND_CLUSTER)
                || status.contains(UNVERIFIED_CLUSTER) && !theirs.contains("No problem found")
            {
                return Some(status);
            }
            if begun.elapsed() > REPORT_WITHIN {
                self.site.fail(&format!("two stores serve, and do not both say so:\n{status}{theirs}"));
            }
            self.site.pause(REACTION / 2);
        }
    }

    /// Returns a board that serves the cluster which the owner keeps.
    fn host(&self) -> Option<usize> {
        self.site.serving.iter().copied().find(|at| !self.site.oracle.exempt.contains(at))
    }

    /// Before the start, notes what the doctor calls bad. On a waiting board, each command must give the start's reason.
    pub fn consult_doctor(&mut self, at: usize) {
        let doctor = format!("sudo bramblectl doctor --data-dir {DATA_DIR} --time=0");
        if !self.site.boards[at].service.is_started() {
            let printed = self.site.on_terminal(at, &format!("{doctor} | cat"), Typist::DECLINING);
            self.cards[at].bad_finding = between(&printed.text, "\n  fault ", "\n").map(str::to_owned);
            return;
        }

        self.site.pause(REACTION);
        for line in ["systemctl status bramble", "sudo bramblectl status", &doctor] {
            self.site.until(&format!("`{line}` says why board {at} waits"), |site| {
                let Some(reason) = site.reason_to_wait(at) else { return Ok(()) };
                let start: String = reason.chars().skip(1).take(REASON_CHARS).collect();
                having(site.on_terminal(at, line, Typist::DECLINING).text, &start).map(drop)
            });
        }
    }

    fn forget_bad_findings(&mut self) {
        self.cards.iter_mut().for_each(|card| card.bad_finding = None);
    }
}
