//! Injected bugs, which show that the simulator detects a missing check of signed requests.

/// A bug. It has an effect only in a build with the feature `mutants`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignedBug {
    /// A statement for another bootstrap runs.
    AnyGenesis,
    /// A statement's signature is not checked.
    AnySignature,
    /// A statement runs after its deadline.
    AnyDeadline,
    /// A statement runs although its session has passed it.
    AnySequence,
    /// A revoked key still signs.
    RevokedKeyCounts,
    /// A user may do what needs an administrator.
    AnybodyAdministers,
    /// A signed command may name its own caller.
    CallerFromRequest,
    /// A member's unsigned command runs after the adoption.
    UnsignedCounts,
    /// One member's request compacts the history.
    OneMemberCompacts,
    /// A member does not withdraw its approval at the adoption.
    NoWithdrawalAtAdoption,
    /// The adoption is confirmed before a quorum has withdrawn.
    AdoptionConfirmedEarly,
    /// A member does not withdraw its approval at the request's deadline.
    NoWithdrawalAtDeadline,
    /// A member approves an unsigned change after the adoption.
    UnsignedApproval,
    /// A member approves a change after the request's deadline.
    LateApproval,
}

impl SignedBug {
    /// Every bug.
    pub const ALL: [Self; 14] = [
        Self::AnyGenesis,
        Self::AnySignature,
        Self::AnyDeadline,
        Self::AnySequence,
        Self::RevokedKeyCounts,
        Self::AnybodyAdministers,
        Self::CallerFromRequest,
        Self::UnsignedCounts,
        Self::OneMemberCompacts,
        Self::NoWithdrawalAtAdoption,
        Self::AdoptionConfirmedEarly,
        Self::NoWithdrawalAtDeadline,
        Self::UnsignedApproval,
        Self::LateApproval,
    ];
}
