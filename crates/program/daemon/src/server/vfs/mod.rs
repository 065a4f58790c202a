//! File systems that flags put in place of the real one: [`no_fsync`] for `--unsafe-no-fsync`, and
//! `power_cut` for `--power-cut` in builds with injected bugs.

pub(super) mod no_fsync;
#[cfg(any(feature = "mutants", test))]
pub(super) mod power_cut;
