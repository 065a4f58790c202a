//! Flags that inject bugs. Only builds with the feature `mutants` have them.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, Modes, Protects, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "break",
        "BUG",
        "''",
        Modes::ALL,
        Protects::Nothing,
        inject_bug,
        "Inject a bug, to test the checkers: 'no-fsync', 'stale-reads', 'vote-not-persisted' or, \
         with --consensus bft, 'lies'.",
    )
    .own(),
    text(
        "power-cut",
        "BOOL",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        power_cut,
        "Simulate a power failure, to test the checkers: unsynced writes are lost with the \
         process.",
    )
    .own(),
];

fn inject_bug(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    match value {
        "" => {}
        "no-fsync" => draft.breaks.no_fsync = true,
        "lies" => draft.breaks.lies = true,
        "stale-reads" => draft.breaks.stale_reads = true,
        "vote-not-persisted" => draft.breaks.vote_not_persisted = true,
        _ => return Err("no such bug".to_owned()),
    }
    Ok(())
}

fn power_cut(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.breaks.power_cut = values::boolean(value)?;
    Ok(())
}
