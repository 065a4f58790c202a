//! The calls that `Member::recover` replaces.

use std::path::Path;

use crate::{BoxError, Member, Recovery, RecoveryError, StateMachine};

impl<M: StateMachine> Member<M> {
    /// [`recover`](Self::recover) with [`Recovery::Create`].
    ///
    /// # Errors
    /// Those of `recover`, without their kind.
    #[deprecated = "use `Member::recover`, with `Recovery::Create`"]
    pub async fn restore_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        self.recover(id, Recovery::Create, backup).await.map_err(RecoveryError::into_inner)
    }

    /// [`recover`](Self::recover) with [`Recovery::LostMajority`].
    ///
    /// # Errors
    /// Those of `recover`, without their kind.
    #[deprecated = "use `Member::recover`, with `Recovery::LostMajority`"]
    pub async fn recover_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        self.recover(id, Recovery::LostMajority, backup).await.map_err(RecoveryError::into_inner)
    }

    /// [`recover`](Self::recover) with [`Recovery::RollBack`].
    ///
    /// # Errors
    /// Those of `recover`, without their kind.
    #[deprecated = "use `Member::recover`, with `Recovery::RollBack`"]
    pub async fn roll_back_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        self.recover(id, Recovery::RollBack, backup).await.map_err(RecoveryError::into_inner)
    }
}
