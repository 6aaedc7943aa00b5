//! What an operator carries from the witness to a member: an address and a token.
//!
//! ```text
//!   w1.CERTIFICATE.SECRET     both in hexadecimal
//! ```
//! CERTIFICATE is the SHA-256 of the witness's certificate. A member talks only to a server that presents it.
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use hex::FromHex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The default port of a witness.
pub const PORT: u16 = 2390;

/// The SHA-256 of a certificate.
pub type Pin = [u8; 32];

/// A random credential.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub [u8; 16]);

impl Secret {
    /// Returns the form in which the witness stores and compares the secret.
    pub(crate) fn hashed(&self) -> String {
        hex::encode(sha256(&self.0))
    }
}

/// Omits the value, to keep it out of logs.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Lets one cluster use a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WitnessToken {
    /// Identifies the witness.
    pub pin: Pin,
    /// Identifies the invitation.
    pub invitation: Secret,
}

/// The text is not a token of a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid or incomplete token; copy the whole token printed by `bramble-witness invite`")]
pub struct BadToken;

impl fmt::Display for WitnessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w1.{}.{}", hex::encode(self.pin), hex::encode(self.invitation.0))
    }
}

impl FromStr for WitnessToken {
    type Err = BadToken;

    /// Ignores white space, which terminals add when they wrap a line.
    fn from_str(text: &str) -> Result<WitnessToken, BadToken> {
        let text = text
            .split(|letter: char| letter.is_whitespace() || ['\u{feff}', '\u{200b}'].contains(&letter))
            .collect::<String>()
            .to_ascii_lowercase();
        let (pin, secret) = text.strip_prefix("w1.").and_then(|rest| rest.split_once('.')).ok_or(BadToken)?;
        Ok(WitnessToken {
            pin: FromHex::from_hex(pin).map_err(|_| BadToken)?,
            invitation: Secret(FromHex::from_hex(secret).map_err(|_| BadToken)?),
        })
    }
}

/// The text is not the address of a witness.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address; write HOST or HOST:PORT, such as 192.168.1.1:{PORT}")]
pub struct BadAddress(String);

/// Returns an address as `HOST:PORT`. Accepts a URL, and a host without a port.
///
/// # Errors
/// The text has no valid host or port.
pub fn parse_address(text: &str) -> Result<String, BadAddress> {
    parse_address_or(text, PORT)
}

/// Like [`parse_address`], with another default port.
///
/// # Errors
/// The text has no valid host or port.
pub fn parse_address_or(text: &str, default_port: u16) -> Result<String, BadAddress> {
    let bare = text.trim().split_once("://").map_or(text.trim(), |(_, rest)| rest).trim_end_matches('/');
    let with_port = |ip: IpAddr| SocketAddr::new(ip, default_port);
    if let Ok(socket) = bare.parse().or_else(|_| bare.trim_matches(['[', ']']).parse().map(with_port)) {
        return Ok(socket.to_string());
    }
    let (host, port) =
        bare.split_once(':').map_or((bare, Some(default_port)), |(host, port)| (host, port.parse().ok()));
    let is_name = (1..=253).contains(&host.len())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    port.filter(|_| is_name).map(|port| format!("{host}:{port}")).ok_or_else(|| BadAddress(text.to_owned()))
}

pub(crate) fn sha256(bytes: &[u8]) -> Pin {
    let digest = digest(&SHA256, bytes);
    std::array::from_fn(|at| digest.as_ref()[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_pasting_but_not_truncation() {
        let token =
            WitnessToken { pin: std::array::from_fn(|at| 7 * at as u8), invitation: Secret([0xab; 16]) };
        let text = token.to_string();
        assert_eq!(format!(" {}\r\n{} ", &text[..40], text[40..].to_uppercase()).parse(), Ok(token));
        for cut in 0..text.len() {
            assert_eq!(text[..cut].parse::<WitnessToken>(), Err(BadToken), "{}", &text[..cut]);
        }
    }

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, address) in [
            ("10.0.0.1", Some("10.0.0.1:2390")),
            (" https://nas.local:99/ ", Some("nas.local:99")),
            ("router", Some("router:2390")),
            ("fd00::1", Some("[fd00::1]:2390")),
            ("[fd00::1]", Some("[fd00::1]:2390")),
            ("[fd00::1]:7", Some("[fd00::1]:7")),
            ("", None),
            (":2390", None),
            ("nas:99999", None),
            ("a b", None),
        ] {
            assert_eq!(parse_address(text).ok().as_deref(), address, "{text:?}");
        }
    }
}
