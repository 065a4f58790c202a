//! The wrong behaviour of each [`Mutant`], kept apart from the real rules. A reader of the protocol
//! can skip this folder, and every call into it.
//!
//! The simulator switches on one known bug at a time, to show that its checkers detect it. A rule
//! that has such a bug stands whole in its own file, and calls one hook here as its exception.
//! Unless its bug is on, a hook returns `false` or `None`, or does nothing.
//!
//! Without the feature `mutants`, [`has`] is the constant `false`, so the hooks compile to nothing.

mod election;
mod membership;
mod read;
mod replication;

pub(crate) use election::*;
pub(crate) use membership::*;
pub(crate) use read::*;
pub(crate) use replication::*;

use crate::machine::StepContext;
use crate::{Config, Mutant};

/// Whether this bug is switched on.
#[inline]
fn has(config: &Config, mutant: Mutant) -> bool {
    quorate_probe::injected!(gated config.mutant, mutant)
}

/// Whether any bug is switched on. An assertion that a bug can violate is waived then, so that the
/// bug is left for the simulator's checkers to detect.
#[inline]
pub(crate) fn is_on(config: &Config) -> bool {
    #[cfg(feature = "mutants")]
    let mutant = config.mutant;
    #[cfg(not(feature = "mutants"))]
    let mutant: Option<Mutant> = {
        let _ = config;
        None
    };
    quorate_probe::injected!(mutant.is_some())
}

/// Lets the message that was just queued leave without waiting for its write.
fn send_early(ctx: &mut StepContext<'_>) {
    if let Some(send) = ctx.out.send.last_mut() {
        send.after = None;
    }
}
