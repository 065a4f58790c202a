//! When a member approves a change of the members, and when it withdraws.
//!
//! Once signatures are required, a member withdraws its approval unless a signed request for it is
//! within its deadline. Otherwise a liar could add the last approval at any later time.

use quorate_bft as bft;
use quorate_etcd_api::backend::ServerError;

use crate::{
    mutant::SignedBug,
    state::{Machine, unsigned},
};

/// A member's approvals in one epoch and start.
#[derive(Debug, Default)]
pub(crate) struct Approvals {
    /// The time on the lease clock at which the last one ends.
    until_ms: u64,
}

impl Approvals {
    /// Refuses an approval that may not be given. `deadline_ms` is `None` for an unsigned request.
    pub(crate) fn check(machine: &Machine, deadline_ms: Option<u64>) -> Result<(), ServerError> {
        match deadline_ms {
            // The adoption may have run since the caller checked.
            None if machine.requires_signatures() && !machine.has(SignedBug::UnsignedApproval) => {
                Err(unsigned())
            }
            Some(deadline_ms)
                if deadline_ms <= machine.leases().1 && !machine.has(SignedBug::LateApproval) =>
            {
                let why = "the request's deadline has passed: repeat the command";
                Err(ServerError::Refused(why.into()))
            }
            None | Some(_) => Ok(()),
        }
    }

    /// Records an approval that the engine has taken.
    pub(crate) fn note(&mut self, deadline_ms: Option<u64>) {
        self.until_ms = deadline_ms.unwrap_or(0);
    }

    /// A member withdraws once in each start and epoch, and after each deadline. It waits until it
    /// is ready, so that the announcement is the first batch of a start.
    pub(crate) fn must_withdraw(
        &self,
        machine: &Machine,
        engine: &bft::Engine<impl bft::Crypto>,
        is_ready: bool,
    ) -> bool {
        let forgets = machine.has(match self.until_ms {
            0 => SignedBug::NoWithdrawalAtAdoption,
            _ => SignedBug::NoWithdrawalAtDeadline,
        });
        machine.requires_signatures()
            && !engine.has_withdrawn()
            && machine.leases().1 >= self.until_ms
            && is_ready
            && !forgets
    }

    /// Whether no approval from before the adoption can change the members.
    pub(crate) fn unsigned_are_void(
        machine: &Machine,
        engine: &bft::Engine<impl bft::Crypto>,
    ) -> bool {
        machine.requires_signatures()
            && (engine.quorum_has_withdrawn() || machine.has(SignedBug::AdoptionConfirmedEarly))
    }
}
