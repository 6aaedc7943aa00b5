//! Serves snapshot images for `bramblectl snapshot save`.
use std::pin::Pin;

use bramble_proto::HISTORY_KEY;
use bramble_proto::bramblepb as pb;
use bramble_proto::bramblepb::backup_server::Backup;
use futures_util::{Stream, stream};
use tonic::{Request, Response, Status};

use super::{Api, open, status};

#[tonic::async_trait]
impl Backup for Api {
    type ImageStream = Pin<Box<dyn Stream<Item = Result<pb::ImageResponse, Status>> + Send>>;

    async fn image(&self, request: Request<pb::ImageRequest>) -> Result<Response<Self::ImageStream>, Status> {
        let wants_history = request.metadata().contains_key(HISTORY_KEY);
        let (caller, _) = open(request)?;
        let parts = self.client.image(&caller).await.map_err(status::of)?;
        let revision = parts.revision();
        let (cluster, incarnation) = parts.cluster();

        let answers = stream::unfold(Some(parts), move |open| async move {
            let mut parts = open?;
            let part = parts.next().await?;
            let answer = part
                .map(|part| pb::ImageResponse { revision, blob: part.bytes, cluster, incarnation })
                .map_err(status::of);
            let goes_on = answer.is_ok();
            Some((answer, goes_on.then_some(parts)))
        });

        let mut response = Response::new(Box::pin(answers) as Self::ImageStream);
        if wants_history
            && let Some(history) = self.client.backup_history(revision).await
            && let Ok(value) = history.to_string().parse()
        {
            response.metadata_mut().insert(HISTORY_KEY, value);
        }
        Ok(response)
    }
}
