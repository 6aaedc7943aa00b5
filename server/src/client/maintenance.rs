//! Operator-requested maintenance: alarms, data hashes, defragmentation and cluster downgrades.
use bramble_core::auth::Need;
use bramble_core::command::{Action, AlarmChange, DowngradeChange};
use bramble_core::error::Invalid;
use bramble_core::store::{AnswerBudget, Reply};
use bramble_core::types::AlarmKind;

use super::base::Client;
use crate::error::{Error, MembersError, NotNow, Refusal, Unknown};
use crate::replica::answers::{Answer, Caller, Consistency, HashKv};
use crate::replica::{UserView, View};
use crate::version;

/// The oldest accepted downgrade target. All targets have the same effect. Older ones are accepted because existing
/// scripts specify whichever version was valid when they were written.
const DOWNGRADE_MIN: (i64, i64) = (3, 5);

/// A raised alarm: the id of its member, and its kind.
pub type Alarm = (u64, AlarmKind);

impl Client {
    /// Returns the raised alarms. This is a linearizable read and writes no log entry.
    ///
    /// # Errors
    /// [`NotNow`], also if no alarm is raised but writes have not been committed for longer than the request timeout.
    pub async fn alarms(&self, caller: &Caller) -> Result<Answer<Vec<Alarm>>, Error> {
        let UserView { view, .. } =
            self.fresh(caller, Consistency::Linearizable, || vec![Need::User]).await?;

        // etcd commits this request like a write, and `endpoint health` relies on that.
        if view.alarms().is_empty() && self.stalled_writes().await.is_some() {
            return Err(NotNow::ReadTimedOut.into());
        }
        Ok(self.answer(view.revision(), view.alarms().to_vec()))
    }

    /// Raises or clears an alarm. Returns that alarm, or nothing if there was no alarm to clear. If `change` is not
    /// given, the call is a no-op but still requires the same permission.
    ///
    /// # Errors
    /// [`NotNow`]; [`Unknown`].
    pub async fn change_alarm(
        &self,
        caller: &Caller,
        change: Option<AlarmChange>,
    ) -> Result<Answer<Vec<Alarm>>, Error> {
        let Some(change) = change else {
            let UserView { view, .. } = self.fresh(caller, Consistency::Linearizable, root).await?;
            return Ok(self.answer(view.revision(), Vec::new()));
        };
        match self.replica().propose(caller, Action::Alarm(change)).await? {
            Reply::Alarms { revision, alarms } => Ok(self.answer(revision, alarms)),
            other => Err(self.mismatch(&other)),
        }
    }

    /// Returns a hash of the whole state, which requires a full scan. Members that have applied the same entries have
    /// the same hash.
    ///
    /// # Errors
    /// [`NotNow`].
    pub async fn hash(&self, caller: &Caller) -> Result<Answer<u32>, Error> {
        let UserView { view, .. } = self.replica().access.permitted(caller, &root()).await?;
        let metrics = self.replica().metrics.clone();
        let hash = move |view: &View, room: AnswerBudget<'_>| metrics.reads.hash(|| view.hash_within(room));
        let (hash, revision) = self.replica().reads.scan(view, hash).await?;
        Ok(self.answer(revision, hash))
    }

    /// Returns the hash of the history up to `revision`; 0 means the current revision.
    ///
    /// # Errors
    /// `Refusal::Compacted`, `Refusal::Future`; [`NotNow`].
    pub async fn hash_kv(&self, caller: &Caller, revision: i64) -> Result<Answer<HashKv>, Error> {
        let UserView { view, .. } = self.replica().access.permitted(caller, &[Need::Root]).await?;
        let at = view.revision();
        let compact_revision = view.compacted();
        let (hash, hash_revision) = self.replica().hash_kv(view, revision).await?;
        Ok(self.answer(at, HashKv { hash, compact_revision, hash_revision }))
    }

