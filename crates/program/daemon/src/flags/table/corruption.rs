//! Flags for corruption checks, and etcd's feature gates.

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_sorted::SharedSort;

use super::{Flag, Modes, OLD_NAME, Protects, duration, switch, text};
use crate::flags::{
    settings::Draft,
    upkeep::{COMPACTION_CHECK, INITIAL_CHECK},
};

pub(super) const FLAGS: &[Flag] = &[
    duration(
        "corrupt-check-time",
        "'0s'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        history_interval,
        "Interval at which the leader compares the members' history hashes; 0 disables it.",
    ),
    duration(
        "experimental-corrupt-check-time",
        "'0s'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        history_interval,
        OLD_NAME,
    ),
    duration(
        "compact-hash-check-time",
        "'1m'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        compaction_interval,
        "Interval at which the leader compares the hashes of the members' last compaction. Needs \
         the feature gate CompactHashCheck.",
    ),
    duration(
        "experimental-compact-hash-check-time",
        "'1m'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        compaction_interval,
        OLD_NAME,
    ),
    text(
        "feature-gates",
        "NAME=BOOL,...",
        "''",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        feature_gates,
        "Feature gates. InitialCorruptCheck and CompactHashCheck take effect; etcd's others are \
         accepted.",
    ),
    switch(
        "experimental-initial-corrupt-check",
        "'false'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        initial_check,
        "Sets the feature gate InitialCorruptCheck, as before etcd 3.6.",
    ),
    switch(
        "experimental-compact-hash-check-enabled",
        "'false'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        compaction_check,
        "Sets the feature gate CompactHashCheck, as before etcd 3.6.",
    ),
];

fn history_interval(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.history_interval = values::duration(value)?;
    Ok(())
}

fn compaction_interval(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.compaction_interval = values::duration(value)?;
    Ok(())
}

fn feature_gates(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let mut gates: Vec<_> =
        value.split(',').map(str::trim).filter(|gate| !gate.is_empty()).collect();
    // An individual gate overrides `AllAlpha` and `AllBeta`.
    gates.shared_sort_by_key(|gate| !gate.starts_with("All"));
    for gate in gates {
        let (name, is_on) =
            gate.split_once('=').ok_or_else(|| format!("missing bool value for {gate}"))?;
        draft.switch_gate(name.trim(), values::boolean(is_on.trim())?)?;
    }
    Ok(())
}

fn initial_check(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.switch_gate(INITIAL_CHECK, values::boolean(value)?)
}

fn compaction_check(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.switch_gate(COMPACTION_CHECK, values::boolean(value)?)
}
