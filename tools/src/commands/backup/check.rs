//! `backup check`: a restore test. Restores the newest backup into a scratch directory, and compares checksum and
//! counts.
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use bramble_core::snapshot::image::{open_image, open_image_as, prove_image};
use bramble_setup::backups::backup_call::CheckReply;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::member_files::incomplete;
use crate::cli::interruption::{Interruption, ReadMonitor, length};
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::commands::inspect::image_file::{made_at, scratch};
use crate::commands::status::backups::time;
use crate::context::Context;
use crate::k3s::tokens::{BootstrapKeys, KeptTokens};
use crate::machine::backup_settings::{self, LocalBackups, NO_ADOPTION, place_or_default};
use crate::machine::check_results;
use crate::repository::{
    BackupList, Choice, ClusterFolder, Identities, ImageOrigin, StateError, Storage, TimelineReader,
    Tolerance, TrustFlags, Verification, as_url,
};

const NEWEST_IS_IGNORED: &str = "a restore would ignore the newest backup, because it is not encrypted and an earlier one is. \
     Encrypt the backups again with --backup-encrypt-to, or send the unencrypted ones to a URL of their own";

/// Commands for a member's scheduled backups.
#[derive(Debug, Subcommand)]
pub enum BackupVerb {
    /// Restores the newest backup into a scratch directory, and compares checksum and counts; exit code 1 if that fails
    Check(BackupCheck),
}

/// Arguments of `backup check`.
#[derive(Debug, Args)]
pub struct BackupCheck {
    /// The URL of --backup-to, the directory of --backup-dir, or one image [default: this machine's member's]
    #[arg(value_name = "URL|DIR|FILE")]
    place: Option<PathBuf>,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE", env = "BRAMBLE_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
    /// Checks the newest unencrypted backup, which is otherwise ignored if the URL has an encrypted one
    #[arg(long)]
    unencrypted: bool,
    /// If there is no key for an encrypted backup, only compares its pieces with their recorded checksums
    #[arg(long)]
    key_optional: bool,
    /// Directory for the restored store; needs free space of three times the backup's size
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch_dir: PathBuf,
}

struct CheckedBackup {
    place: String,
    /// The creation time, as text and in seconds since the Unix epoch; `None` if the member's clock was not set.
    made_at: Option<(String, u64)>,
    revision: i64,
    keys: u64,
    bytes: u64,
    /// The hash of the restored store; `None` if there was no key to restore it with.
    hash_kv: Option<u32>,
    /// Whether the chunks were verified against checksums. Format 1 backups have no checksums.
    has_checksums: bool,
    warnings: Vec<String>,
}

impl BackupVerb {
    /// Runs the command.
    ///
    /// # Errors
    /// The message explains why the backup cannot be restored.
    pub async fn run(&self, context: Context) -> CommandResult {
        let BackupVerb::Check(check) = self;
        let place = place_or_default(check.place.as_deref(), "backup check", context)?;
        let result = check.check(&place, context).await;
        report_to_schedule(&place, result.is_ok(), context);
        done(result?)
    }
}

/// Asks the member to repeat its last scheduled check if that had the other outcome. This check may have had other keys
/// and rights, so its result cannot replace that of the scheduled one.
fn report_to_schedule(place: &Path, has_passed: bool, context: Context) {
    if context.variables().contains_key(NO_ADOPTION) {
        return;
    }

    let differs =
        |local: &LocalBackups| local.last_check(place).is_some_and(|last| last.error.is_none() != has_passed);
    if let Some(local) = LocalBackups::all(context).find(differs)
        && check_results::request_another(local.data_dir()).is_ok()
    {
        eprintln!(
            "Note: the last scheduled check had another result than this one, so {} will repeat it",
            local.source
        );
    }
}

/// This command has no flags that select another state. So a refusal that advises such flags also names the command
/// that takes them.
fn explain(error: StateError) -> Failure {
    if error.nearest.is_empty() { error.failure } else { error.with_advice_to_fetch() }
}

