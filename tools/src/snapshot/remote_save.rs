//! `snapshot save URL`: saves the state of a running member, or an image, where only what is new has to be sent.
use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bramble_proto::bramblepb::ImageRequest;
use bramble_retention::Retention;
use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};

use super::open;
use super::save::refused;
use crate::bytes::human;
use crate::client::Connection;
use crate::etcd::session::Session;
use crate::interruption::Interruption;
use crate::report::{CommandResult, Failure, Report, done};
use crate::repository::{
    BackupList, Pruned, Recipients, Saved, SavedCluster, Storage, StreamedImage, prune, save,
};

/// Bytes of an image that are read at once from standard input.
const READ_AT_ONCE: usize = 256 << 10;

/// Arguments for backups at a URL.
#[derive(Debug, Args)]
pub(super) struct RemoteSave {
    /// At a URL: encrypts for these public keys of age (age1…), for those in a file, or with the word `passphrase` for
    /// the one in BRAMBLE_BACKUP_PASSPHRASE
    #[arg(long, value_name = "KEY|FILE")]
    encrypt_to: Vec<String>,
    /// At a URL: removes old backups afterwards, except these: a number, or rules such as daily=7,weekly=4,monthly=6
    #[arg(long, value_name = "RULES")]
    keep: Option<Retention>,
    /// At a URL: sends at most this much in a second, such as 500kB
    #[arg(long, value_name = "BYTES", value_parser = crate::bytes::rate)]
    rate: Option<NonZeroU64>,
    /// At a URL: saves this image instead of asking a member; - for standard input
    #[arg(long, value_name = "IMAGE")]
    from: Option<PathBuf>,
    /// The cluster of the image from standard input: its id and its incarnation, in hexadecimal
    #[arg(long, hide = true, value_name = "ID-INCARNATION")]
    of: Option<NamedCluster>,
    /// Does nothing if the cluster has a backup from then or later, in seconds since 1970
    #[arg(long, hide = true, value_name = "SECONDS", requires = "of")]
    unless_since: Option<u64>,
}

/// A cluster as the server names it.
#[derive(Clone, Copy, Debug)]
struct NamedCluster(SavedCluster);

impl FromStr for NamedCluster {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<NamedCluster, &'static str> {
        let numbers = text.split_once('-').and_then(|(id, incarnation)| {
            Some((u64::from_str_radix(id, 16).ok()?, u64::from_str_radix(incarnation, 16).ok()?))
        });
        let (id, incarnation) = numbers.ok_or("two numbers in hexadecimal, such as cdf818194e3a8c32-1f")?;
        Ok(NamedCluster(SavedCluster { id, incarnation }))
    }
}

struct SavedAt {
    storage: Storage,
    saved: Saved,
    pruned: Option<Pruned>,
}

impl RemoteSave {
    /// Checks that no argument is given that only backups at a URL have.
    pub(super) fn unused(&self) -> Result<(), Failure> {
        match self.encrypt_to.is_empty() && self.keep.is_none() && self.from.is_none() && self.rate.is_none()
        {
            true => Ok(()),
            false => Err(Failure::new(
                "--encrypt-to, --keep, --rate and --from are for backups at a URL, such as s3://BUCKET/PATH",
            )),
        }
    }

