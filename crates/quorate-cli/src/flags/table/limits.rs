//! Quorate's own flags for what clients may take; `docs/limits.md` says what happens at each.

use std::{num::ParseIntError, str::FromStr};

use super::{
    super::values::{self, Problem},
    Flag,
    used::text,
};

pub(in super::super) const FLAGS: &[Flag] = &[
    text(
        "max-watchers",
        "'4194304'",
        |draft, value| set(&mut draft.limits.watchers_max, value),
        "Watchers of all clients of this member (Quorate's own flag).",
    ),
    text(
        "max-partial-request-bytes",
        "'1073741824'",
        |draft, value| set(&mut draft.limits.partial_bytes_max, value),
        "Requests that have come in part; half of it of one connection (Quorate's own flag).",
    ),
    text(
        "max-waiting-proposal-bytes",
        "'268435456'",
        |draft, value| set(&mut draft.limits.proposal_bytes_waiting_max, value),
        "Writes that wait for their turn; more are refused (Quorate's own flag).",
    ),
    text(
        "max-answer-bytes",
        "'67108864'",
        |draft, value| set(&mut draft.limits.answer_bytes_max, value),
        "Large answers that clients have not taken yet; more wait (Quorate's own flag).",
    ),
    text(
        "max-txn-keys",
        "'1000000'",
        |draft, value| set(&mut draft.limits.txn_keys_max, value),
        "Keys that a transaction which writes may look at (Quorate's own flag).",
    ),
    text(
        "max-password-threads",
        "half of the cores",
        |draft, value| set(&mut draft.limits.passwords_max, value),
        "Passwords that are hashed at once (Quorate's own flag).",
    ),
];

fn set<N: FromStr<Err = ParseIntError> + Default + PartialEq>(
    limit: &mut N,
    value: &str,
) -> Result<(), Problem> {
    *limit = values::number(value)?;
    if *limit == N::default() { Err("must be at least 1".to_owned()) } else { Ok(()) }
}
