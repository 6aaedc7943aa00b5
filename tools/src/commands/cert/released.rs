//! The commands of version 0.1.0, whose enum cannot grow.
use std::path::PathBuf;
use std::time::Duration;

use super::{CertCommand, IssueArguments};
use crate::cli::report::CommandResult;
use crate::client::Connection;

/// The commands for client certificates.
#[derive(Debug, clap::Subcommand)]
pub enum CertVerb {
    /// Writes ca.crt, client.crt and client.key, and prints the flags for the API server and k3s
    Issue {
        /// The client's name; with authentication enabled, this is its user name
        name: String,
        /// The directory for the files
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        /// How long the certificate is valid, such as 90d; default: ten years
        #[arg(long, value_parser = humantime::parse_duration)]
        ttl: Option<Duration>,
    },
    /// Lists the certificates that the cluster has issued
    List,
    /// Revokes a certificate and closes its connections; exit code 1 if a member has not confirmed the revocation
    Revoke {
        /// A serial number from `cert list`, or a name to revoke all certificates with that name
        serial_or_name: String,
    },
}

impl CertVerb {
    /// Runs the command.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub async fn run(self, connection: &Connection) -> CommandResult {
        let command = match self {
            CertVerb::Issue { name, dir, ttl } => {
                CertCommand::Issue(IssueArguments { name, role: Default::default(), dir, ttl })
            }
            CertVerb::List => CertCommand::List,
            CertVerb::Revoke { serial_or_name } => CertCommand::Revoke { serial_or_name },
        };
        command.run(connection).await
    }
}
