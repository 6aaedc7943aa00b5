//! Reads traces of disk requests.
//!
//! ```text
//! # puts 600
//! 0.000000 WS 40517632 4096       seconds, blktrace's letters, offset and length in bytes
//! 0.000200 FF 0 0                 a flush
//! ```
use std::io::{self, BufRead};

/// A write or flush request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Request {
    /// Seconds since the start of the trace.
    pub at_s: f64,
    /// The offset on the disk, in bytes.
    pub offset: u64,
    /// The length in bytes; 0 for a flush.
    pub length: u64,
}

/// The requests of a trace, in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trace {
    /// The number of client puts that caused the requests; 0 if unknown.
    pub puts: u64,
    /// The requests.
    pub requests: Vec<Request>,
}

/// Why a trace could not be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum TraceError {
    /// The file cannot be read.
    #[error("cannot read the trace: {0}")]
    Io(#[from] io::Error),
    /// A line has a wrong format.
    #[error("line {line} of the trace is not \"seconds letters offset length\": {text}")]
    Line {
        /// The line number, counted from 1.
        line: usize,
        text: String,
    },
}

impl Trace {
    /// Parses a trace.
    ///
    /// # Errors
    /// The file cannot be read, or has an invalid line.
    pub fn read(from: impl BufRead) -> Result<Trace, TraceError> {
        let mut trace = Trace::default();
        for (number, line) in from.lines().enumerate() {
            let text = line?;
            let wrong = || TraceError::Line { line: number + 1, text: text.clone() };
            match text.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                ["#", "puts", puts] => trace.puts = puts.parse().map_err(|_| wrong())?,
                ["#", ..] => {}
                [at, letters, offset, length] if letters.contains(['W', 'F']) => {
                    let request = request(at, offset, length).ok_or_else(wrong)?;
                    trace.requests.push(request);
                }
                _ => return Err(wrong()),
            }
        }
        Ok(trace)
    }
}

fn request(at: &str, offset: &str, length: &str) -> Option<Request> {
    Some(Request { at_s: at.parse().ok()?, offset: offset.parse().ok()?, length: length.parse().ok()? })
}
