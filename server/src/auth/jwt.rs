//! Signs and verifies JSON web tokens (RFC 7519): `{"username": …, "revision": …, "exp": …}`.
//!
//! Members do not store these tokens. `revision` is the auth revision at the time of signing. After a change to users
//! or roles, key-value requests fail with "revision of auth store is old", and clients then log in again. Only the
//! configured signing method is accepted, and never `none`.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::jwt_keys::{self, KeyError};
use super::jwt_ring;
use crate::config::{JwtSettings, SignMethod};

/// Signs and verifies tokens.
pub struct Jwt {
    method: Algorithm,
    /// `None` if another program issues the tokens and this member only verifies them.
    signs: Option<EncodingKey>,
    verifies: DecodingKey,
    ttl: Duration,
}

/// The contents of a valid token.
#[derive(Clone, Debug, PartialEq)]
pub struct Claim {
    /// The user name.
    pub user: String,
    /// The auth revision at which the token was signed.
    pub revision: u64,
}

#[derive(Serialize, Deserialize)]
struct Claims {
    username: String,
    /// Go's JSON library encodes and decodes every number in the claims as a double.
    revision: f64,
    /// Of the other claims, only `exp` and `nbf` are checked.
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Claims {
    /// Validates `exp` and `nbf`, if present, without leeway, as etcd does. A malformed time fails the check.
    fn are_valid_at(&self, now_s: u64) -> bool {
        let seconds = |time: &Value| {
            let in_range = |seconds: &f64| (0.0..u64::MAX as f64).contains(seconds);
            time.as_u64().or_else(|| time.as_f64().filter(in_range).map(|seconds| seconds.round() as u64))
        };
        self.others.get("exp").is_none_or(|exp| seconds(exp).is_some_and(|exp| now_s <= exp))
            && self.others.get("nbf").is_none_or(|nbf| seconds(nbf).is_some_and(|nbf| nbf <= now_s))
    }
}

impl Jwt {
    /// Reads the keys, and checks that they form a pair by signing and verifying a test token.
    ///
    /// # Errors
    /// A file cannot be read or contains no suitable key, or the keys do not match.
    pub fn open(settings: &JwtSettings) -> Result<Jwt, KeyError> {
        let (signs, verifies) = jwt_keys::read(settings)?;
        let method = algorithm(settings.method);
        let jwt = Jwt { method, signs, verifies, ttl: settings.ttl };
        if jwt.signs.is_some() {
            let trial = jwt.sign("trial", 1).ok_or_else(|| jwt_keys::unusable(settings))?;
            jwt.claim(&trial).ok_or_else(|| jwt_keys::no_pair(settings))?;
        }
        Ok(jwt)
    }

    /// Signs a token for a user; `None` if no private key is configured.
    pub fn sign(&self, user: &str, revision: u64) -> Option<String> {
        let exp = unix_time().saturating_add(self.ttl).as_secs();
        let others = Map::from_iter([("exp".to_owned(), exp.into())]);
        let claims = Claims { username: user.to_owned(), revision: revision as f64, others };
        encode(&Header::new(self.method), &claims, self.signs.as_ref()?)
    }

    /// Returns the contents of a token if its signature is valid and it has not expired.
    pub fn claim(&self, token: &str) -> Option<Claim> {
        let (message, signature) = token.rsplit_once('.')?;
        let (_, payload) = message.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if jsonwebtoken::decode_header(token).ok()?.alg != self.method
            || !jwt_ring::verify(self.method, &self.verifies, message.as_bytes(), &signature)
        {
            return None;
        }

        let claims: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
        let is_valid = claims.are_valid_at(unix_time().as_secs());
        is_valid.then_some(Claim { user: claims.username, revision: claims.revision as u64 })
    }
}

/// Returns a signed token in compact serialization (RFC 7515).
fn encode(header: &Header, claims: &impl Serialize, key: &EncodingKey) -> Option<String> {
    let parts = [serde_json::to_vec(header).ok()?, serde_json::to_vec(claims).ok()?];
    let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = jwt_ring::sign(header.alg, key, message.as_bytes())?;
    Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn algorithm(method: SignMethod) -> Algorithm {
    match method {
        SignMethod::HS256 => Algorithm::HS256,
        SignMethod::HS384 => Algorithm::HS384,
        SignMethod::HS512 => Algorithm::HS512,
        SignMethod::RS256 => Algorithm::RS256,
        SignMethod::RS384 => Algorithm::RS384,
        SignMethod::RS512 => Algorithm::RS512,
        SignMethod::PS256 => Algorithm::PS256,
        SignMethod::PS384 => Algorithm::PS384,
        SignMethod::PS512 => Algorithm::PS512,
        SignMethod::ES256 => Algorithm::ES256,
        SignMethod::ES384 => Algorithm::ES384,
        SignMethod::EdDSA => Algorithm::EdDSA,
    }
}

#[cfg(test)]
mod tests;
