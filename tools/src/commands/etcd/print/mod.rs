//! Prints responses as `simple`, `fields`, `json`, `protobuf` or `table`, byte for byte like etcdctl.
//!
//! Not every format is available for every response: etcdctl supports `table` for only four responses. An unsupported
//! combination is an error.
mod answer;
mod fields;
mod go;
mod json;
mod protobuf;
mod simple;
mod table;

use std::io::Write;

pub(crate) use answer::{Answer, EndpointResponse, Health};
pub(crate) use go::quoted;
pub(crate) use go::size;
pub(crate) use table::draw;

pub(crate) use crate::cli::format::Format;
use crate::cli::report::Failure;

/// How bytes and ids are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Digits {
    /// Bytes are printed unchanged; ids in JSON are decimal.
    Plain,
    /// Bytes as `\x61`; member ids in JSON are hexadecimal.
    Hex,
}

/// Prints responses to standard output.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    format: Format,
    digits: Digits,
}

impl Printer {
    /// Returns a printer for this format.
    pub fn new(format: Format, digits: Digits) -> Printer {
        Printer { format, digits }
    }

    pub(super) fn is_simple(self) -> bool {
        self.format == Format::Simple
    }

    pub(super) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    pub(super) fn is_fields(self) -> bool {
        self.format == Format::Fields
    }

    /// # Errors
    /// The format is not supported for this response, or the output was closed.
    pub(super) fn print(self, answer: &Answer) -> Result<(), Failure> {
        let printed = match self.format {
            Format::Simple => Some(simple::print(answer, self.digits)),
            Format::Fields => fields::print(answer, self.digits),
            Format::Json => json::print(answer, self.digits),
            Format::Protobuf => protobuf::print(answer),
            Format::Table => table::print(answer),
            Format::Yaml => None,
        };

        match printed {
            Some(bytes) => write(&bytes),
            None => {
                let text = format!("{} not supported as output format", self.format.name());
                Err(Failure::with_code(Failure::FEATURE, text))
            }
        }
    }
}

/// Writes to standard output and flushes it.
pub(super) fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut output = crate::cli::output::Stdout;
    let lost = |error| Failure::with_code(Failure::OUTPUT, format!("cannot write the output: {error}"));
    output.write_all(bytes).and_then(|()| output.flush()).map_err(lost)
}
