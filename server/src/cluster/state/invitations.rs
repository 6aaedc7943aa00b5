//! Invitations: tokens that let an operator add a previously unknown machine with a single command.
//!
//! ```text
//!   invite ─► token ── pasted on the new machine ──► join ─► token is redeemed ─► membership ─► all members
//! ```
//! A member keeps the invitations it issued in memory only, so a restart invalidates them. An invitation admits a fixed
//! number of machines. The response may be lost, so the machine that has begun a join may retry it, until it has
//! joined.
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use parking_lot::{RwLock, RwLockReadGuard};

/// Maximum number of outstanding invitations. A new invitation evicts the oldest.
const INVITATIONS_MAX: usize = 64;

/// The outstanding invitations that this member has issued.
#[derive(Default)]
pub(crate) struct Invitations {
    open: Mutex<Vec<OpenInvitation>>,
    suspended: RwLock<()>,
}

struct OpenInvitation {
    secret: u128,
    expires_at: Duration,
    /// How many machines the invitation admits.
    machines: usize,
    guests: Vec<Guest>,
}

/// A machine that has presented the invitation.
struct Guest {
    peer_urls: Vec<String>,
    /// `None` until it has been answered.
    receipt: Option<Receipt>,
}

/// What a retry must have in common with the first request that was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    /// A secret of the machine.
    pub(crate) retry_secret: u64,
    pub(crate) member: u64,
    /// The instance that the membership lists for that member. It changes when the machine has joined.
    pub(crate) instance: u64,
    pub(crate) may_retry: bool,
}

/// Whether an invitation was used before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvitationUse {
    /// No machine with these peer URLs has been answered.
    Unused,
    /// One has, so this can only be a retry.
    Used,
}

impl OpenInvitation {
    fn state(&self, by: &[String]) -> Option<InvitationUse> {
        match self.guests.iter().find(|guest| guest.peer_urls == by) {
            Some(Guest { receipt: Some(_), .. }) => Some(InvitationUse::Used),
            Some(_) => Some(InvitationUse::Unused),
            None => (self.guests.len() < self.machines).then_some(InvitationUse::Unused),
        }
    }
}

