//! `bramble join ADDRESS --token TOKEN`: the line that a user pastes on a new machine.
//!
//! It stands for the flags with which a member joins an etcd cluster, and finds out by which address this machine reaches
//! the other one. Flags that are given as well win. Once there is data the member ignores the token, so the same line
//! always starts it.
use std::io;
use std::net::{IpAddr, SocketAddr};

use bramble_machine::addresses;
use bramble_store::data_dir::has_member_data;
use bramble_store::disk::real::RealDisk;

use super::error::ConfigError;
use super::origin::{Origin, Source};
use super::sources::{Notice, Sources};
use super::{check, own_address, table, urls};
use crate::peer::invitation::Invitation;

/// The port on which members listen for each other.
const PEER_PORT: u16 = 2380;
/// The port for clients.
const CLIENT_PORT: u16 = 2379;

/// Takes the invitation off a command line, if there is one, and returns the flags that are left.
///
/// # Errors
/// The address or the token is missing or malformed.
pub(super) fn taken_off(words: &[String]) -> Result<(Option<Invitation>, Vec<String>), ConfigError> {
    let wrong = |why: String| {
        let usage = "bramble join ADDRESS --token TOKEN, as `bramblectl member invite` prints it";
        ConfigError::Contradiction(format!("{why}; {usage}"))
    };
    match words.split_first() {
        Some((join, rest)) if join == "join" => {
            let mut rest = rest.to_vec();
            if rest.iter().any(|word| word == "--help" || word == "-h") {
                return Ok((None, rest));
            }
            let token = token(&mut rest).ok_or_else(|| wrong("the token is missing".into()))?;
            let token = token.parse().map_err(|why| wrong(format!("{token:?}: {why}")))?;
            if rest.first().is_none_or(|word| word.starts_with('-')) {
                return Err(wrong("the address is missing".into()));
            }
            let address = rest.remove(0);
            urls::check_advertised(&address).map_err(|why| wrong(format!("{address}: {why}")))?;
            Ok((Some(Invitation { address, token }), rest))
        }
        _ => Ok((None, words.to_vec())),
    }
}

fn token(words: &mut Vec<String>) -> Option<String> {
    let at = words.iter().position(|word| word == "--token" || word.starts_with("--token="))?;
    let word = words.remove(at);
    match word.split_once('=') {
        Some((_, token)) => Some(token.to_owned()),
        None => (at < words.len()).then(|| words.remove(at)),
    }
}

/// Adds the settings for joining that nobody has given.
///
/// # Errors
/// It cannot be found out by which address the others reach this machine.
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
    let has_data = has_member_data(&RealDisk, &check::data_dir(sources, &name, called_etcd));
    // A member that has data does not need the inviter, whose address may be gone with the old router.
    let route = || {
        let found = own_address::towards(address);
        let found = found.or_else(|why| has_data.then(addresses::primary).flatten().ok_or(why));
        found.map_err(|why| unreachable(address, scheme, &why))
    };
    // "All addresses" is not an address that others can reach.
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
    if sources.get("listen-client-urls").is_none() {
        sources.notices.extend(for_clients(&own));
    }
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
        if let (None, Some(flag)) = (sources.get(name), table::find(name)) {
            sources.lay_over(flag, text, Origin { name: name.to_owned(), source: Source::Flag });
        }
    }
    Ok(())
}

/// Tells how to let clients on other machines connect. This is not the default: a network that members may use is not
/// always open to clients.
fn for_clients(own: &str) -> Option<Notice> {
    let host =
        own.split(',').find_map(|url| url.split_once("://")?.1.rsplit_once(':')).map(|(host, _)| host)?;
    let is_here = host == "localhost" || host.starts_with("127.") || host == "[::1]";
    let url = format!("http://{host}:{CLIENT_PORT}");
    // Only addresses can be listened on.
    let listen = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(_) => format!("http://127.0.0.1:{CLIENT_PORT},{url}"),
        Err(_) => format!("http://0.0.0.0:{CLIENT_PORT}"),
    };
    (!is_here).then(|| {
        Notice::Info(format!(
            "only clients on this machine can connect. For clients on other machines and `endpoint status --cluster`, add \
             --listen-client-urls={listen} --advertise-client-urls={url}"
        ))
    })
}

fn unreachable(address: &str, scheme: &str, why: &io::Error) -> ConfigError {
    ConfigError::Contradiction(format!(
        "cannot reach {address} ({why}): check the network, or say where the others reach this machine \
         with --initial-advertise-peer-urls={scheme}://ADDRESS:{PEER_PORT}"
    ))
}
