//! The configured kind of token.
use std::sync::Arc;

use bramble_core::auth::AuthEffect;
use bramble_core::seams::{Clock, Entropy};

use super::jwt::Jwt;
use super::jwt_keys::KeyError;
use super::simple::{self, SimpleTokens};
use crate::config::TokenKind;

/// Issues and checks tokens.
pub enum Tokens {
    /// Simple tokens, which every member stores.
    Simple(SimpleTokens),
    /// Signed tokens.
    Jwt(Box<Jwt>),
    /// No tokens: logins are disabled.
    None,
}

/// The user that a valid token identifies.
pub enum TokenUser {
    /// The user; permissions are checked at the current auth revision.
    Now(String),
    /// The user, and the auth revision at which the token was signed.
    At(String, u64),
}

impl Tokens {
    /// Creates the tables or reads the keys for this kind of token.
    ///
    /// # Errors
    /// The keys cannot be used.
    pub fn open(kind: &TokenKind, clock: Arc<dyn Clock>) -> Result<Tokens, KeyError> {
        Ok(match kind {
            TokenKind::Simple { ttl } => Tokens::Simple(SimpleTokens::new(clock, *ttl)),
            TokenKind::Jwt(settings) => Tokens::Jwt(Box::new(Jwt::open(settings)?)),
            TokenKind::None => Tokens::None,
        })
    }

    /// Returns the user of a token; `None` if the token is invalid.
    pub fn user_of(&self, token: &str) -> Option<TokenUser> {
        match self {
            Tokens::Simple(tokens) => tokens.user(token).map(|user| TokenUser::Now(user.to_string())),
            Tokens::Jwt(jwt) => jwt.claim(token).map(|claim| TokenUser::At(claim.user, claim.revision)),
            Tokens::None => None,
        }
    }

    /// Returns the token text for the replicated login command: the random letters of a simple token, or an empty
    /// string for other kinds of token.
    pub fn begin(&self, entropy: &dyn Entropy) -> String {
        match self {
            Tokens::Simple(_) => simple::letters(entropy),
            Tokens::Jwt(_) | Tokens::None => String::new(),
        }
    }

    /// Applies the effects of a replicated command. Ignores tokens assigned at or before log index `before`, because
    /// this member's restart invalidated them.
    pub fn take_effect(&self, effect: &AuthEffect, before: u64) {
        let Tokens::Simple(tokens) = self else { return };
        match effect {
            AuthEffect::TokenAssigned { user, token } => {
                if simple::index(token).is_some_and(|index| index > before) {
                    tokens.assign(token, user);
                }
            }
            AuthEffect::UserTokensDropped { user } => tokens.drop_user(user),
            AuthEffect::AllTokensDropped => tokens.drop_all(),
        }
    }
}