impl Invitations {
    fn open(&self) -> MutexGuard<'_, Vec<OpenInvitation>> {
        self.open.lock()
    }

    pub(crate) fn add(&self, secret: u128, machines: usize, expires_at: Duration) {
        let mut open = self.open();
        if self.suspended.is_locked() {
            return;
        }
        if open.len() == INVITATIONS_MAX {
            open.remove(0);
        }
        open.push(OpenInvitation { secret, expires_at, machines, guests: Vec::new() });
    }

    /// Returns what the invitation means for the machine with the peer URLs `by`. `None` if the invitation does not exist,
    /// has expired, or is used up by other machines.
    pub(crate) fn state(&self, secret: u128, by: &[String], now: Duration) -> Option<InvitationUse> {
        self.open().iter().find(|open| open.secret == secret && open.expires_at > now)?.state(by)
    }

    /// Like [`Invitations::state`], and keeps a place for the machine.
    pub(crate) fn reserve(&self, secret: u128, by: &[String], now: Duration) -> Option<InvitationUse> {
        let mut open = self.open();
        open.retain(|invitation| invitation.expires_at > now);
        let found = open.iter_mut().find(|invitation| invitation.secret == secret)?;

        let state = found.state(by)?;
        if found.guests.iter().all(|guest| guest.peer_urls != by) {
            found.guests.push(Guest { peer_urls: by.to_vec(), receipt: None });
        }
        debug_assert!(
            found.guests.len() <= found.machines,
            "an invitation admits more machines than it was made for"
        );
        Some(state)
    }

    /// Returns whether the machine that has reserved a place gets its answer.
    pub(crate) fn redeem(&self, secret: u128, by: &[String], receipt: Receipt) -> bool {
        let mut open = self.open();
        let mut guests =
            open.iter_mut().filter(|open| open.secret == secret).flat_map(|open| &mut open.guests);
        let Some(guest) = guests.find(|guest| guest.peer_urls == by) else { return false };

        match guest.receipt {
            Some(first) => first == receipt && first.may_retry,
            None => {
                guest.receipt = Some(receipt);
                true
            }
        }
    }

    /// Invalidates all invitations, and those that are made until the guard is dropped.
    pub(crate) fn suspend(&self) -> RwLockReadGuard<'_, ()> {
        let guard = self.suspended.read();
        self.open().clear();
        guard
    }

    /// Makes an invitation usable again after the machine could not be added.
    pub(crate) fn release(&self, secret: u128, by: &[String]) {
        for invitation in self.open().iter_mut().filter(|invitation| invitation.secret == secret) {
            invitation.guests.retain(|guest| guest.peer_urls != by || guest.receipt.is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::InvitationUse::{Unused, Used};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const FIRST: Receipt = Receipt { retry_secret: 5, member: 2, instance: 0, may_retry: true };

    fn urls(host: &str) -> [String; 1] {
        [format!("https://{host}:2380")]
    }

    fn inviting(machines: usize) -> Invitations {
        let invitations = Invitations::default();
        invitations.add(7, machines, 10 * SECOND);
        invitations
    }

    #[test]
    fn an_invitation_admits_one_machine_until_it_expires() {
        let open = inviting(1);
        assert_eq!(open.reserve(8, &urls("a"), SECOND), None);
        assert_eq!(open.reserve(7, &urls("a"), SECOND), Some(Unused));
        assert_eq!(open.reserve(7, &urls("b"), SECOND), None, "one machine");

        open.release(7, &urls("a"));
        assert_eq!(open.reserve(7, &urls("b"), SECOND), Some(Unused));
        assert_eq!(open.state(7, &urls("b"), 10 * SECOND), None, "too late");
        assert_eq!(open.reserve(7, &urls("b"), 10 * SECOND), None, "too late");

        for secret in 0..=INVITATIONS_MAX as u128 {
            open.add(secret, 1, 10 * SECOND);
        }
        assert_eq!(open.reserve(0, &urls("a"), SECOND), None, "the oldest went");
        assert_eq!(open.reserve(1, &urls("a"), SECOND), Some(Unused));
    }

    #[test]
    fn an_invitation_admits_the_given_number_of_machines() {
        let open = inviting(2);
        let taken = ["a", "b", "c", "a"].map(|host| open.reserve(7, &urls(host), SECOND));
        assert_eq!(taken, [Some(Unused), Some(Unused), None, Some(Unused)]);
    }

    #[test]
    fn a_retry_is_for_the_machine_that_began_until_it_has_joined() {
        let open = inviting(1);
        open.reserve(7, &urls("a"), SECOND);
        assert!(open.redeem(7, &urls("a"), FIRST));
        open.release(7, &urls("a"));
        assert_eq!(open.reserve(7, &urls("a"), SECOND), Some(Used));

        assert!(open.redeem(7, &urls("a"), FIRST), "its answer may have been lost");
        assert!(!open.redeem(7, &urls("a"), Receipt { retry_secret: 6, ..FIRST }), "another machine");
        assert!(!open.redeem(7, &urls("a"), Receipt { instance: 9, ..FIRST }), "it has joined");
        assert!(
            !open.redeem(7, &urls("a"), Receipt { member: 3, ..FIRST }),
            "it was removed, and added again"
        );
        assert!(!open.redeem(7, &urls("b"), FIRST));
    }

    #[test]
    fn a_machine_that_cannot_be_recognized_gets_one_answer() {
        let open = inviting(1);
        let anonymous = Receipt { retry_secret: 0, may_retry: false, ..FIRST };
        open.reserve(7, &urls("a"), SECOND);
        assert!(open.redeem(7, &urls("a"), anonymous));
        assert!(!open.redeem(7, &urls("a"), anonymous));
    }
}
