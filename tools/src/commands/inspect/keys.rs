//! `keys` and `cat`: read individual keys from an image. Output is streamed, so memory use stays low.
use std::io::{BufWriter, Write};

use bramble_core::types::KeyValue;
use clap::Args;
use serde_json::json;

use super::image_file::{of_file, open};
use super::selection::KeySelection;
use crate::cli::jsonl::{self, text_or_base64};
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Output, printable};
use crate::commands::undo::kubernetes::{ApiObject, SecretValues};
use crate::commands::undo::versions::{key_in_image, value_at};
use crate::context::Context;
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
    /// The key, or an object as in kubectl, such as deploy/web
    #[arg(value_name = "KEY|KIND/NAME")]
    name: String,
    /// The Kubernetes namespace of the object
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// With -o yaml, shows the values of a Secret
    #[arg(long)]
    values: bool,
    /// Prints the value at this revision; an image has the revisions since its compaction
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
}

impl Keys {
    pub(crate) async fn run(&self, output: Output, context: Context) -> CommandResult {
        let image = open(&self.origin, context).await?;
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
    pub(crate) async fn run(&self, output: Output, context: Context) -> CommandResult {
        let kv = self.read(context).await?;
        match output {
            Output::Text => Stdout.write_all(&kv.value).and_then(|()| Stdout.flush())?,
            Output::Json => println!("{}", jsonl::key_value(&kv)),
        }
        Ok(None)
    }

    /// Prints the value as YAML, as kubectl would.
    pub(crate) async fn print_object(&self, context: Context) -> CommandResult {
        let kv = self.read(context).await?;
        let mut object = ApiObject::of(&kv.value).ok_or_else(|| {
            Failure::new(format!(
                "{} is encrypted at rest, or is no Kubernetes object; without -o yaml, this command prints its bytes",
                printable(&kv.key)
            ))
        })?;

        if let Some(metadata) = object.json["metadata"].as_object_mut() {
            metadata.remove("managedFields");
            metadata.insert("resourceVersion".to_owned(), kv.mod_revision.to_string().into());
        }
        print!("{}", serde_saphyr::to_string(&object.shown(SecretValues::of_flag(self.values)))?);
        Ok(None)
    }

    async fn read(&self, context: Context) -> Result<KeyValue, Failure> {
        let image = open(&self.origin, context).await?;
        let path = &self.origin.file;
        let mut found = value_at(&image, path, self.name.as_bytes(), self.rev)?;
        if found.is_none()
            && let Some(key) = key_in_image(&image, path, &self.name, self.namespace.as_deref())?
        {
            found = value_at(&image, path, &key, self.rev)?;
        }
        found.ok_or_else(|| Failure::new(format!("{}: key {} not found", path.display(), self.name)))
    }
}
