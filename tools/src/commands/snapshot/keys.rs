//! `keys`, `cat` and `history`: read individual keys from an image. Output is streamed, so memory use stays low.
use std::io::{BufWriter, Write};

use bramble_store::codec::decode_key_value;
use bramble_store::snapshot::image::{ImageError, Item};
use bramble_store::types::{KeyRange, KeyValue};
use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};

use super::OnDisk;
use super::selection::KeySelection;
use super::{of_file, open};
use crate::cli::jsonl::{self, text_or_base64};
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Output, printable};
use crate::repository::ImageOrigin;

/// Arguments of `keys`.
#[derive(Debug, Args)]
pub struct Keys {
    #[command(flatten)]
    origin: ImageOrigin,
    #[command(flatten)]
    selection: KeySelection,
}

/// Arguments of `cat`.
#[derive(Debug, Args)]
pub struct Cat {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The key
    #[arg(value_name = "KEY")]
    name: String,
    /// Prints the value at this revision; an image has the revisions since its compaction
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
}

/// Arguments of `history`.
#[derive(Debug, Args)]
pub struct History {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The key
    #[arg(value_name = "KEY")]
    name: String,
    /// Prints each version with its value, as JSON
    #[arg(long)]
    values: bool,
}

impl Keys {
    pub(super) async fn run(&self, output: Output) -> CommandResult {
        let image = open(&self.origin).await?;
        let mut out = BufWriter::new(Stdout);
        for range in self.selection.ranges(&[(&image, &self.origin.file)])? {
            let mut keys = image.live_keys(range);
            while let Some((key, at)) = keys.next_key().map_err(of_file(&self.origin.file))? {
                match output {
                    Output::Text => writeln!(out, "{}", printable(&key))?,
                    Output::Json => {
                        writeln!(out, "{}", json!({ "key": text_or_base64(&key), "mod_revision": at.main }))?;
                    }
                }
            }
        }
        out.flush()?;
        Ok(None)
    }
}

impl Cat {
    pub(super) async fn run(&self, output: Output) -> CommandResult {
        let image = open(&self.origin).await?;
        let found = match self.rev {
            None => image
                .live_keys(KeyRange::single(self.name.clone()))
                .next_kv()
                .map_err(of_file(&self.origin.file))?,
            Some(rev) => {
                let revision = image.head().revision;
                let floor = image.head().compacted;
                if rev > revision || rev < floor {
                    let text = format!(
                        "revision {rev} is not in the image, which has revisions {} to {revision}",
                        floor.max(1)
                    );
                    return Err(Failure::new(text));
                }

                let versions = versions(&image, &self.origin.file, &self.name)?;
                let at = versions.into_iter().rfind(|version| version.kv.mod_revision <= rev);
                at.filter(|version| !version.tombstone).map(|version| version.kv)
            }
        };

        let Some(kv) = found else {
            return Err(Failure::new(format!("{}: key {} not found", self.origin.file.display(), self.name)));
        };
        match output {
            Output::Text => Stdout.write_all(&kv.value).and_then(|()| Stdout.flush())?,
            Output::Json => println!("{}", jsonl::key_value(&kv)),
        }
        Ok(None)
    }
}

impl History {
    pub(super) async fn run(&self, output: Output) -> CommandResult {
        let versions = versions(&open(&self.origin).await?, &self.origin.file, &self.name)?;
        if versions.is_empty() {
            return Err(Failure::new(format!(
                "{}: key {} not found in any revision",
                self.origin.file.display(),
                self.name
            )));
        }

        let mut out = BufWriter::new(Stdout);
        for version in versions {
            match output {
                Output::Text if !self.values => writeln!(out, "{}", version.text())?,
                Output::Text | Output::Json => writeln!(out, "{}", version.json(self.values))?,
            }
        }
        out.flush()?;
        Ok(None)
    }
}

struct Version {
    tombstone: bool,
    /// For a tombstone, only the key and the revision are set.
    kv: KeyValue,
}

impl Version {
    fn text(&self) -> String {
        let KeyValue { mod_revision, version, value, .. } = &self.kv;
        if self.tombstone {
            format!("{mod_revision}\tdeleted")
        } else {
            format!("{mod_revision}\tversion {version}, {} bytes", value.len())
        }
    }

    fn json(&self, with_value: bool) -> Value {
        let KeyValue { key, mod_revision, .. } = &self.kv;
        if self.tombstone {
            return json!({ "key": text_or_base64(key), "mod_revision": mod_revision, "deleted": true });
        }
        let mut json = jsonl::key_value(&self.kv);
        if let (false, Some(fields)) = (with_value, json.as_object_mut()) {
            fields.remove("value");
            fields.insert("value_bytes".into(), self.kv.value.len().into());
        }
        json
    }
}

/// Returns all versions of a key, oldest first. Reads the whole image.
fn versions(image: &OnDisk, path: &std::path::Path, key: &str) -> Result<Vec<Version>, Failure> {
    let mut found = Vec::new();
    let walked = image.walk(|item| {
        if let Item::Record { at, tombstone, record } = item
            && let Some(kv) = decode_key_value(&Bytes::copy_from_slice(&record))
            && kv.key == key.as_bytes()
        {
            found.push(Version { tombstone, kv: KeyValue { mod_revision: at.main, ..kv } });
        }
        Ok::<(), ImageError>(())
    });
    walked.map_err(of_file(path))?;
    Ok(found)
}