    pub(super) async fn run(&self, url: &str, connection: &Connection) -> CommandResult {
        let mut interruption =
            Interruption::catch("there is no new backup; the next one goes on from there")?;
        let recipients = Recipients::read(&self.encrypt_to)?;
        // Backups hold every secret, so other users must not read those in a folder.
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        let storage = Storage::open(url)?.with_rate(self.rate);
        let saved = match self.from.as_deref() {
            None => interruption.run(from_member(&storage, connection, recipients)).await?,
            Some(path) if path == Path::new("-") => {
                let cluster =
                    self.of.map_or(SavedCluster { id: 0, incarnation: 0 }, |NamedCluster(cluster)| cluster);
                if let Some(since_s) = self.unless_since
                    && let Some(saved) = Saved::before(&storage, cluster, since_s).await?
                {
                    return done(SavedAt { storage, saved, pruned: None });
                }
                interruption.run(save(&storage, cluster, standard_input(), recipients)).await?
            }
            Some(path) => {
                let id = open(path)?.ended().label.cluster;
                let image = io::BufReader::new(File::open(path)?);
                interruption
                    .run(save(&storage, SavedCluster { id, incarnation: 0 }, image, recipients))
                    .await?
            }
        };
        let pruned = match &self.keep {
            Some(keep) => {
                Some(prune(&storage, &BackupList::beside(&storage, &saved.backup).await?, keep, false).await?)
            }
            None => None,
        };
        done(SavedAt { storage, saved, pruned })
    }
}

/// Saves the state of a running member.
async fn from_member(
    storage: &Storage,
    connection: &Connection,
    recipients: Option<Recipients>,
) -> Result<Saved, Failure> {
    let session = Session::open(connection, &connection.endpoints).await?;
    let endpoint = session.endpoint();
    let asked = session.backup().image(session.request(ImageRequest {})).await;
    let mut parts = asked.map_err(|status| refused(endpoint, &status))?.into_inner();
    let first = parts.message().await.map_err(|status| refused(endpoint, &status))?;
    let first = first.ok_or_else(|| Failure::new(format!("{endpoint}: it sent nothing")))?;
    let cluster = SavedCluster { id: first.cluster, incarnation: first.incarnation };
    let (sender, image) = StreamedImage::new();
    let pass_on = async move {
        let mut next = Ok(Some(first));
        while let Ok(Some(part)) = next {
            if sender.send(Ok(part.blob)).await.is_err() {
                return;
            }
            next = parts.message().await;
        }
        if let Err(status) = next {
            // If nobody reads it any more, the reason is another one.
            let _ = sender.send(Err(io::Error::other(refused(endpoint, &status).text))).await;
        }
    };
    tokio::join!(save(storage, cluster, image, recipients), pass_on).0
}

/// Returns the image that arrives on standard input. A thread of its own reads it, since such a read may never end.
fn standard_input() -> StreamedImage {
    let (sender, image) = StreamedImage::new();
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        loop {
            let mut part = vec![0; READ_AT_ONCE];
            let read = input.read(&mut part).map(|count| {
                part.truncate(count);
                Bytes::from(part)
            });
            let ends = read.as_ref().map_or(true, Bytes::is_empty);
            if sender.blocking_send(read).is_err() || ends {
                return;
            }
        }
    });
    image
}

impl Report for SavedAt {
    fn text(&self) -> String {
        let SavedAt { storage, saved, pruned } = self;
        let (url, quoted) = (storage.url(), storage.quoted());
        let Saved { backup, unchanged, keys, sent, pieces: (new, all) } = saved;
        let what = match unchanged {
            true => format!("the backup of {} has this state already", backup.made_at()),
            false => format!("saved, {} sent for {new} new pieces of {all}", human(*sent)),
        };
        let removed = match pruned {
            Some(Pruned { backups, .. }) if *backups > 0 => format!("  {backups} old backups removed\n"),
            _ => String::new(),
        };
        format!(
            "{url}/{}: {what}\n  revision {}, {keys} keys\n{removed}Restore it: bramblectl snapshot restore {quoted} --data-dir DIR\n",
            backup.cluster(),
            backup.revision
        )
    }

    fn json(&self) -> Value {
        let SavedAt { storage, saved, pruned } = self;
        json!({
            "url": storage.url(),
            "cluster": saved.backup.cluster(),
            "made_at": saved.backup.made_at(),
            "revision": saved.backup.revision,
            "keys": saved.keys,
            "unchanged": saved.unchanged,
            "bytes_sent": saved.sent,
            "pieces": saved.pieces.1,
            "new_pieces": saved.pieces.0,
            "removed_backups": pruned.map_or(0, |pruned| pruned.backups),
        })
    }
}
