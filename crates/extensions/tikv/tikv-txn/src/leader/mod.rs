//! A leader's in-memory state. Nothing here has a mutex or a clock: the caller brings both.

pub(crate) mod concurrency;
pub(crate) mod deadlock;
pub(crate) mod lock_wait;
