//! The point up to which a member has shipped its changes. No reader knows the times of later ones.
use super::single_files::as_url;
use super::{BackupList, Choice, ImageOrigin, Storage, Timeline};
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;
use crate::context::Context;

pub(crate) struct ChainEnd<'a> {
    origin: &'a ImageOrigin,
    url: String,
    context: Context,
    storage: Storage,
    /// The name of the cluster's directory.
    cluster: String,
    /// The selected time, as Unix time.
    at_s: u64,
    /// The newest revision that is known to be from before that time.
    revision: i64,
}

impl<'a> ChainEnd<'a> {
    /// Returns the end of the shipped changes, if `origin` selects a later state by its time alone.
    pub(crate) async fn before_time_of(
        origin: &'a ImageOrigin,
        context: Context,
    ) -> Result<Option<ChainEnd<'a>>, Failure> {
        let Some(url) = as_url(&origin.file) else { return Ok(None) };
        let Choice { at: Some(at), revision: None } = origin.choice() else { return Ok(None) };

        let storage = Storage::open_with_login(&url, context).await?;
        let mut end = ChainEnd {
            origin,
            context,
            url,
            storage,
            cluster: String::new(),
            at_s: seconds(at),
            revision: 0,
        };
        let timeline = end.timeline().await?;

        // A chain that began after the selected time cannot date that time, and the chain before it has ended, so there
        // is nothing to wait for.
        let Some(base) = timeline.newest_base().filter(|base| base.made_at_s <= end.at_s) else {
            return Ok(None);
        };
        let Some(revision) = timeline.last_dated_revision(end.at_s) else { return Ok(None) };
        end.cluster = base.cluster().to_owned();
        end.revision = revision;
        Ok(Some(end))
    }

    async fn timeline(&self) -> Result<Timeline, Failure> {
        let all = BackupList::find(&self.storage).await?;
        Ok(all
            .choose_trusted(&self.url, self.origin.choice(), self.origin.trust_flags(self.context))?
            .timeline)
    }

    /// Returns the URL of the cluster's directory.
    pub(crate) fn directory(&self) -> String {
        format!("{}/{}", self.storage.url(), self.cluster)
    }

    /// Returns the newest revision that was dated when the end was found.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns whether the selected time, or the cluster's `revision`, has been saved since.
    pub(crate) async fn has_reached(&self, revision: i64) -> Result<bool, Failure> {
        Ok(self.timeline().await?.last_dated_revision(self.at_s).is_none_or(|dated| dated >= revision))
    }
}
