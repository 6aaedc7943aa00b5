//! Hashes and checks passwords with bcrypt. bcrypt is deliberately slow, so it runs on blocking threads with limited
//! concurrency.
//!
//! At most half of the CPUs are used for hashing, so that a flood of logins does not starve other requests.
//! Further requests wait; the limit on requests in progress bounds their number.
use std::sync::Arc;

use bcrypt::{HashParts, Version};
use tokio::sync::Semaphore;

use crate::config::PASSWORD_BYTES_MAX;

/// Hashes and checks passwords, with limited concurrency.
pub(crate) struct Passwords {
    cost: u32,
    /// One permit per running request.
    working: Arc<Semaphore>,
}

/// Why a password could not be hashed or checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoHash {
    /// The password is longer than 72 bytes.
    TooLong,
    /// The hash could not be computed now.
    TooMany,
}

impl Passwords {
    /// `cost` is bcrypt's cost for new passwords, 4 to 31.
    pub(crate) fn new(cost: u32) -> Passwords {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Passwords::with_workers(cost, (processors / 2).max(1))
    }

    fn with_workers(cost: u32, workers: usize) -> Passwords {
        Passwords { cost, working: Arc::new(Semaphore::new(workers)) }
    }

    /// Returns the hash of a new password, in etcd's format (`$2a$10$…`, 60 bytes).
    pub(crate) async fn hash(&self, password: String) -> Result<String, NoHash> {
        // Like Go's bcrypt, rejects a new password that is too long. When checking a password, both truncate it
        // instead.
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(NoHash::TooLong);
        }
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash_with_result(password, cost)).await?;
        // Hashing fails only if the cost is invalid, which the settings rule out, or if no random number generator is
        // available.
        hashed.map(|parts| parts.format_for_version(Version::TwoA)).map_err(|_| NoHash::TooMany)
    }

    /// Returns whether [`Passwords::hash`] could have returned this hash for the password. One of another cost does not
    /// count, so that setting a password again applies a changed `--bcrypt-cost`.
    pub(crate) async fn is_current_hash(&self, password: &str, hash: &[u8]) -> Result<bool, NoHash> {
        let parts = str::from_utf8(hash).ok().and_then(|hash| hash.parse::<HashParts>().ok());
        if password.len() > PASSWORD_BYTES_MAX || parts.is_none_or(|parts| parts.get_cost() != self.cost) {
            return Ok(false);
        }
        self.matches(password.to_owned(), hash.to_vec()).await
    }

    /// Checks a password against a hash. An invalid hash matches no password.
    pub(crate) async fn matches(&self, password: String, hash: Vec<u8>) -> Result<bool, NoHash> {
        let Ok(hash) = String::from_utf8(hash) else { return Ok(false) };
        Ok(self.run(move || bcrypt::verify(password, &hash)).await?.unwrap_or(false))
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, NoHash> {
        let turn = self.working.clone().acquire_owned().await.map_err(|_| NoHash::TooMany)?;
        let worked = tokio::task::spawn_blocking(move || {
            let worked = work();
            // Releases the permit only when the work is done, even if the caller has already cancelled the request.
            drop(turn);
            worked
        });
        worked.await.map_err(|_| NoHash::TooMany)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::mpsc;

    #[tokio::test]
    async fn a_hash_is_etcds_and_belongs_to_one_password() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("hunter2".into()).await.expect("a hash");
        assert!(hash.starts_with("$2a$04$") && hash.len() == 60, "{hash}");
        assert_ne!(passwords.hash("hunter2".into()).await.expect("a hash"), hash, "salted");

        let matches = |password: &str, hash: &str| passwords.matches(password.into(), hash.into());
        assert_eq!(matches("hunter2", &hash).await, Ok(true));
        assert_eq!(matches("hunter3", &hash).await, Ok(false));
        assert_eq!(matches("", &hash).await, Ok(false));

        let empty = passwords.hash(String::new()).await.expect("a hash");
        assert_eq!(matches("", &empty).await, Ok(true), "an empty password is one");
        for none in ["", "$2a$04$short", "plain text"] {
            assert_eq!(matches("hunter2", none).await, Ok(false), "{none:?}");
        }
    }

    #[tokio::test]
    async fn a_hash_is_current_only_for_its_password_and_its_cost() {
        let longest = "x".repeat(PASSWORD_BYTES_MAX);
        let hash = Passwords::new(4).hash(longest.clone()).await.expect("a hash");

        for (cost, password, hash, is_current) in [
            (4, longest.as_str(), hash.as_str(), true),
            (4, &longest[1..], &hash, false),
            (4, &format!("{longest}x"), &hash, false),
            (5, &longest, &hash, false),
            (4, "", "", false),
        ] {
            let found = Passwords::new(cost).is_current_hash(password, hash.as_bytes()).await;
            assert_eq!(found, Ok(is_current), "cost {cost}, {} bytes", password.len());
        }
    }

    #[tokio::test]
    async fn hashes_made_by_go_are_understood() {
        // bcrypt.GenerateFromPassword([]byte("allmine"), 10), a test vector of Go.
        let hash = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        let passwords = Passwords::new(4);
        assert_eq!(passwords.matches("allmine".into(), hash.into()).await, Ok(true));
        assert_eq!(passwords.matches("allyours".into(), hash.into()).await, Ok(false));
    }

    #[tokio::test]
    async fn more_than_72_bytes_are_refused_in_a_new_password_and_cut_in_a_login() {
        let passwords = Passwords::new(4);
        assert_eq!(passwords.hash("x".repeat(73)).await, Err(NoHash::TooLong));
        let hash = passwords.hash("x".repeat(72)).await.expect("just short enough");
        assert_eq!(passwords.matches("x".repeat(72), hash.clone().into()).await, Ok(true));
        assert_eq!(passwords.matches("x".repeat(80), hash.clone().into()).await, Ok(true));
        assert_eq!(passwords.matches("x".repeat(71), hash.into()).await, Ok(false));
    }

    #[tokio::test]
    async fn few_work_and_all_others_wait() {
        const LOGINS: usize = 500;
        let passwords = Arc::new(Passwords::with_workers(4, 2));
        let (begun, count) = mpsc::channel();
        let (release, gate) = mpsc::channel::<()>();
        let gate = Arc::new(Mutex::new(gate));
        let mut tasks = Vec::new();

        for _ in 0..LOGINS {
            let passwords = passwords.clone();
            let begun = begun.clone();
            let gate = gate.clone();
            tasks.push(tokio::spawn(async move {
                let work = move || {
                    begun.send(()).expect("counted");
                    gate.lock().recv().expect("released");
                };
                passwords.run(work).await
            }));
        }

        tokio::task::spawn_blocking(move || {
            let patience = std::time::Duration::from_secs(20);
            for done in 0..LOGINS {
                count.recv_timeout(patience).expect("one works");
                if done == 1 {
                    assert!(count.try_recv().is_err(), "no third beside two");
                }
                if done > 0 {
                    release.send(()).expect("released");
                }
            }
            release.send(()).expect("released");
        })
        .await
        .expect("no panic");

        for task in tasks {
            assert_eq!(task.await.expect("no panic"), Ok(()));
        }
        assert_eq!(passwords.run(|| 1).await, Ok(1), "there is room again");
    }
}
