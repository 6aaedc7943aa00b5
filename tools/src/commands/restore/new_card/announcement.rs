//! Tells the owner what the survey has found, and what the start will do.
use bramble_core::data_dir::DirectoryState;
use bramble_core::disk::real::RealDisk;
use bramble_health::text::list;
use bramble_setup::operator::Operator;
use bramble_setup::printed;
use bramble_setup::startup::new_card::card_plan::Course;
use bramble_setup::startup::new_card::choice::Standing;
use bramble_setup::startup::new_card::survey::{MachineState, SurveyFinding, describe};
use serde_json::{Value, json};

use super::NewCard;

const FOR_A_DRILL: &str = "For a drill, add --new-ca: that makes a separate copy, which saves no backups.";

impl NewCard {
    /// Returns what the owner should know before the restore goes on.
    pub(super) fn warning(&self, is_asked: bool) -> String {
        let mut lines = Vec::new();
        if !self.survey.0.is_empty() {
            lines.push("The members of the backup's cluster:".to_owned());
            lines.extend(self.survey.0.iter().map(|line| format!("  {line} {}", line.state)));
        }

        match self.survey.finding() {
            SurveyFinding::Serves(_) | SurveyFinding::Uncertain if is_asked => {
                lines.push(
                    "No member had this machine's address, and no missing member has its name. If you continue, this \
                     board joins the cluster as a new member."
                        .to_owned(),
                );
                lines.push(FOR_A_DRILL.to_owned());
            }
            SurveyFinding::Serves(_) | SurveyFinding::Uncertain => {}
            SurveyFinding::Survivor(survivor) => {
                lines.push(format!(
                    "Warning: {survivor} has newer data than this backup, but its cluster has no quorum."
                ));
                lines.extend(self.survey.rescue_steps(survivor, Operator::CommandLine, &self.data_dir));
                if is_asked {
                    lines.push(
                        "Then repeat this command, and this board joins that cluster. If you continue now, the backup \
                         replaces the newer data."
                            .to_owned(),
                    );
                }
            }
            SurveyFinding::Nobody => lines.extend([self.risk_of_founding(), FOR_A_DRILL.to_owned()]),
        }
        lines.join("\n")
    }

    /// Explains why nothing is restored on a board that [needs an invitation](NewCard::needs_invitation).
    pub(super) fn refusal_beside_cluster(&self) -> String {
        let mut lines = vec![
            "nothing was restored, because this board does not need the backup.".to_owned(),
            self.outlook_of_invitation(),
        ];
        if DirectoryState::inspect(&RealDisk, &self.data_dir).is_ok_and(|state| state.has_run()) {
            let set_aside = printed::command("set-aside", &self.data_dir);
            lines.push(format!("This board has a store of its own, so run `{set_aside}` before the join."));
        }

        lines.push(format!(
            "To serve the backup in place of that cluster, stop Bramble on those boards, and repeat this command. \
             {FOR_A_DRILL}"
        ));
        lines.join("\n")
    }

    fn outlook_of_invitation(&self) -> String {
        format!(
            "Bramble still runs on {}. The backup does not have the cluster's CAs, so this board cannot rejoin by \
             itself. To add it, {}\n{}",
            list(&self.survey.names(MachineState::CannotBeAsked)),
            self.invitation(),
            self.survey.steps_without_quorum(Operator::CommandLine, &self.data_dir)
        )
    }

    fn invitation(&self) -> String {
        let steps = Operator::CommandLine.join_by_invitation(&self.data_dir);
        if self.context.installation().uses(&self.data_dir) {
            format!("{steps} The join needs --service, so that the service runs the member.")
        } else {
            steps
        }
    }

    fn risk_of_founding(&self) -> String {
        let silent = self.silent_machines();
        let takeover = format!("this machine takes the cluster's place with the backup of {}", self.made_at);

        if silent.is_empty() {
            format!(
                "Warning: {takeover}. If the board that made it still runs or has its data, later writes are lost."
            )
        } else {
            format!(
                "Warning: no answer from {}. If such a board still has its data, that board is ahead of \
                 this backup: start it first, and repeat this command. Otherwise {takeover}; run this same \
                 command on each other new card.",
                list(&silent)
            )
        }
    }

