//! The division of one of a store's limits between the principals of its clients.

use quorate_rpc::{
    ClientConnection,
    admission::{Claimant, Division, FairSemaphore, Permit},
};

/// The text that refuses a call beyond its principal's share.
pub const ABOVE_SHARE: &str =
    "this user has its share of this store's requests in flight: send fewer at a time";

/// A limit of which a principal may hold only as much as stays free. It never makes a call wait,
/// and a principal that holds nothing is never refused. Clones share one limit.
#[derive(Clone, Debug)]
pub struct StoreShares(FairSemaphore);

impl StoreShares {
    /// A limit of `capacity`.
    pub fn new(capacity: u64) -> Self {
        // Only a divided cluster has claimants.
        let division = Division::default();
        division.set(true);
        Self(FairSemaphore::new(capacity, 0, &division))
    }

    /// The claimant of a call on `connection`; `None` if the cluster has no quota and no rate.
    pub fn claimant(connection: &ClientConnection) -> Option<Claimant> {
        connection.transport.division().is_divided().then(|| connection.claimant())
    }

    /// Takes `weight` of the claimant's share, and nothing without a claimant.
    ///
    /// # Errors
    /// [`ABOVE_SHARE`].
    pub fn take(
        &self,
        claimant: Option<Claimant>,
        weight: u64,
    ) -> Result<Option<Permit>, &'static str> {
        claimant.map(|it| self.0.try_acquire_in_share(it, weight).ok_or(ABOVE_SHARE)).transpose()
    }
}
