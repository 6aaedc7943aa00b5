//! Performs the actions of a migration, and undoes them after a failure. The journal is written to disk before each
//! action begins, so the next run knows what a killed run may have done.
//!
//! After a kill or power failure, the Kubernetes distribution may have kept running for days. Its writes from that
//! period exist only in the datastore it was using. The next run therefore rolls forward if the switch to the new
//! datastore has taken effect, and rolls back otherwise.
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Procedure;
use super::action::{FOLDER, Findings, Surroundings};
use super::api::KubeApi;
use super::program::Supervisor;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::durable;

const FILE: &str = "/var/lib/bramble-migration/journal.json";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) procedure: Procedure,
    /// The number of actions that have started and have not been undone. The last one may be incomplete.
    begun: usize,
    /// Whether the new datastore may have received writes.
    may_have_served: bool,
    findings: Findings,
}

impl Journal {
    pub(super) fn new(procedure: Procedure) -> Journal {
        Journal { procedure, begun: 0, may_have_served: false, findings: Findings::default() }
    }

    pub(super) fn load() -> Result<Option<Journal>, Failure> {
        let journal = durable::read(Path::new(FILE))?.map(|text| serde_json::from_str(&text)).transpose();
        journal.map_err(|error| {
            Failure::new(format!(
                "cannot read {FILE}, the journal of an interrupted migration: {error}; finish it with the version of \
                 bramblectl that began it"
            ))
        })
    }

    fn save(&self) -> Result<(), Failure> {
        durable::create_dir(Path::new(FOLDER), 0o700)?;
        durable::write(Path::new(FILE), &serde_json::to_string(self)?, 0o600)
    }

    fn close() -> Result<(), Failure> {
        durable::remove(Path::new(FILE))?;
        durable::remove(Path::new(FOLDER))
    }

    pub(super) fn has_switched(&self) -> bool {
        let switch = self.procedure.switch;
        self.begun > switch && self.procedure.actions[switch].is_in_effect()
    }

    /// Performs all actions, and rolls them back if one fails.
    pub(super) async fn perform(&mut self, supervisor: &Supervisor, context: Context) -> Result<(), Failure> {
        let Err(failure) = self.forward(0, supervisor, false, context).await else {
            return Journal::close();
        };
        supervisor.say(&format!("Failed: {}\nRolling back", failure.text));
        let Procedure { distribution, from, .. } = &self.procedure;
        let kept = format!("rolled back, {} uses {from} as before", distribution.name());
        match self.roll_back(supervisor).await {
            Ok(()) => Err(failure.reworded(|text| format!("{text}\n{kept}"))),
            Err(of_rollback) => Err(of_rollback.reworded(|text| format!("{}\n{text}", failure.text))),
        }
    }

    /// Performs the remaining actions of an interrupted migration that has already switched datastores. If `must_serve`
    /// is false, the migration is about to be reversed, and the reversal must work even if the Kubernetes API is down.
    pub(super) async fn complete(
        &mut self,
        supervisor: &Supervisor,
        must_serve: bool,
        context: Context,
    ) -> Result<(), Failure> {
        // Repeat all actions after the switch, because an interrupted rollback may have undone any of them.
        match self.forward(self.procedure.switch + 1, supervisor, true, context).await {
            Err(failure) if must_serve || self.procedure.back => {
                let Procedure { distribution, to, back, .. } = &self.procedure;
                let other = if *back { "" } else { ", or with --back" };
                Err(failure.reworded(|text| {
                    format!(
                        "{text}\nnot rolled back, because {} may have written to {to} since the interruption: run the \
                         command again{other}",
                        distribution.name()
                    )
                }))
            }
            Err(failure) => {
                supervisor.say(&format!("Failed: {}", failure.text));
                Journal::close()
            }
            Ok(()) => Journal::close(),
        }
    }

    async fn forward(
        &mut self,
        first: usize,
        supervisor: &Supervisor,
        resumed: bool,
        context: Context,
    ) -> Result<(), Failure> {
        let count = self.procedure.actions.len();
        for at in first..count {
            supervisor.pause(Duration::ZERO).await?;
            self.begun = at + 1;
            self.may_have_served |= at > self.procedure.switch;
            self.save()?;
            let action = &self.procedure.actions[at];
            supervisor.say(&format!("[{}/{count}] {}", at + 1, action.describe()));
            let api = KubeApi { kubectl: &self.procedure.kubectl, supervisor };
            let around = Surroundings { supervisor, api, resumed, keeps_copy: self.may_have_served };
            action.perform(&around, &mut self.findings, context).await?;
        }
        Ok(())
    }

    pub(super) async fn roll_back_interrupted(&mut self, supervisor: &Supervisor) -> Result<(), Failure> {
        // The new datastore may have served clients since the interruption.
        self.may_have_served = true;
        self.roll_back(supervisor).await
    }

    async fn roll_back(&mut self, supervisor: &Supervisor) -> Result<(), Failure> {
        supervisor.ignore_signals(true);
        let undone = self.undo_all(supervisor).await;
        supervisor.ignore_signals(false);
        match undone {
            Ok(failures) if failures.is_empty() => Ok(()),
            Ok(failures) => Err(Failure::new(format!(
                "data and configuration were rolled back, but these service operations failed: {}",
                failures.join("; ")
            ))),
            Err(failure) => Err(failure.reworded(|text| {
                format!("the rollback is incomplete: {text}; fix the cause, and run the command again")
            })),
        }
    }

    /// Rolls back the migration, and returns any non-fatal errors.
    async fn undo_all(&mut self, supervisor: &Supervisor) -> Result<Vec<String>, Failure> {
        let count = self.procedure.actions.len();
        let mut failures = Vec::new();
        while let Some(at) = self.begun.checked_sub(1) {
            let action = &self.procedure.actions[at];
            supervisor.say(&format!("Undo {}/{count}: {}", at + 1, action.describe()));
            let api = KubeApi { kubectl: &self.procedure.kubectl, supervisor };
            let around = Surroundings { supervisor, api, resumed: false, keeps_copy: self.may_have_served };
            action.undo(&around).await?;
            failures
                .extend(action.after_undo(&around, &self.findings).await.err().map(|failure| failure.text));
            self.begun = at;

            // Continue the rollback even if the disk is too full to save the journal, because rolling back frees space.
            // Undoing an action twice is harmless.
            if let Err(failure) = self.save() {
                supervisor.say(&format!("Warning: {}", failure.text));
            }
        }
        Journal::close()?;
        Ok(failures)
    }
}
