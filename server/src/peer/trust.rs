//! Whom a member believes.
//!
//! 1. A request without a certificate changes no data. The listener turns it into a [`StrangerRequest`], or refuses it.
//! 2. An answer without TLS is reported, and may make a starting member wait.
//! 3. Only an [`Authenticated`] message, or an operator's command, stops a member, moves data, or changes addresses. The
//!    exception is a [young store](bramble_setup::startup::sought), which a stranger can make wait.
//!
//! In a cluster without peer TLS, every machine counts as a member.
use std::net::IpAddr;
use std::ops::Deref;

use super::proto as pb;
use crate::config::Config;
use crate::config::urls::is_encrypted;

/// A message from a member. Only a member's [`Inbox`](super::Inbox) and [`Trust::authenticate`] make one.
#[derive(Clone, Debug)]
pub(crate) struct Authenticated<T>(pub(super) T);

impl<T> Authenticated<T> {
    /// Separates the proof from the message, so that the message can be taken apart.
    pub(crate) fn split(self) -> (Authenticated<()>, T) {
        (Authenticated(()), self.0)
    }
}

impl Authenticated<()> {
    /// Returns a part of the message from which this proof was split.
    pub(crate) fn of<T>(self, part: T) -> Authenticated<T> {
        Authenticated(part)
    }
}

impl<T> Deref for Authenticated<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// All that a machine without a certificate can bring about.
#[derive(Clone, Debug)]
pub(crate) enum StrangerRequest {
    /// It presents a token.
    Join(JoinRequest),
    /// One side did not trust the other's certificate, or the caller did not use TLS.
    RefusedHandshake {
        /// The caller's address, if it behaves like a running member of another cluster.
        foreign_member: Option<IpAddr>,
    },
}

/// A request to join. Of its greeting, it keeps only what describes the machine itself.
#[derive(Clone, Debug)]
pub(crate) struct JoinRequest {
    pub(crate) join: pb::Join,
    /// The highest state version that the machine supports.
    pub(crate) format: u32,
    /// A secret that the machine repeats when it retries; 0 if it has none.
    pub(crate) retry_secret: u64,
}

impl JoinRequest {
    pub(crate) fn new(greeting: &pb::Greeting, join: pb::Join) -> JoinRequest {
        JoinRequest { join, format: greeting.format, retry_secret: greeting.from_instance }
    }

    pub(crate) fn into_question(self) -> pb::Question {
        let greeting =
            pb::Greeting { format: self.format, from_instance: self.retry_secret, ..pb::Greeting::default() };
        pb::Question { greeting: Some(greeting), ask: Some(pb::question::Ask::Join(self.join)) }
    }
}

/// Tells at which addresses only a member can answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trust {
    requires_tls: bool,
}

impl Trust {
    /// Returns the trust of a cluster whose members have these peer URLs.
    pub(crate) fn of_cluster<'a>(urls: impl IntoIterator<Item = &'a String>) -> Trust {
        Trust { requires_tls: urls.into_iter().all(|url| is_encrypted(url)) }
    }

    /// Returns the trust of a machine that knows its cluster only from its flags.
    pub(crate) fn of_flags(config: &Config) -> Trust {
        let others = config.others().flat_map(|other| &other.peer_urls);
        Trust::of_cluster(config.advertise_peer.iter().chain(others))
    }

    /// Returns whether an answer from these URLs is authenticated.
    pub(crate) fn covers(self, urls: &[String]) -> bool {
        !self.requires_tls || urls.iter().all(|url| is_encrypted(url))
    }

    /// Authenticates an answer from these URLs, or gives it back.
    pub(crate) fn authenticate<T>(self, urls: &[String], answer: T) -> Result<Authenticated<T>, T> {
        if self.covers(urls) { Ok(Authenticated(answer)) } else { Err(answer) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_uses_tls_throughout_requires_it() {
        let urls = |list: &str| list.split(',').map(str::to_owned).collect::<Vec<_>>();
        for (cluster, from, is_authenticated) in [
            ("https://a,https://b", "https://c", true),
            ("https://a,https://b", "http://c", false),
            ("https://a,https://b", "https://c,http://c", false),
            ("https://a,http://b", "http://c", true),
            ("http://a", "http://c", true),
        ] {
            let answer = Trust::of_cluster(&urls(cluster)).authenticate(&urls(from), ());
            assert_eq!(answer.is_ok(), is_authenticated, "{from} in {cluster}");
        }
    }
}