/// Checks the newest backup at a place as a schedule does: without its key, only by its checksums.
pub(crate) async fn check_as_scheduled(
    place: &Path,
    scratch_dir: PathBuf,
    context: Context,
) -> Result<CheckReply, Failure> {
    let check = BackupCheck {
        place: Some(place.to_owned()),
        identity: None,
        unencrypted: false,
        key_optional: true,
        scratch_dir,
    };
    let CheckedBackup { hash_kv, revision, keys, bytes, warnings, .. } = check.check(place, context).await?;
    Ok(CheckReply { restored: hash_kv.is_some(), revision, keys, bytes, warnings })
}

impl BackupCheck {
    async fn check(&self, place: &Path, context: Context) -> Result<CheckedBackup, Failure> {
        let mut interruption = Interruption::catch("the backup was not checked")?;
        if let Some(url) = as_url(place) {
            return self.check_remote(&url, &mut interruption, context).await;
        }

        let local = interruption.run(ImageOrigin::of(place, None).local(&self.scratch_dir, context)).await?;
        let checked = self
            .restore(local.path.clone(), &mut interruption)
            .await
            .map_err(|failure| local.blame(failure))?;
        Ok(CheckedBackup { place: local.source.display().to_string(), ..checked })
    }

    async fn check_remote(
        &self,
        url: &str,
        interruption: &mut Interruption,
        context: Context,
    ) -> Result<CheckedBackup, Failure> {
        let storage = interruption.run(Storage::open_with_login(url, context)).await?;
        let mut backups = interruption.run(BackupList::find(&storage)).await?;
        if self.place.is_none()
            && let Some(own) = backup_settings::history(context)
        {
            // Another store's backup, such as that of a drill, proves nothing about this member.
            backups.keep_own(&own);
        }

        let identity = self.identity.clone().or(context.identity_file());
        let flags = TrustFlags {
            has_key: identity.is_some() || context.passphrase().is_some(),
            wants_unencrypted: self.unencrypted,
        };
        let chosen = backups.choose_trusted(url, Choice::default(), flags)?;
        let backup = &chosen.timeline.newest_backup().clone();
        let [by_size, by_contents] =
            [Verification::Size, Verification::Contents].map(|how| storage.clone().with_verification(how));
        let inventory = interruption.run(backup.inventory(&by_size)).await?;
        let identities = interruption
            .run(async { identity.as_deref().map(|file| Identities::read(file, context)).transpose() })
            .await?;
        let mut hash_kv = None;
        let mut keys = inventory.keys;
        let mut warnings =
            Vec::from_iter(backups.warnings(&storage).into_iter().chain(chosen.warning.clone()));
        warnings.extend(
            interruption
                .run(async { Ok(chosen.trusted.warning_of_loss_at(url, backup, context).await) })
                .await?,
        );

        let missing =
            interruption.run(ClusterFolder::beside(&storage, backup).missing_attachments(backup)).await?;
        if !missing.is_empty() {
            return Err(Failure::new(incomplete(&missing)));
        }

        let has_key = identities.is_some() || inventory.has_passphrase && context.passphrase().is_some();
        let lacks_key = self.key_optional && inventory.is_encrypted && !has_key;
        let mut keyless = TimelineReader::new(&storage, chosen.timeline.clone(), None, context);
        let mut reader = TimelineReader::new(&storage, chosen.timeline, identities, context);
        let route;
        if lacks_key {
            // A member whose encryption was turned off must not keep passing with its last encrypted backup.
            if chosen.skips_newer {
                return Err(Failure::new(NEWEST_IS_IGNORED));
            }
            interruption.run(backup.inventory(&by_contents)).await?;
            route = interruption.run(keyless.check_changes()).await?;
        } else {
            let dir = scratch("check", &self.scratch_dir)?;
            let image = dir.path().join("image");
            let fetched = async {
                let fetched =
                    reader.write_file(Choice::default(), Tolerance::default(), &image, dir.path()).await;
                // The restore may have taken the state from other files. Find all damaged pieces of this backup, and
                // mark them for deletion.
                if !fetched.as_ref().is_ok_and(|state| reader.backup_of(&state.route) == backup) {
                    backup.inventory(&by_contents).await?;
                }
                if fetched.is_err() {
                    let _ = keyless.check_changes().await;
                }
                let route = fetched.map_err(explain)?.route;
                Ok((route, reader.check_attachments(backup).await?))
            };
            let tokens;
            (route, tokens) = interruption.run(fetched).await?;
            let restored = self.restore(image.clone(), interruption).await?;
            hash_kv = restored.hash_kv;
            keys = restored.keys;
            if let Some(tokens) = tokens {
                warnings.extend(check_k3s_token(&tokens, &image)?);
            }
        }

        let end = backup.named_for(route.revision(), route.at_s.unwrap_or(backup.made_at_s));
        Ok(CheckedBackup {
            place: storage.url().to_owned(),
            made_at: Some((end.made_at(), end.made_at_s)),
            revision: end.revision,
            keys,
            bytes: inventory.bytes,
            hash_kv,
            has_checksums: backup.has_checksums(),
            warnings,
        })
    }

