//! Chooses the CAs of a restored cluster. The choice is part of the new store, and the member acts on it when it starts.
use std::io::Write;
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::note;
use bramble_core::disk::real::RealDisk;
use bramble_setup::credentials::ClusterCredentials;
use serde::Serialize;

use crate::cli::report::Failure;
use crate::files::atomic_file::AtomicFile;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RestoredTrust {
    /// Neither the directory nor the backup has CAs.
    None,
    New,
    FromBackup,
    Kept,
    /// The backup has the CAs of another cluster.
    KeptUnrelated,
}

impl RestoredTrust {
    /// Chooses between the CAs in `data_dir` and those of the backup, and leaves the result in `store_dir`.
    pub(super) fn prepare(
        data_dir: &Path,
        store_dir: &Path,
        saved: Option<ClusterCredentials>,
        wants_new: bool,
    ) -> Result<RestoredTrust, Failure> {
        // Damaged credentials must not prevent a restore.
        let pending = ClusterCredentials::restored(data_dir).ok().flatten();
        let is_pending = pending.is_some();
        let own = pending.or_else(|| ClusterCredentials::read(data_dir).ok().flatten());

        let (choice, credentials) = choose(own.clone(), saved, wants_new);
        if is_pending || credentials != own {
            let mut file = AtomicFile::create(&store_dir.join(note::TRUST))?;
            file.write_all(&serde_json::to_vec(&credentials)?)?;
            file.finish()?;
        }
        Ok(choice)
    }

    /// Notes that the backup is of a cluster from `bramble init`, so that it does not start without TLS.
    pub(super) fn requiring_tls(self, store_dir: &Path) -> Result<RestoredTrust, Failure> {
        if self != RestoredTrust::None {
            return Ok(self);
        }
        Marker::Secure.create(&RealDisk, store_dir)?;
        Ok(RestoredTrust::New)
    }

    pub(crate) fn text(self) -> String {
        let source = match self {
            RestoredTrust::None => return String::new(),
            RestoredTrust::New => {
                return "The cluster gets new CAs. Run `bramblectl cert renew --dir DIR` for each client, and \
                        `bramblectl member invite` for each other board.\n"
                    .to_owned();
            }
            RestoredTrust::FromBackup => "The CAs and revocations are restored from the backup",
            RestoredTrust::Kept => "The directory keeps its CAs",
            RestoredTrust::KeptUnrelated => {
                "The directory keeps its CAs (to get the backup's CAs instead, restore into an empty \
                 directory)"
            }
        };

        format!(
            "{source}: their certificates still work, and so do the credentials on old cards.\n\
             If somebody else may have such a certificate or card, run `bramblectl cert rotate-ca` after \
             the start, or restore with --new-ca.\n"
        )
    }
}

fn choose(
    own: Option<ClusterCredentials>,
    saved: Option<ClusterCredentials>,
    wants_new: bool,
) -> (RestoredTrust, Option<ClusterCredentials>) {
    // CAs are unused if `bramble init` has only created them on a blank card before the restore.
    let is_unused = |own: &ClusterCredentials| own.authorities.generation == 0 && own.records.is_empty();

    let (choice, mut chosen) = match (own, saved) {
        (None, None) => return (RestoredTrust::None, None),
        (Some(own), None) => (RestoredTrust::Kept, own),
        (Some(mut own), Some(mut saved)) if own.authorities.origin == saved.authorities.origin => {
            if own.authorities.version() < saved.authorities.version() {
                saved.records.extend(own.records);
                (RestoredTrust::FromBackup, saved)
            } else {
                own.records.extend(saved.records);
                (RestoredTrust::Kept, own)
            }
        }
        (Some(own), Some(_)) if !is_unused(&own) => (RestoredTrust::KeptUnrelated, own),
        (_, Some(saved)) => (RestoredTrust::FromBackup, saved),
    };

    if wants_new {
        let old = std::mem::take(&mut chosen.authorities);
        chosen.authorities.origin = old.origin;
        chosen.authorities.generation = old.generation.saturating_add(1);
    }
    (if chosen.authorities.client.is_empty() { RestoredTrust::New } else { choice }, Some(chosen))
}

#[cfg(test)]
mod tests {
    use bramble_setup::credentials::CertificateRecord;

    use super::RestoredTrust::{FromBackup, Kept, KeptUnrelated, New};
    use super::*;

    fn credentials(origin: &str, generation: u16, records: u64) -> Option<ClusterCredentials> {
        let mut all = ClusterCredentials::default();
        all.authorities.origin = origin.to_owned();
        all.authorities.generation = generation;
        all.authorities.client = "a key".to_owned();
        all.records.extend((0..records).map(|serial| CertificateRecord::new(serial, "app".into(), 0)));
        Some(all)
    }

    #[test]
    fn a_restore_never_goes_back_to_withdrawn_cas_and_loses_no_revocation() {
        for (own, wants_new, expected) in [
            (None, false, (FromBackup, 1, 2)),
            (None, true, (New, 2, 2)),
            (credentials("a", 0, 1), false, (FromBackup, 1, 3)),
            (credentials("a", 1, 1), false, (Kept, 1, 3)),
            (credentials("a", 2, 0), false, (Kept, 2, 2)),
            (credentials("a", 2, 0), true, (New, 3, 2)),
            (credentials("b", 0, 0), false, (FromBackup, 1, 2)),
            (credentials("b", 0, 1), false, (KeptUnrelated, 0, 1)),
        ] {
            let (choice, chosen) = choose(own, credentials("a", 1, 2), wants_new);
            let chosen = chosen.expect("credentials");
            assert_eq!((choice, chosen.authorities.generation, chosen.records.len()), expected);
        }
    }
}
