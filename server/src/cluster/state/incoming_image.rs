//! Spools an incoming Raft snapshot to a file until it is complete.
use std::io;
use std::path::Path;
use std::sync::Arc;

use bramble_store::disk::{ALIGN, AlignedBuf, File, Open};

use crate::environment::Environment;
use crate::raft::{Pace, Stored};
use crate::threads::{Threads, run_blocking};

/// The name of the file in the data directory.
const FILE_NAME: &str = "incoming.image";

/// A partially received snapshot.
pub(crate) struct IncomingImage {
    /// The snapshot's id, chosen at random by the sender.
    image: u64,
    file: Arc<dyn File>,
    threads: Arc<dyn Threads>,
    /// Buffered data that has not been written yet: the first `filled` bytes of the block.
    block: AlignedBuf,
    filled: usize,
    written: u64,
}

impl IncomingImage {
    /// Creates the file in the data directory.
    pub(crate) async fn begin(
        environment: &Environment,
        data_dir: &Path,
        image: u64,
        step_bytes: usize,
    ) -> io::Result<IncomingImage> {
        let disk = environment.disk.clone();
        let path = data_dir.join(FILE_NAME);
        let created = run_blocking(&*environment.threads, move || disk.open(&path, Open::CreateNew)).await;
        let file = created.ok_or_else(|| io::Error::other("creating the snapshot file panicked"))??;
        let threads = environment.threads.clone();
        let block = AlignedBuf::zeroed(step_bytes);
        Ok(IncomingImage { image, file, threads, block, filled: 0, written: 0 })
    }

    /// Removes the file, if there is one.
    pub(crate) async fn remove(environment: &Environment, data_dir: &Path) -> io::Result<()> {
        let disk = environment.disk.clone();
        let path = data_dir.join(FILE_NAME);
        let removed = run_blocking(&*environment.threads, move || {
            if disk.exists(&path)? { disk.unlink(&path) } else { Ok(()) }
        });
        removed.await.unwrap_or_else(|| Err(io::Error::other("removing the snapshot file panicked")))
    }

    /// Returns whether this is the snapshot with the id `image`.
    pub(crate) fn is(&self, image: u64) -> bool {
        self.image == image
    }

    /// Returns how many bytes of the snapshot have arrived.
    pub(crate) fn bytes(&self) -> u64 {
        self.written + self.filled as u64
    }

    pub(crate) async fn add(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(self.block.len() - self.filled));
            self.block[self.filled..][..now.len()].copy_from_slice(now);
            self.filled += now.len();
            bytes = later;
            if self.filled == self.block.len() {
                self.write().await?;
            }
        }
        Ok(())
    }

    /// Writes the block and syncs the file. If the caller drops this future, the block is treated as not received. The
    /// sender then retransmits the block, which is written at the same offset.
    async fn write(&mut self) -> io::Result<()> {
        let next = AlignedBuf::zeroed(self.block.len());
        let block = std::mem::replace(&mut self.block, next);
        let filled = std::mem::take(&mut self.filled);
        let file = self.file.clone();
        let at = self.written;
        let written = run_blocking(&*self.threads, move || {
            file.write_at(at, block.slice(0, filled.next_multiple_of(ALIGN)))?;
            file.sync()
        });

        written.await.ok_or_else(|| io::Error::other("writing the snapshot file panicked"))??;
        self.written += filled as u64;
        Ok(())
    }

    /// Writes the remaining bytes and returns the complete file. `pace` limits the read rate.
    pub(crate) async fn stored(&mut self, pace: Arc<Pace>) -> io::Result<Stored> {
        if self.filled > 0 {
            self.write().await?;
        }
        Ok(Stored { file: self.file.clone(), bytes: self.written, pace })
    }
}
