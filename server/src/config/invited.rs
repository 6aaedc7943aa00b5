//! `bramble join ADDRESS --token TOKEN`: the command that a user pastes on a new machine.
//!
//! The command expands to the flags for joining an etcd cluster, and detects the local address from which the inviting
//! member is reachable. Explicit flags take precedence. A member with data ignores a spent token, so the same command also
//! restarts the member.
use std::io;
use std::net::{IpAddr, SocketAddr};

use bramble_machine::addresses;
use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::settings::secrets;
use bramble_setup::{pasted, redact};

use super::error::ConfigError;
use super::invitation::{Invitation, JoinToken, NoToken};
use super::sources::{Notice, Sources};
use super::{check, own_address, secret, urls};

/// The port on which members listen for peer connections.
pub(super) const PEER_PORT: u16 = 2380;
/// The port for clients.
pub(super) const CLIENT_PORT: u16 = 2379;

/// Takes the place of `--token`. Unlike the command line, the environment is closed to other accounts.
pub(crate) const TOKEN_VARIABLE: &str = secrets::JOIN_TOKEN;

/// The subcommand before the flags.
#[derive(Default)]
pub(super) enum Subcommand {
    /// There is none.
    #[default]
    Start,
    Init,
    Join {
        invitation: Invitation,
        /// Whether the cluster was created with `bramble init`.
        client_tls: bool,
    },
}

/// Strips `init`, or `join` and its invitation, from a command line, and returns the flags that are left.
///
/// # Errors
/// The address or the token is missing or malformed.
pub(super) fn taken_off(
    words: &[String],
    variables: &[(String, String)],
) -> Result<(Subcommand, Vec<String>), ConfigError> {
    let wrong = |why: String| {
        let usage = "usage: bramble join ADDRESS --token TOKEN, as printed by `bramblectl member invite` or returned by `Handle::invite`";
        ConfigError::Contradiction(format!("{}; {usage}", redact::without_secrets(&why)))
    };

    match words.split_first() {
        Some((join, rest)) if join == "join" => {
            let mut rest = rest.to_vec();
            // A script with CRLF line ends passes the carriage return as a last word.
            rest.pop_if(|word| word == "\r");
            if rest.iter().any(|word| word == "--help" || word == "-h") {
                return Ok((Subcommand::Start, rest));
            }

            let token = match take_token(&mut rest) {
                Some(token) => Some(token),
                None => secret::read(variables, TOKEN_VARIABLE)
                    .map_err(|error| ConfigError::Contradiction(error.to_string()))?,
            };
            let token = token.ok_or_else(|| wrong("the token is missing".into()))?;
            let JoinToken { token, client_tls } =
                token.parse().map_err(|why: NoToken| wrong(why.to_string()))?;
            if rest.first().is_none_or(|word| word.starts_with('-')) {
                return Err(wrong("the address is missing".into()));
            }

            let address = full_address(pasted::trim(&rest.remove(0)), token.pin.is_some());
            // If the first member loses its data, the operator is told to prepend `join …` to its old command line.
            if rest.first().is_some_and(|word| word == "init") {
                rest.remove(0);
            }

            urls::check_advertised(&address).map_err(|why| wrong(format!("{address}: {why}")))?;
            if client_tls && token.pin.is_some() && !urls::is_encrypted(&address) {
                return Err(wrong(format!(
                    "{address}: this token is for a cluster that uses TLS; omit the URL scheme"
                )));
            }
            Ok((Subcommand::Join { invitation: Invitation { address, token }, client_tls }, rest))
        }
        Some((init, rest)) if init == "init" => Ok((Subcommand::Init, rest.to_vec())),
        _ => Ok((Subcommand::Start, words.to_vec())),
    }
}

/// Returns the URL for an address or a host name, with or without a port.
fn full_address(text: &str, tls: bool) -> String {
    let scheme = if tls { "https" } else { "http" };
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => format!("{scheme}://{}", SocketAddr::new(ip, PEER_PORT)),
        Err(_) if text.contains("://") => text.to_owned(),
        Err(_) if text.contains(':') => format!("{scheme}://{text}"),
        Err(_) => format!("{scheme}://{text}:{PEER_PORT}"),
    }
}

/// Returns the shortest form of a peer URL that `join` accepts.
pub(crate) fn short_address(url: &str) -> &str {
    match urls::host_and_port_of(url) {
        Some((host, PEER_PORT)) => host,
        _ => url,
    }
}

