//! Checks each part of a URL against what its storage reads.
use std::net::Ipv6Addr;

use super::error::DestinationError;
use super::scheme::{self, StorageKind, UrlScheme};
use crate::backups::backup_url::OPTIONS;

/// `rest` is what follows `://`.
pub(super) fn check(scheme: &str, rest: &str) -> Result<StorageKind, DestinationError> {
    let scheme = match scheme::find(scheme) {
        Some(known) => known,
        None if ["smb", "cifs", "nfs"].contains(&scheme) => return Err(DestinationError::Share),
        None => return Err(DestinationError::UnknownScheme { scheme: scheme.to_owned() }),
    };

    if rest.contains('#') {
        return Err(DestinationError::Fragment);
    }
    // A URL's parser drops tabs and line breaks, and may take a backslash for a slash.
    if rest.contains(|letter: char| letter.is_control() || letter == '\\') {
        return Err(DestinationError::Character);
    }

    let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
    if place.contains("://") {
        return Err(DestinationError::Several);
    }
    refuse_stray_option(place)?;
    check_place(scheme, place)?;
    check_options(scheme, options)?;
    Ok(scheme.kind)
}

fn check_place(scheme: &UrlScheme, place: &str) -> Result<(), DestinationError> {
    let (authority, path) = place.split_at(place.find('/').unwrap_or(place.len()));

    match scheme.kind {
        StorageKind::File if !["", "localhost"].contains(&authority) || path.is_empty() => {
            return Err(DestinationError::RelativeFile);
        }
        StorageKind::File => {}
        StorageKind::WebDav | StorageKind::Sftp => check_server(scheme, authority)?,
        StorageKind::S3 | StorageKind::Google | StorageKind::Azure => check_bucket(scheme, authority)?,
    }

    let is_on_disk = matches!(scheme.kind, StorageKind::File | StorageKind::Sftp);
    if is_on_disk && path.split('/').nth(1) == Some("~") {
        return Err(DestinationError::Tilde);
    }
    Ok(())
}

fn check_server(scheme: &UrlScheme, authority: &str) -> Result<(), DestinationError> {
    let (login, port) = without_port(authority);
    check_host(login.rsplit_once('@').map_or(login, |(_, host)| host))?;

    if !port.is_empty() && port.parse::<u16>().is_err() {
        return Err(DestinationError::Port { scheme: scheme.name, login: login.to_owned() });
    }
    Ok(())
}

fn check_bucket(scheme: &UrlScheme, authority: &str) -> Result<(), DestinationError> {
    if authority.contains('@') {
        return Err(DestinationError::BucketWithUser { scheme: scheme.name });
    }

    let (bucket, port) = without_port(authority);
    check_host(bucket)?;
    if port.is_empty() {
        return Ok(());
    }

    // Repeat the port only if it is a number, because any other text may be a secret key.
    let port = if port.parse::<u16>().is_ok() { port } else { "PORT" };
    Err(DestinationError::BucketWithPort { scheme: scheme.name, server: format!("{bucket}:{port}") })
}

/// Splits off the port, which is empty if there is none.
fn without_port(authority: &str) -> (&str, &str) {
    authority.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((authority, ""))
}

fn check_host(host: &str) -> Result<(), DestinationError> {
    if host.is_empty() {
        return Err(DestinationError::NoHost);
    }

    let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_valid = match in_brackets {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.chars().all(|letter| letter.is_alphanumeric() || ".-_".contains(letter)),
    };
    if is_valid { Ok(()) } else { Err(DestinationError::Host) }
}

fn check_options(scheme: &UrlScheme, options: &str) -> Result<(), DestinationError> {
    let mut seen = Vec::new();
    for option in options.split('&').filter(|option| !option.is_empty()) {
        let Some((name, value)) = option.split_once('=').filter(|(_, value)| !value.is_empty()) else {
            return Err(DestinationError::OptionWithoutValue);
        };

        if !scheme.options.contains(&name) {
            let name = name.to_owned();
            return Err(DestinationError::UnknownOption { scheme: scheme.name, name, valid: scheme.options });
        }
        if seen.contains(&name) {
            return Err(DestinationError::RepeatedOption { name: name.to_owned() });
        }
        seen.push(name);

        refuse_stray_option(value)?;
        if name == "endpoint" && value.contains(['@', '?']) {
            return Err(DestinationError::Password);
        }
    }
    Ok(())
}

/// Behind a wrong separator, an option would become a part of the path or of another option.
fn refuse_stray_option(part: &str) -> Result<(), DestinationError> {
    let is_option = |word: &str| word.split_once('=').is_some_and(|(name, _)| OPTIONS.contains(&name));
    if part.split(['?', '&', ',', ';', ' ']).skip(1).any(is_option) {
        return Err(DestinationError::OptionSeparator);
    }
    Ok(())
}
