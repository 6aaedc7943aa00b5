//! The output formats of `--output`.

/// The output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable lines
    #[value(alias = "text")]
    Simple,
    /// One field per line, with Go's names
    Fields,
    /// Go's JSON: plain numbers, bytes in base64
    Json,
    /// The protobuf message of the response
    Protobuf,
    /// A table, for members and endpoints
    Table,
    /// A Kubernetes object, for `cat`
    Yaml,
}

impl Format {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Fields => "fields",
            Format::Json => "json",
            Format::Protobuf => "protobuf",
            Format::Table => "table",
            Format::Yaml => "yaml",
        }
    }
}
