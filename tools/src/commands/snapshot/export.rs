//! `export`: writes an image in another format.
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::PathBuf;

use bramble_store::snapshot::image::{Image, export_etcd, open_image_as};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::selection::KeySelection;
use super::{of_file, scratch};
use crate::cli::bytes::human;
use crate::cli::interruption::cancellable;
use crate::cli::interruption::{InterruptibleFile, Interruption, ReadMonitor, length};
use crate::cli::jsonl;
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Report};
use crate::commands::command_line::USAGE_ERROR;
use crate::files::atomic_file::AtomicFile;
use crate::kine;
use crate::repository::ImageOrigin;

/// Arguments of `export`.
#[derive(Clone, Debug, Args)]
pub struct Export {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The format to write
    #[arg(long, value_enum, default_value_t = Format::Jsonl)]
    format: Format,
    /// The file to write; default: standard output
    #[arg(long)]
    to: Option<PathBuf>,
    #[command(flatten)]
    selection: KeySelection,
    /// Directory for a temporary store, for --format etcd; needs as much free space as a data directory
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch_dir: PathBuf,
}

/// The output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// The current keys and values, sorted by key, as one JSON object per line
    Jsonl,
    /// etcd's snapshot file with history, leases, users and roles, for `etcdutl snapshot restore`
    Etcd,
    /// The SQLite database of k3s (state.db); needs --to
    Kine,
}

/// The file that was written.
struct Exported {
    path: PathBuf,
    format: Format,
    bytes: u64,
}

impl Export {
    pub(super) async fn run(&self) -> CommandResult {
        let KeySelection { prefix, namespace } = &self.selection;
        if (!prefix.is_empty() || namespace.is_some()) && self.format != Format::Jsonl {
            let flag = if namespace.is_some() { "--namespace" } else { "--prefix" };
            return Err(Failure::new(format!(
                "{flag} requires --format jsonl: the other formats always contain the whole state"
            )));
        }
        if self.to.is_none() && self.format == Format::Kine {
            let text =
                "--format kine needs --to FILE: a database cannot be written to standard output".into();
            return Err(Failure { code: USAGE_ERROR, text });
        }

        let path = self.origin.file.display();
        let mut interruption = Interruption::catch(format!("{path} was not exported"))?;
        let local = interruption.run(self.origin.local(&self.scratch_dir)).await?;
        let export = Export { origin: ImageOrigin::of(local.path(), None), ..self.clone() };

        let write = move |reading: &ReadMonitor| export.write_to_target(reading);
        let exported = if self.to.is_none() && io::stdout().is_terminal() {
            // A progress bar would be interleaved with the keys.
            interruption.run(cancellable(write)).await
        } else {
            interruption.run_reading((format!("exporting {path}"), length(local.path())), write).await
        };
        let exported = exported.map_err(|failure| local.blame(failure))?;
        Ok(exported.map(|exported| Box::new(exported) as Box<dyn Report>))
    }

    fn write_to_target(&self, reading: &ReadMonitor) -> Result<Option<Exported>, Failure> {
        let Some(path) = &self.to else {
            self.write(reading, &mut BufWriter::new(Stdout))?;
            return Ok(None);
        };

        if self.format == Format::Kine {
            let target = kine::prepare(path)?;
            kine::export(
                &open_image_as(&self.origin.file, |file| reading.of(file))?,
                &self.origin.file,
                &target,
            )?;
            target.finish()?;
        } else {
            let mut target = BufWriter::new(AtomicFile::create(path)?);
            self.write(reading, &mut target)?;
            target.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
        }
        Ok(Some(Exported { path: path.clone(), format: self.format, bytes: length(path) }))
    }

    fn write(&self, reading: &ReadMonitor, out: &mut dyn Write) -> Result<(), Failure> {
        let image = open_image_as(&self.origin.file, |file| reading.of(file))?;
        if self.format == Format::Etcd {
            let scratch = scratch("export", &self.scratch_dir)?;
            export_etcd(
                &image,
                &self.origin.file,
                scratch.path(),
                &mut InterruptibleWriter { reading, out },
            )?;
        } else {
            self.lines(&image, out)?;
        }
        Ok(out.flush()?)
    }

    fn lines(&self, image: &Image<InterruptibleFile>, out: &mut dyn Write) -> Result<(), Failure> {
        for range in self.selection.ranges(&[(image, &self.origin.file)])? {
            let mut keys = image.live_keys(range);
            while let Some(kv) = keys.next_kv().map_err(of_file(&self.origin.file))? {
                writeln!(out, "{}", jsonl::key_value(&kv))?;
            }
        }
        Ok(())
    }
}

/// A writer that fails once the export is interrupted.
struct InterruptibleWriter<'a> {
    reading: &'a ReadMonitor,
    out: &'a mut dyn Write,
}

impl Write for InterruptibleWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.reading.go_on()?;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Report for Exported {
    fn text(&self) -> String {
        let next = match self.format {
            Format::Jsonl => "",
            Format::Etcd => "\nRestore it: etcdutl snapshot restore, or bramblectl import",
            Format::Kine => "\nStop k3s, and replace its state.db with this file",
        };
        format!("{}: exported, {}{next}\n", self.path.display(), human(self.bytes))
    }

    fn json(&self) -> Value {
        let format = match self.format {
            Format::Jsonl => "jsonl",
            Format::Etcd => "etcd",
            Format::Kine => "kine",
        };
        json!({ "file": self.path, "format": format, "bytes": self.bytes })
    }
}