/// Removes `--token` from a command line, and returns its value.
pub(crate) fn take_token(words: &mut Vec<String>) -> Option<String> {
    let at = words.iter().position(|word| word == "--token" || word.starts_with("--token="))?;
    let word = words.remove(at);
    match word.split_once('=') {
        Some((_, token)) => Some(token.to_owned()),
        None => (at < words.len()).then(|| words.remove(at)),
    }
}

/// Fills in the join settings that were not specified.
///
/// # Errors
/// This machine's peer address cannot be determined.
pub(super) fn complete(
    sources: &mut Sources,
    invitation: &Invitation,
    called_etcd: bool,
) -> Result<(), ConfigError> {
    let Invitation { address, token } = invitation;
    let scheme = if address.starts_with("https://") { "https" } else { "http" };
    let set = |sources: &Sources, name: &str| sources.get(name).map(|given| given.text.clone());
    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = sources.text("name").unwrap_or(host_name);
    let has_data = super::earlier_data::state(&check::data_dir(sources, &name, called_etcd)).has_store();

    // A member with data does not need to reach the inviting member, whose address may no longer exist, for example
    // after the router was replaced.
    let route = || {
        let found = own_address::towards(address);
        let found = found.or_else(|why| has_data.then(addresses::primary).flatten().ok_or(why));
        found.map_err(|why| unreachable(address, scheme, &why))
    };

    // A wildcard address cannot be advertised.
    let is_one = |urls: &String| !urls.contains("//0.0.0.0") && !urls.contains("//[::]");
    let listens = set(sources, "listen-peer-urls");
    let own = match set(sources, "initial-advertise-peer-urls").or(listens.clone().filter(is_one)) {
        Some(own) => own,
        None => {
            sources.peer_address_is_derived = true;
            format!("{scheme}://{}", SocketAddr::new(route()?, PEER_PORT))
        }
    };

    let has_authority = sources.get("peer-cert-file").is_none() && !token.own;
    let needs_certificates = !own.to_ascii_lowercase().contains("http://")
        && (has_authority || sources.get("peer-trusted-ca-file").is_some() && !token.own);
    let listens = match listens {
        Some(listens) => listens,
        None => own_address::listeners(&own, needs_certificates, route)?,
    };

    let mut settings = vec![
        ("initial-cluster-state", "existing".to_owned()),
        ("listen-peer-urls", listens),
        ("initial-advertise-peer-urls", own),
        ("name", name),
    ];
    if token.own && sources.get("peer-cert-file").is_none() {
        settings.push(("peer-auto-tls", "true".to_owned()));
    }

    for (name, text) in settings {
        sources.derive(name, &text);
    }
    sources.invitation = Some(invitation.clone());
    Ok(())
}

/// Returns a notice that explains how to allow remote clients. They are not allowed by default, because the peer
/// network is not always meant to be used by clients.
pub(super) fn for_clients(sources: &Sources) -> Option<Notice> {
    let own = sources
        .text("initial-advertise-peer-urls")
        .filter(|_| sources.get("listen-client-urls").is_none())?;
    let url = own.split(',').find_map(MemberUrl::parse)?;
    let host = url.address.rsplit_once(':')?.0;
    let is_here = url.is_local();
    (!is_here).then(|| {
        Notice::Info(format!(
            "only clients on this machine can connect. For clients on other machines and `endpoint status --cluster`, add \
             --listen-client-urls=https://0.0.0.0:{CLIENT_PORT} --advertise-client-urls=https://{host}:{CLIENT_PORT} with \
             --cert-file, --key-file and --trusted-ca-file. A cluster that is started with `bramble init` needs none of these"
        ))
    })
}

fn unreachable(address: &str, scheme: &str, why: &io::Error) -> ConfigError {
    ConfigError::Contradiction(format!(
        "cannot reach {address} ({why}): check the network, or set this machine's peer address with \
         --initial-advertise-peer-urls={scheme}://ADDRESS:{PEER_PORT}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_neither_scheme_nor_port() {
        let cases = [
            ("10.0.0.1", "https://10.0.0.1:2380"),
            ("10.0.0.1:7", "https://10.0.0.1:7"),
            ("pi-1", "https://pi-1:2380"),
            ("pi-1.local:7", "https://pi-1.local:7"),
            ("fd00::1", "https://[fd00::1]:2380"),
            ("[fd00::1]", "https://[fd00::1]:2380"),
            ("[fd00::1]:7", "https://[fd00::1]:7"),
            ("https://pi-1:7", "https://pi-1:7"),
        ];

        for (typed, url) in cases {
            assert_eq!(full_address(typed, true), url);
            assert_eq!(full_address(short_address(url), true), url);
        }
        assert_eq!(full_address("pi-1", false), "http://pi-1:2380");
    }
}
