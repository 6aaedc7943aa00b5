//! Applies what a program has told the builder as text to the settings that it has given as a `Config`.
use bramble_machine::pasted::is_padding;

use super::error::ConfigError;
use super::invitation::without_client_tls;
use super::invited::{self, Subcommand};
use super::resolved::Settings;
use super::settings::Config;
use super::sources::{self, Notice, Sources, Word};
use super::table::Group;
use super::urls::{self, ListenUrl};
use super::{check, file, secure};

/// Settings as text, which are checked when the node is built.
#[derive(Default)]
pub(crate) struct Overrides {
    /// Names and values.
    pub(crate) flags: Vec<(String, String)>,
    pub(crate) peer_addr: Option<String>,
    pub(crate) invitation: Option<String>,
}

impl Overrides {
    /// Returns `base` with these settings applied.
    pub(crate) fn apply(&self, base: Settings) -> Result<Settings, ConfigError> {
        let has_peers = self.peer_addr.is_some() || self.invitation.is_some();
        if self.flags.is_empty() && !has_peers {
            return Ok(base);
        }

        let (command, pasted_flags) = invited::taken_off(&self.join_command())?;
        let (_, mut flags) = sources::read_argv(&pasted_flags)?;
        for (name, value) in &self.flags {
            flags.push(Word::new(name.trim_start_matches('-'), value)?);
        }

        let mut sources = file::with_overrides(&flags, &[])?;
        sources.default_data_dir = Some(base.data_dir.clone());
        if base.name != Config::default().name {
            sources.derive("name", &base.name);
        }
        self.derive_peer_urls(&mut sources, &command, &base);
        if has_peers {
            secure::add_saved_peer_flags(&mut sources)?;
        }
        if let Subcommand::Join { invitation, .. } = &command {
            invited::complete(&mut sources, invitation, false)?;
        }

        let mut settings = check::settings(&sources, base)?;
        for (_, given) in sources.iter().filter(|(flag, _)| flag.group == Group::Log) {
            let why =
                format!("{} has no effect: the program's `tracing` subscriber writes the log", given.origin);
            settings.notices.push(Notice::Warn(why));
        }
        Ok(settings)
    }

    /// Returns the invitation as the arguments `join ADDRESS --token TOKEN`, or nothing.
    fn join_command(&self) -> Vec<String> {
        let words =
            self.invitation.as_deref().unwrap_or_default().split(is_padding).filter(|word| !word.is_empty());
        let words = words.skip_while(|word| ["sudo", "bramble", "join"].contains(word));
        // The embedding program decides whether clients need TLS.
        let mut line: Vec<String> = words.map(without_client_tls).collect();
        if !line.is_empty() {
            line.insert(0, "join".to_owned());
        }
        line
    }

    fn derive_peer_urls(&self, sources: &mut Sources, command: &Subcommand, base: &Config) {
        let Some(addr) = &self.peer_addr else { return };
        let mut known_urls = (base.cluster.initial.iter().flat_map(|member| &member.peer_urls))
            .chain(sources.get("initial-cluster").map(|given| &given.text))
            .chain(&self.invitation);
        let scheme = if known_urls.any(|url| url.contains("http://")) { "http" } else { "https" };

        let url = format!("{scheme}://{addr}");
        sources.derive("initial-advertise-peer-urls", &url);
        // `join` derives the listener itself.
        if !matches!(command, Subcommand::Join { .. }) {
            let named = urls::host_and_port_of(&url).filter(|_| url.parse::<ListenUrl>().is_err());
            let listen = named.map_or(url.clone(), |(_, port)| format!("{scheme}://0.0.0.0:{port}"));
            sources.derive("listen-peer-urls", &listen);
        }
    }
}

#[cfg(test)]
mod tests;
