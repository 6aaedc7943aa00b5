//! Writes to a card as a container runtime does while it unpacks an image.
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bramble_bench::BenchError;
use tokio::task::JoinHandle;

/// An image is unpacked at up to this rate, and each layer is synced.
pub const IMAGE_MIB_PER_S: u32 = 20;
pub const LAYER_MIB: usize = 32;

/// A pull in progress. Dropping it stops the pull without waiting for it.
pub struct ImagePull {
    stop: mpsc::Sender<()>,
    writer: JoinHandle<io::Result<()>>,
}

impl ImagePull {
    pub fn start(folder: PathBuf) -> ImagePull {
        let (stop, stopped) = mpsc::channel();
        let writer = tokio::task::spawn_blocking(move || write_layers(&folder, &stopped));
        ImagePull { stop, writer }
    }

    /// Fails if the pull has ended early.
    pub async fn stop(self) -> Result<(), BenchError> {
        drop(self.stop);
        Ok(self.writer.await??)
    }
}

/// Writes layers until `stopped` is closed.
fn write_layers(folder: &Path, stopped: &mpsc::Receiver<()>) -> io::Result<()> {
    let mebibyte = vec![b'x'; 1 << 20];
    let pause = Duration::from_secs(1) / IMAGE_MIB_PER_S;

    for number in 0.. {
        let mut layer = File::create(folder.join(format!("layer-{number}")))?;
        for _ in 0..LAYER_MIB {
            if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
            layer.write_all(&mebibyte)?;
        }
        layer.sync_all()?;
    }
    Ok(())
}