    /// Reclaims the disk space used by erased rows on this member, and returns when done. The member keeps serving
    /// requests meanwhile. Requests that wait concurrently share one defragmentation.
    ///
    /// # Errors
    /// [`NotNow`]; [`Unknown::Stopped`].
    pub async fn defragment(&self, caller: &Caller) -> Result<(), Error> {
        drop(self.replica().access.permitted(caller, &root()).await?);
        let done = self.queue_for_engine(|| self.replica().engine.defragment()).await?;
        tokio::select! {
            done = done => Ok(done.map_err(|_| Unknown::Stopped)?),
            () = self.replica().stopped() => Err(Unknown::Stopped.into()),
        }
    }

    /// Checks whether a downgrade to the version `target` could begin.
    ///
    /// # Errors
    /// `Invalid::DowngradeFormat`, `Invalid::DowngradeTarget`; `Refusal::DowngradeInProgress`; [`NotNow`].
    pub async fn check_downgrade(&self, caller: &Caller, target: &str) -> Result<Answer<()>, Error> {
        let (view, _) = self.downgradable(caller, target).await?;
        Ok(self.answer(view.revision(), ()))
    }

    /// Begins a downgrade, for etcd's runbooks. It changes no data, because the previous release can always be started.
    ///
    /// # Errors
    /// As [`Client::check_downgrade`]; [`Unknown`].
    pub async fn begin_downgrade(&self, caller: &Caller, target: &str) -> Result<Answer<()>, Error> {
        let (_, target_version) = self.downgradable(caller, target).await?;
        self.change_downgrade(caller, DowngradeChange::Enable { target_version }).await
    }

    /// Ends a downgrade.
    ///
    /// # Errors
    /// `Refusal::NoDowngrade`; [`NotNow`]; [`Unknown`].
    pub async fn end_downgrade(&self, caller: &Caller) -> Result<Answer<()>, Error> {
        let UserView { view, .. } = self.fresh(caller, Consistency::Linearizable, root).await?;
        if view.downgrade().is_none() {
            return Err(Refusal::NoDowngrade.into());
        }
        self.change_downgrade(caller, DowngradeChange::Cancel).await
    }

    async fn downgradable(&self, caller: &Caller, target: &str) -> Result<(View, String), Error> {
        let wanted = minor_version(target).ok_or(Invalid::DowngradeFormat)?;
        let UserView { view, .. } = self.fresh(caller, Consistency::Linearizable, root).await?;
        let own = minor_version(version::ETCD_CLUSTER).ok_or(Invalid::DowngradeTarget)?;
        if !(DOWNGRADE_MIN..own).contains(&wanted) {
            return Err(Invalid::DowngradeTarget.into());
        }
        if self.replica().raft.witness().is_some() {
            return Err(MembersError::HasWitness.into());
        }

        match view.downgrade() {
            Some(_) => Err(Refusal::DowngradeInProgress.into()),
            None => Ok((view, format!("{}.{}.0", wanted.0, wanted.1))),
        }
    }

    async fn change_downgrade(&self, caller: &Caller, change: DowngradeChange) -> Result<Answer<()>, Error> {
        match self.replica().propose(caller, Action::Downgrade(change)).await? {
            Reply::Downgrade { revision } => Ok(self.answer(revision, ())),
            other => Err(self.mismatch(&other)),
        }
    }
}

/// The permission that maintenance requires.
fn root() -> Vec<Need> {
    vec![Need::Root]
}

/// Parses the major and minor numbers of a version such as `3.5`, `3.5.30` or `3.5.0-rc.1`.
fn minor_version(text: &str) -> Option<(i64, i64)> {
    let whole = |text: &str| {
        let (text, _) = text.split_once('+').unwrap_or((text, ""));
        let (text, _) = text.split_once('-').unwrap_or((text, ""));
        match text.splitn(3, '.').map(|number| number.parse().ok()).collect::<Option<Vec<i64>>>()?[..] {
            [major, minor, _] => Some((major, minor)),
            _ => None,
        }
    };
    whole(text).or_else(|| whole(&format!("{text}.0")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_as_etcd_reads_them() {
        for text in ["3.5", "3.5.0", "3.5.30", "3.5.0-rc.1", "3.5.1+build"] {
            assert_eq!(minor_version(text), Some((3, 5)), "{text}");
        }
        for text in ["", "3", "v3.5", "3.5.x", "3.x", "3.5.0.1", "three", "3..0"] {
            assert_eq!(minor_version(text), None, "{text}");
        }
    }
}