    /// Says what the start will do, unless it simply serves the backup.
    pub(in crate::commands::restore) fn outlook(&self) -> Vec<String> {
        let sudo = printed::sudo(&self.data_dir);
        let keep = printed::command("keep", &self.data_dir);

        let mut lines = match (&self.course, self.survey.finding()) {
            (Course::Copy { .. } | Course::Separate, _) => vec![self.outlook_of_copy()],
            (Course::Joins, _) => self.outlook_of_join(),
            (Course::Waits, SurveyFinding::Survivor(survivor)) => vec![format!(
                "When this board starts, it waits until {survivor} serves again, and joins it. To serve the backup instead, \
                 and lose the newer data, run `{keep}`."
            )],
            (Course::Waits, _) if self.needs_invitation() => vec![
                self.outlook_of_invitation(),
                format!("Until then, this board waits. It serves the backup only after `{keep}`."),
            ],
            (Course::Waits, _) => vec![format!(
                "Something still runs at {}, but this command has no credentials to ask what it is. If it \
                 is the backup's cluster, this board rejoins it at its start. If the board cannot do that, \
                 it waits for the `join` that `{sudo}bramblectl member invite` prints there. This board \
                 serves the backup only after `{keep}`.",
                list(&self.survey.names(MachineState::CannotBeAsked))
            )],
            (Course::FollowsReservation, _) if self.must_not_start() => vec![format!(
                "The new card {} was restored first, so that board serves the backup, with new CAs. Start that board, but \
                 not this one, which cannot join it by itself. Then {} If that card is gone for good, run `{keep}` on one \
                 board.",
                self.holder.as_ref().map(describe).unwrap_or_default(),
                self.invitation()
            )],
            (Course::FollowsReservation, _) => vec![format!(
                "The new card {} was restored first, so that board serves the backup. When this board starts, it waits \
                 for that one, and joins it. If that card is gone for good, run `{keep}` on one board.",
                self.holder.as_ref().map(describe).unwrap_or_default()
            )],
            (Course::Founds | Course::Overrules, _) => Vec::from_iter(self.why_unreserved.iter().map(|why| {
                format!(
                    "The other new cards cannot learn that this one serves the backup: {why}. Start this board before you \
                     restore them. If it has a new address, add them with `{sudo}bramblectl member invite` instead."
                )
            })),
        };

        if let (Standing::Renumbered(_) | Standing::Unknown, Some(own)) = (&self.place.standing, self.own()) {
            lines.push(format!(
                "This board has a new address, and becomes {}. Give its clients that address.",
                describe(own)
            ));
        }
        lines
    }

    fn outlook_of_join(&self) -> Vec<String> {
        let sudo = printed::sudo(&self.data_dir);
        let serving = list(&self.survey.names(MachineState::Serves));
        let how = if self.place.standing == Standing::Member {
            "rejoins as the same member"
        } else {
            "joins as a new member"
        };

        let mut lines = vec![format!(
            "The cluster still serves at {serving}. When this board starts, it {how} and copies the current data. If \
             somebody else may have the old card, run `{sudo}bramblectl cert rotate-ca` afterwards."
        )];
        if let Standing::Renumbered(old) = &self.place.standing
            && !old.is_absent
        {
            lines.push(format!(
                "Then remove the old member {}: `{sudo}bramblectl member list` shows the ID for `member remove`.",
                describe(old)
            ));
        }
        lines
    }

    fn outlook_of_copy(&self) -> String {
        let running = self.survey.0.iter().filter(|line| line.state != MachineState::Silent);
        let running = list(&running.map(ToString::to_string).collect::<Vec<_>>());
        let verb = if matches!(self.survey.finding(), SurveyFinding::Serves(_)) { "serves" } else { "runs" };
        let copy = "so this is a drill: the restored store is a separate copy, and gets no backup settings";

        if self.place.standing == Standing::Bystander {
            return format!("The cluster still {verb} at {running}, {copy}.");
        }
        let instead = if self.needs_invitation() {
            format!(
                "{}\n{}",
                self.invitation(),
                self.survey.steps_without_quorum(Operator::CommandLine, &self.data_dir)
            )
        } else {
            "repeat this command with `--yes`.".to_owned()
        };
        format!(
            "The cluster still {verb} at {running}. No member had this machine's address, and no missing member has its \
             name, {copy}. To make this board a member instead, {instead}"
        )
    }

    /// Describes what has become of the backup's cluster.
    pub(in crate::commands::restore) fn former_cluster(&self) -> Value {
        let serving = self.survey.names(MachineState::Serves);
        let silent = self.survey.names(MachineState::Silent);

        match self.survey.finding() {
            SurveyFinding::Serves(_) if self.course == Course::Joins => {
                json!({ "state": "awaits", "serving": serving })
            }
            SurveyFinding::Serves(_) => {
                json!({ "state": "serves_elsewhere", "serving": serving, "missing": silent })
            }
            SurveyFinding::Survivor(survivor) => {
                json!({ "state": "survives", "member": survivor.to_string(), "revision": survivor.state.revision() })
            }
            SurveyFinding::Uncertain => {
                json!({ "state": "unverified", "answering": self.survey.names(MachineState::CannotBeAsked) })
            }
            SurveyFinding::Nobody => json!({ "state": "lost", "silent": silent }),
        }
    }

    /// Names what the start will do, for scripts.
    pub(in crate::commands::restore) fn next_start(&self) -> &'static str {
        match self.course {
            Course::Copy { .. } | Course::Separate => "copy",
            Course::Joins => "joins",
            Course::Waits | Course::FollowsReservation => "waits",
            Course::Founds | Course::Overrules => "founds",
        }
    }
}
