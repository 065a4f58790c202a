//! The rules by which a [`FairSemaphore`](super::FairSemaphore) shares its capacity and its waiting
//! room. They are functions of what is held, and know nothing of the order of requests.

use super::{Claimant, Holdings, may_hold};

/// A holder of more than the capacity divided by this is large. See [`Sharing::Held`].
const LARGE_PART: u64 = 8;

/// The kind of a semaphore's permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    /// They are released soon, whatever their clients do, so turns alone are fair.
    Brief,
    /// The same, but a holder that is not alone has no more than this weight. The holder is the
    /// principal in a divided cluster, and otherwise the connection.
    Capped(u64),
    /// Each principal has the whole capacity, and the whole waiting room, to itself.
    Separate,
    /// A client can keep them for long, such as by reading slowly.
    ///
    /// In a divided cluster a principal [may hold](may_hold) only as much as stays free, and a
    /// connection only as much as stays free of its principal's share. In any cluster, the first
    /// permit of a holder does not wait for what one large holder has, nor that of root at all.
    Held,
}

/// Whether a request can be granted, or else which requests must wait with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Free,
    ConnectionWaits,
    PrincipalWaits,
    AllWait,
}

/// A limit, and what is held of it.
#[derive(Clone, Copy)]
pub(super) struct Resource<'a> {
    pub(super) max: u64,
    pub(super) held: &'a Holdings,
    pub(super) is_divided: bool,
}

impl Resource<'_> {
    /// Judges a request for a permit. `is_alone`: no other holder has asked for a long time.
    pub(super) fn judge(
        self,
        sharing: Sharing,
        claimant: Claimant,
        weight: u64,
        is_alone: bool,
    ) -> Verdict {
        let of_principal = || self.held.of_principal(claimant.principal);
        let unless = |is_free, verdict| if is_free { Verdict::Free } else { verdict };
        match sharing {
            Sharing::Held => self.judge_held(claimant, weight),
            Sharing::Separate => {
                unless(fits(of_principal(), weight, self.max), Verdict::PrincipalWaits)
            }
            _ if !fits(self.held.total(), weight, self.max) => Verdict::AllWait,
            Sharing::Brief => Verdict::Free,
            Sharing::Capped(_) if is_alone => Verdict::Free,
            Sharing::Capped(cap) if self.is_divided => {
                unless(fits(of_principal(), weight, cap), Verdict::PrincipalWaits)
            }
            Sharing::Capped(cap) => {
                let own = self.held.of_connection(claimant);
                unless(fits(own, weight, cap), Verdict::ConnectionWaits)
            }
        }
    }

    fn judge_held(self, claimant: Claimant, weight: u64) -> Verdict {
        let of_principal = self.held.of_principal(claimant.principal);
        let of_connection = self.held.of_connection(claimant);
        let total = self.held.total();
        if self.is_divided && weight > 0 {
            if of_principal == 0 {
                // As under the rule, one free unit admits any weight. So a heavy request never
                // waits at the head of the queue for room that slow holders keep.
                let is_free = may_hold(0, self.free()) || self.admits_newcomer(claimant, 1);
                return if is_free { Verdict::Free } else { Verdict::AllWait };
            }
            if !may_hold(of_principal, self.free()) {
                return Verdict::PrincipalWaits;
            }
            // Each unit that the principal takes also lessens what is free.
            let left_of_share = (self.free() - of_principal).div_ceil(2);
            let is_free = may_hold(of_connection, left_of_share);
            return if is_free { Verdict::Free } else { Verdict::ConnectionWaits };
        }
        if fits(total, weight, self.max) {
            Verdict::Free
        } else if of_connection > 0 {
            Verdict::ConnectionWaits
        } else if of_principal == 0 {
            if self.admits_newcomer(claimant, weight) { Verdict::Free } else { Verdict::AllWait }
        } else if !self.is_divided && self.fits_beside(self.held.largest_connection(), weight) {
            Verdict::Free
        } else {
            Verdict::PrincipalWaits
        }
    }

    /// Whether a request may wait, if this is the waiting room and the request takes `places`.
    pub(super) fn has_place(self, sharing: Sharing, claimant: Claimant, places: u64) -> bool {
        let own = self.held.of_principal(claimant.principal);
        if !self.is_within_half(claimant, places) {
            false
        } else if sharing == Sharing::Separate {
            own.saturating_add(places) <= self.max
        } else {
            self.has_room(own, places) || (own == 0 && self.admits_newcomer(claimant, places))
        }
    }

    /// Whether a request that cannot wait is granted. A holder's first always is.
    pub(super) fn admits_at_once(self, claimant: Claimant, weight: u64) -> bool {
        let own = self.held.of_principal(claimant.principal);
        let of_holder = if self.is_divided { own } else { self.held.of_connection(claimant) };
        of_holder == 0 || (self.is_within_half(claimant, weight) && self.has_room(own, weight))
    }

    /// Whether neither the limit nor the share of the claimant's principal is exceeded.
    pub(super) fn is_within_share(self, claimant: Claimant) -> bool {
        self.held.total() <= self.max
            && (!self.is_divided || self.held.of_principal(claimant.principal) <= self.free())
    }

    fn free(self) -> u64 {
        self.max.saturating_sub(self.held.total())
    }

    /// Whether a principal that holds `own` can take `amount` within the limit and its share.
    fn has_room(self, own: u64, amount: u64) -> bool {
        amount <= self.free() && (!self.is_divided || may_hold(own, self.free()))
    }

    fn is_within_half(self, claimant: Claimant, amount: u64) -> bool {
        self.held.of_connection(claimant).saturating_add(amount) <= self.max.div_ceil(2)
    }

    /// Whether a principal that holds nothing gets `amount` although the limit is reached.
    fn admits_newcomer(self, claimant: Claimant, amount: u64) -> bool {
        claimant.principal.is_root() || self.fits_beside(self.held.largest_principal(), amount)
    }

    /// Whether `amount` fits if a holder of `largest` is left out. A crowd of small holders is not
    /// relieved in this way, and so stays within the limit.
    fn fits_beside(self, largest: u64, amount: u64) -> bool {
        largest > self.max.div_ceil(LARGE_PART)
            && fits(self.held.total() - largest, amount, self.max)
    }
}

/// A single request fits whatever its weight.
fn fits(held: u64, weight: u64, max: u64) -> bool {
    held == 0 || held.saturating_add(weight) <= max
}
