//! The machines of other stores that continue the same cluster, at addresses that the data directory does not know.
use tokio::sync::watch;

/// Far more than two clusters have members. The earliest are forgotten; they introduce themselves again.
const MACHINES_MAX: usize = 32;

/// The peer URLs of each such machine.
#[derive(Default)]
pub(crate) struct Acquaintances(watch::Sender<Vec<Vec<String>>>);

impl Acquaintances {
    pub(crate) fn add(&self, machines: impl IntoIterator<Item = Vec<String>>) {
        self.0.send_modify(|known| {
            for urls in machines {
                if !urls.is_empty() && !known.contains(&urls) {
                    known.push(urls);
                }
            }
            known.drain(..known.len().saturating_sub(MACHINES_MAX));
        });
    }

    pub(crate) fn all(&self) -> Vec<Vec<String>> {
        self.0.borrow().clone()
    }

    pub(crate) async fn until_any(&self) {
        let _ = self.0.subscribe().wait_for(|known| !known.is_empty()).await;
    }
}
