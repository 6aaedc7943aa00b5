//! `export`: writes an image in another format.
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use bramble_core::engine::rocks::{Rocks, RocksOptions};
use bramble_core::snapshot::Export as _;
use bramble_core::snapshot::etcd::{BackupIdentity, EtcdExport, Given};
use bramble_core::snapshot::image::{Image, ImageFileError, load, open_image_as};
use bramble_core::{shell, store};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::image_file::{of_file, scratch};
use super::selection::KeySelection;
use crate::cli::bytes::human;
use crate::cli::interruption::{InterruptibleFile, Interruption, ReadMonitor, cancellable, length};
use crate::cli::jsonl;
use crate::cli::report::{CommandResult, Failure, Report};
use crate::commands::command_line::USAGE_ERROR;
use crate::commands::restore::etcd_steps::{self, EtcdRestore};
use crate::context::Context;
use crate::files::atomic_file::AtomicFile;
use crate::files::destination::Destination;
use crate::kine;
use crate::repository::{ImageOrigin, LocalImage};

/// Arguments of `export`.
#[derive(Clone, Debug, Args)]
pub struct Export {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The format to write
    #[arg(long, value_enum, default_value_t = Format::Jsonl)]
    format: Format,
    /// The file to write; default, or -: standard output
    #[arg(long)]
    to: Option<PathBuf>,
    /// With --format etcd: raises the revision in the file and drops its history. k3s and RKE2 need that, because their
    /// restore cannot raise the revision
    #[arg(long)]
    for_restore: bool,
    #[command(flatten)]
    selection: KeySelection,
    /// Directory for a temporary store, for --format etcd; needs as much free space as a data directory
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch_dir: PathBuf,
}

/// The output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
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
    /// Set for etcd's format.
    etcd_restore: Option<EtcdRestore>,
}

impl Export {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        let KeySelection { prefix, namespace } = &self.selection;
        if (!prefix.is_empty() || namespace.is_some()) && self.format != Format::Jsonl {
            let flag = if namespace.is_some() { "--namespace" } else { "--prefix" };
            return Err(Failure::new(format!(
                "{flag} requires --format jsonl: the other formats always contain the whole state"
            )));
        }

        let destination = Destination::open(self.target())?;
        if self.for_restore {
            if self.format != Format::Etcd || matches!(destination, Destination::Stream(_)) {
                let text = "--for-restore needs --format etcd and --to FILE";
                return Err(Failure::with_code(USAGE_ERROR, text));
            }
            etcd_steps::require_clock()?;
        }
        if self.format == Format::Kine && matches!(destination, Destination::Stream(_)) {
            let text =
                "--format kine needs --to FILE: a database cannot be written to standard output or a pipe";
            return Err(Failure::with_code(USAGE_ERROR, text));
        }
        let is_terminal = matches!(&destination, Destination::Stream(stream) if stream.is_terminal());

        let path = self.origin.file.display();
        let mut interruption = Interruption::catch(format!("{path} was not exported"))?;
        let origin = if self.format == Format::Etcd { self.origin.clone() } else { self.origin.for_keys() };
        let local = interruption.run(origin.local(&self.scratch_dir, context)).await?;
        let export = Export { origin: ImageOrigin::of(local.path(), None), ..self.clone() };

        let bytes = length(local.path());
        let write = move |reading: &ReadMonitor| {
            export.write_to(destination, &local, reading, context).map_err(|failure| local.blame(failure))
        };
        let exported = if is_terminal {
            // A progress bar would be interleaved with the keys.
            interruption.run(cancellable(write)).await
        } else {
            interruption.run_reading((format!("exporting {path}"), bytes), write).await
        };
        Ok(exported?.map(|exported| Box::new(exported) as Box<dyn Report>))
    }

    fn target(&self) -> &Path {
        self.to.as_deref().unwrap_or(Path::new("-"))
    }

    fn write_to(
        &self,
        destination: Destination,
        local: &LocalImage,
        reading: &ReadMonitor,
        context: Context,
    ) -> Result<Option<Exported>, Failure> {
        let image = open_image_as(&self.origin.file, |file| reading.of(file))?;
        let path = &match destination {
            Destination::File(path) => path,
            Destination::Stream(stream) => {
                self.write(&image, None, reading, &mut BufWriter::new(stream))?;
                return Ok(None);
            }
        };

        let etcd_restore = (self.format == Format::Etcd)
            .then(|| EtcdRestore::plan(&image, local, self.for_restore, context));
        let etcd_restore = etcd_restore.transpose().map_err(of_file(&self.origin.file))?;

        if self.format == Format::Kine {
            let target = kine::prepare(path)?;
            kine::export(&image, &self.origin.file, &target)?;
            target.finish()?;
        } else {
            let mut target = BufWriter::new(AtomicFile::create(path)?);
            let raised_to = etcd_restore.as_ref().and_then(EtcdRestore::revision_of_file);
            self.write(&image, raised_to, reading, &mut target)?;
            target.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
        }

        Ok(Some(Exported {
            path: self.target().to_owned(),
            format: self.format,
            bytes: length(path),
            etcd_restore,
        }))
    }

    fn write(
        &self,
        image: &Image<InterruptibleFile>,
        raised_to: Option<i64>,
        reading: &ReadMonitor,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        if self.format == Format::Etcd {
            let scratch = scratch("export", &self.scratch_dir)?;
            let given = Given { raise: raised_to.map_or(0, |revision| revision - image.head().revision) };
            let engine = Rocks::open(scratch.path(), RocksOptions::default())?;
            let path = || self.origin.file.clone();
            load(image, &engine, given).map_err(|source| ImageFileError::Load { path: path(), source })?;

            let (_writer, reader) = store::open(engine)?;
            let identity =
                BackupIdentity { revision: reader.view().revision(), ..BackupIdentity::of_image(image) };
            let mut export = EtcdExport::of(reader.view());
            if identity.incarnation.is_some() {
                export = export.with_identity(identity);
            }
            let written = export.write_to(&mut InterruptibleWriter { reading, out });
            written.map_err(|source| ImageFileError::Export { path: path(), source })?;
        } else {
            self.lines(image, out)?;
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
        let next = match &self.etcd_restore {
            Some(etcd) => {
                let import = shell::command("bramblectl import {} --data-dir DIR", &[&self.path]);
                format!("{}Or restore it into Bramble: {import}\n", etcd.text(&self.path))
            }
            None if self.format == Format::Kine => {
                "Stop k3s, and replace its state.db with this file\n".to_owned()
            }
            None => String::new(),
        };
        format!("{}: exported, {}\n{next}", self.path.display(), human(self.bytes))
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