    async fn restore(
        &self,
        path: PathBuf,
        interruption: &mut Interruption,
    ) -> Result<CheckedBackup, Failure> {
        let dir = scratch("check", &self.scratch_dir)?;
        let bytes = length(&path);
        let restore = move |reading: &ReadMonitor| {
            let image = open_image_as(&path, |file| reading.of(file))?;
            let proven = prove_image(&image, &path, dir.path())?;
            let ended = image.ended();
            Ok(CheckedBackup {
                place: path.display().to_string(),
                made_at: made_at(&ended.label).map(|at| (at, ended.label.made_at_s)),
                revision: image.head().revision,
                keys: ended.totals.keys,
                bytes,
                hash_kv: Some(proven.hash_kv),
                has_checksums: true,
                warnings: Vec::new(),
            })
        };
        interruption.run_reading(("restoring the backup".to_owned(), bytes), restore).await
    }
}

/// Fails if the backup has tokens, and k3s would refuse them all. If the backup has no token, the owner may keep a copy
/// elsewhere, so that is only a warning.
fn check_k3s_token(tokens: &KeptTokens, image: &Path) -> Result<Option<String>, Failure> {
    let keys = BootstrapKeys::of_image(&open_image(image)?)?;
    if keys.is_empty() || tokens.fitting(&keys).is_some() {
        return Ok(None);
    }

    let text = "the data can be restored, but the backup lacks the token that k3s needs for it: run `sudo bramblectl connect \
                k3s` on a server that has the backup settings";
    if tokens.current().is_some() { Err(Failure::new(text)) } else { Ok(Some(text.to_owned())) }
}

impl CheckedBackup {
    fn age_s(&self) -> Option<u64> {
        SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs().checked_sub(self.made_at.as_ref()?.1)
    }
}

impl Report for CheckedBackup {
    fn text(&self) -> String {
        let CheckedBackup { place, revision, keys, .. } = self;
        let result = match self.hash_kv {
            Some(hash) => {
                format!("the backup was restored, with the same checksum and counts (hashkv {hash})")
            }
            None if self.has_checksums => {
                "all pieces of the backup match their checksums; to test a restore, pass its private key with \
                 --identity".to_owned()
            }
            None => "all pieces of the backup exist, but it has no checksums to verify them with; save a new backup, or \
                 pass its private key with --identity"
                .to_owned(),
        };

        let age = self.age_s().map(|age_s| format!(", made {} ago", time(age_s))).unwrap_or_default();
        let warnings: String = self.warnings.iter().map(|text| format!("Warning: {text}\n")).collect();
        format!(
            "{place}: {result}\n  revision {revision}, {}{age}\n{warnings}",
            bramble_health::text::count(*keys, "key")
        )
    }

    fn json(&self) -> Value {
        json!({
            "place": self.place,
            "restored": self.hash_kv.is_some(),
            "hash_kv": self.hash_kv,
            "revision": self.revision,
            "keys": self.keys,
            "bytes": self.bytes,
            "made_at": self.made_at.as_ref().map(|(text, _)| text),
            "age_seconds": self.age_s(),
            "warnings": self.warnings,
        })
    }
}
