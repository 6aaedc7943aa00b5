//! Applies what a program has told the builder as text to the settings that it has given as a `Config`.
use std::collections::BTreeMap;

use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::pasted::is_padding;

use super::error::ConfigError;
use super::invitation::without_client_tls;
use super::invited::{self, Subcommand};
use super::resolved::Settings;
use super::settings::Config;
use super::sources::{self, Sources, Word};
use super::table::{Flag, Group};
use super::urls::{self, ListenUrl};
use super::{check, file, secure, values};

/// The calls of a builder, which are checked when the node is built.
#[derive(Default)]
pub(crate) struct Overrides {
    /// Names and values.
    pub(crate) flags: Vec<(String, String)>,
    pub(crate) peer_addr: Option<String>,
    pub(crate) invitation: Option<String>,
    /// The methods that were called, by the flag that sets the same.
    pub(crate) methods: BTreeMap<&'static str, &'static str>,
    /// Describes a call that has undone an earlier one.
    pub(crate) conflict: Option<String>,
    pub(crate) has_own_transport: bool,
}

fn configures_log(flag: &Flag) -> bool {
    flag.group == Group::Log || flag.name == "debug"
}

impl Overrides {
    /// Applies these calls to `base`, and resolves and validates the result.
    pub(crate) fn apply(&self, base: Settings) -> Result<Settings, ConfigError> {
        let has_peers = self.peer_addr.is_some() || self.invitation.is_some();
        if base.is_resolved && self.flags.is_empty() && !has_peers {
            return Ok(base);
        }
        if let Some(why) = self.conflict.clone().or_else(|| self.peer_conflict(&base)) {
            return Err(ConfigError::Contradiction(why));
        }

        let (command, pasted_flags) = invited::taken_off(&self.join_command(), &[])?;
        let (_, mut flags) = sources::read_argv(&pasted_flags)?;
        for (name, value) in &self.flags {
            flags.push(self.flag(name.trim_start_matches('-'), value)?);
        }

        let mut sources = file::with_overrides(&flags, &[])?;
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        super::backups::add_variables(&mut sources, &environment.collect::<Vec<_>>())?;
        sources.default_data_dir = Some(base.data_dir.clone());
        sources.has_own_transport = self.has_own_transport;
        sources.invitation = base.invitation.clone();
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

        check::settings(&sources, base)
    }

    /// Returns whether a flag asks for client certificates. Without a TLS listener, the settings do not show that.
    pub(crate) fn demands_client_certificates(&self) -> bool {
        self.flags.iter().any(|(name, value)| match name.trim_start_matches('-') {
            "client-cert-auth" => values::boolean(value) == Some(true),
            "trusted-ca-file" | "client-cert-allowed-cn" | "client-cert-allowed-hostname" => true,
            _ => false,
        })
    }

    fn flag(&self, name: &str, value: &str) -> Result<Word, ConfigError> {
        let word = Word::new(name, value)?;
        let why = if let Some(method) = self.methods.get(word.flag.name) {
            format!("and `{method}` set the same setting; use one of them")
        } else if configures_log(word.flag) {
            "has no effect: the program's `tracing` subscriber writes the log".to_owned()
        } else if value.trim().is_empty() && word.flag.name != "auth-token" {
            "is empty; omit it for the default".to_owned()
        } else {
            return Ok(word);
        };
        Err(ConfigError::Contradiction(format!("--{name} {why}")))
    }

    fn peer_conflict(&self, base: &Config) -> Option<String> {
        if self.invitation.is_some() && self.join_command().is_empty() {
            return Some(
                "the invitation is empty: pass that of `invite`, or omit `join` to create a cluster"
                    .to_owned(),
            );
        }

        let addr = self.peer_addr.as_deref()?;
        let is_advertised = base
            .advertise_peer
            .iter()
            .any(|url| MemberUrl::parse(url).is_some_and(|url| url.address == addr));
        if addr.ends_with(":0") {
            Some(format!("`peer_addr` is {addr}, but other members need a fixed port"))
        } else if !is_advertised && base.advertise_peer != Config::default().advertise_peer {
            Some(format!(
                "`peer_addr` is {addr}, but `Config::advertise_peer` is {:?}; set one of them",
                base.advertise_peer
            ))
        } else {
            None
        }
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
        // What the program has set takes precedence over what `peer_addr` and `join` imply.
        let listeners: Vec<_> = base.cluster.listen.iter().map(ToString::to_string).collect();
        if self.peer_addr.is_some() || self.invitation.is_some() {
            if !listeners.is_empty() {
                sources.derive("listen-peer-urls", &listeners.join(","));
            }
            if base.advertise_peer != Config::default().advertise_peer {
                sources.derive("initial-advertise-peer-urls", &base.advertise_peer.join(","));
            }
        }

        let Some(addr) = &self.peer_addr else { return };
        let mut known_urls = (base.cluster.initial.iter().flat_map(|member| &member.peer_urls))
            .chain(
                ["initial-cluster", "listen-peer-urls", "initial-advertise-peer-urls"]
                    .into_iter()
                    .filter_map(|flag| Some(&sources.get(flag)?.text)),
            )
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
