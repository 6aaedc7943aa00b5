//! Invitations: tokens that let an operator add a previously unknown machine with a single command.
//!
//! ```text
//!   invite ─► token ── pasted on the new machine ──► join ─► token is redeemed ─► membership ─► all members
//! ```
//! A member keeps the invitations it issued in memory only, so a restart invalidates them. An invitation admits a fixed
//! number of machines. Each of those machines may present the invitation again, because the response may have been
//! lost.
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
    /// The peer URLs of each machine that has used the invitation.
    used_by: Vec<Vec<String>>,
}

/// Whether an invitation was used before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvitationUse {
    /// This machine has not used the invitation.
    Unused,
    /// The same machine has already used the invitation, and receives the same response again.
    Used,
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
        open.push(OpenInvitation { secret, expires_at, machines, used_by: Vec::new() });
    }

    /// Marks the invitation as used by the machine with the peer URLs `by`. Returns `None` if the invitation does not
    /// exist, has expired, or has already admitted its maximum number of machines.
    pub(crate) fn redeem(&self, secret: u128, by: &[String], now: Duration) -> Option<InvitationUse> {
        let mut open = self.open();
        open.retain(|invitation| invitation.expires_at > now);
        let found = open.iter_mut().find(|invitation| invitation.secret == secret)?;
        if found.used_by.iter().any(|urls| urls == by) {
            return Some(InvitationUse::Used);
        }
        (found.used_by.len() < found.machines).then(|| {
            found.used_by.push(by.to_vec());
            InvitationUse::Unused
        })
    }

    /// Returns whether the invitation would admit the machine with the peer URLs `by` as a new member.
    pub(crate) fn is_unused(&self, secret: u128, by: &[String], now: Duration) -> bool {
        let has_room = |open: &OpenInvitation| {
            open.used_by.len() < open.machines && open.used_by.iter().all(|urls| urls != by)
        };
        self.open().iter().any(|open| open.secret == secret && open.expires_at > now && has_room(open))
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
            invitation.used_by.retain(|urls| urls != by);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_admits_one_machine_until_it_expires() {
        let open = Invitations::default();
        let second = Duration::from_secs(1);
        let [one, other] = ["http://a:2380", "http://b:2380"].map(|url| [url.to_owned()]);
        open.add(7, 1, 10 * second);
        assert_eq!(open.redeem(8, &one, second), None);
        assert_eq!(open.redeem(7, &one, second), Some(InvitationUse::Unused));
        assert_eq!(open.redeem(7, &one, second), Some(InvitationUse::Used), "its answer may have been lost");
        assert_eq!(open.redeem(7, &other, second), None, "one machine");

        open.release(7, &one);
        assert_eq!(open.redeem(7, &other, second), Some(InvitationUse::Unused));
        assert_eq!(open.redeem(7, &other, 10 * second), None, "too late");
        for secret in 0..=INVITATIONS_MAX as u128 {
            open.add(secret, 1, 10 * second);
        }

        assert_eq!(
            (open.redeem(0, &one, second), open.redeem(1, &one, second)),
            (None, Some(InvitationUse::Unused)),
            "the oldest went"
        );
    }

    #[test]
    fn an_invitation_admits_the_given_number_of_machines() {
        let open = Invitations::default();
        let second = Duration::from_secs(1);
        open.add(7, 2, 10 * second);
        let taken = ["a", "b", "c", "a"].map(|url| open.redeem(7, &[url.to_owned()], second));
        assert_eq!(
            taken,
            [Some(InvitationUse::Unused), Some(InvitationUse::Unused), None, Some(InvitationUse::Used)]
        );
    }
}
