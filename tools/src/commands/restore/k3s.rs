//! Gives a restored member what k3s needs besides its data.
use std::path::Path;

use crate::cli::report::Failure;
use crate::commands::inspect::image_file::OnDisk;
use crate::k3s::installation::K3sInstallation;
use crate::k3s::tokens::{BootstrapKeys, KeptTokens};
use crate::repository::SavedSettings;

pub(super) struct RestoredK3s {
    keys: BootstrapKeys,
    tokens: KeptTokens,
    installation: Option<K3sInstallation>,
}

impl RestoredK3s {
    /// Without an image, k3s's keys are not looked for, and any token fits.
    pub(super) fn of(image: Option<&OnDisk>, saved: Option<&SavedSettings>) -> RestoredK3s {
        RestoredK3s {
            // The restore itself reports a damaged image.
            keys: image
                .and_then(|image| BootstrapKeys::of_image(image).ok())
                .unwrap_or_else(|| BootstrapKeys::among([])),
            tokens: saved.map(|saved| saved.k3s_tokens.clone()).unwrap_or_default(),
            installation: saved.and_then(|saved| saved.k3s_installation.clone()),
        }
    }

    /// Adds the backup's tokens to the directory's, and makes the one current that opens the data. Returns the owner's next
    /// step, if there is one.
    pub(super) fn put_back(&self, data_dir: &Path) -> Result<Option<&'static str>, Failure> {
        if let Some(installation) =
            self.installation.as_ref().filter(|_| K3sInstallation::read(data_dir).is_none())
        {
            installation.write(data_dir)?;
        }

        let own = KeptTokens::read(data_dir);
        let all: KeptTokens = self.tokens.iter().chain(own.iter()).collect();
        let fitting = all.fitting(&self.keys);
        let mut kept = all.clone();
        if let Some(token) = fitting {
            kept.make_current(token);
        }
        kept.write(data_dir)?;

        Ok(match (fitting, own.current()) {
            (None, _) if self.keys.is_empty() => None,
            (None, _) => Some(
                "The backup lacks the token that k3s needs for this data, so k3s cannot start on it yet. Copy k3s's file \
                 server/token from another server, or from your own copy.",
            ),
            (Some(_), None) => Some(
                "The backup has k3s's token. Once the member serves, run `sudo bramblectl connect k3s`, and only then install k3s.",
            ),
            // The files of the other servers cannot be seen from here, so `connect` compares them on each.
            (fitting, current) if fitting == current => Some(
                "k3s does not start if its CAs or encryption keys were rotated after this backup. Once the members serve, run \
                 `sudo bramblectl connect k3s` on each server, which repairs that, and only then start k3s.",
            ),
            _ => Some(
                "k3s's present token does not open the restored data, so k3s cannot start yet. Once the members serve, run `sudo \
                 bramblectl connect k3s` on each server, which puts the right token back.",
            ),
        })
    }
}
