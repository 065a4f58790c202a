//! The library's part of a snapshot: the records and the sessions.

use anyhow::{Context, ensure};

use super::{
    Records, lineage::Lineage, placement::Placement, polls::Polls, sessions::Sessions, tail::Tail,
};
use crate::{
    codec::{Decoder, Encoder},
    command::Command,
};

const FIRST_VERSION: u8 = 1;
/// Written only for records that version 1 cannot hold, so that the way back stays open.
const PLACED_VERSION: u8 = 2;
/// Written only once a group has an epoch, which needs command version 4.
const EPOCHS_VERSION: u8 = 3;
/// A [`Tail`], and then one of the other versions. Only a backup has it.
const TAIL_VERSION: u8 = 4;
/// The lineages, and then one of the first three versions. They need command version 5.
const LINEAGES_VERSION: u8 = 5;
/// Holds and origins, and then version 5 or one of the first three. They need command version 6.
const RESTORES_VERSION: u8 = 6;
/// As version 4, for a tail with ticks. Release 0.4.0 would fail in the middle of such a tail. With
/// this version it asks for a later release instead.
const TICKING_TAIL_VERSION: u8 = 7;
/// The group's version, and then version 6, 5 or one of the first three. Written only after a
/// raise, which needs command version 7.
const RAISED_VERSION: u8 = 8;
/// The polls, and then version 8, 6, 5 or one of the first three. They need command version 7.
const POLLS_VERSION: u8 = 9;
/// The bases, and then version 9, 8, 6, 5 or one of the first three. They need command version 8.
const BASES_VERSION: u8 = 10;

/// Puts `tail` before an encoded state.
pub(super) fn with_tail(tail: &Tail<'_>, state: &[u8]) -> Vec<u8> {
    let mut commands = tail.commands.iter().filter_map(|(_, command)| Command::decode(command));
    let has_ticks = commands.any(|it| matches!(it, Command::Tick | Command::Ticks { .. }));
    Encoder::collect(|to| {
        to.u8(if has_ticks { TICKING_TAIL_VERSION } else { TAIL_VERSION }).u64(tail.state_index);
        to.list(&tail.commands, |to, (index, command)| to.u64(*index).bytes(command)).raw(state)
    })
}

/// The tail of an encoded state, and the rest.
pub(super) fn split_tail(bytes: &[u8]) -> anyhow::Result<(Option<Tail<'_>>, &[u8])> {
    let [TAIL_VERSION | TICKING_TAIL_VERSION, fields @ ..] = bytes else {
        return Ok((None, bytes));
    };
    Decoder::whole(fields, |from| {
        let state_index = from.u64()?;
        let commands = from.list(|from| Some((from.u64()?, from.bytes()?)))?;
        Some((Some(Tail { state_index, commands }), from.rest()))
    })
    .context("the backup's last commands are malformed")
}

pub(super) fn encode(records: &Records, sessions: &Sessions) -> Vec<u8> {
    let Records { members, placements, removed_groups, .. } = records;
    let has_witness = members.iter().any(|record| record.node.is_witness());
    Encoder::collect(|to| {
        if !records.bases.is_empty() {
            to.u8(BASES_VERSION).list(&records.bases, |to, (id, base)| to.u64(*id).u64(*base));
        }
        if records.polls != Polls::default() {
            records.polls.encode(to.u8(POLLS_VERSION));
        }
        if sessions.version > 0 {
            to.u8(RAISED_VERSION).u64(sessions.version.into());
        }
        if !records.holds.is_empty() || !records.origins.is_empty() {
            records.encode_restores(to.u8(RESTORES_VERSION));
        }
        if !records.lineages.is_empty() {
            to.u8(LINEAGES_VERSION).list(&records.lineages, |to, (id, it)| it.encode(to.u64(*id)));
        }
        if placements.is_empty() && removed_groups.is_empty() && !has_witness {
            records.encode(to.u8(FIRST_VERSION));
        } else {
            let has_epochs = placements.values().any(|it| it.epoch > 0);
            to.u8(if has_epochs { EPOCHS_VERSION } else { PLACED_VERSION });
            records.encode(to).numbers(removed_groups).list(placements, |to, (id, it)| {
                to.u64(*id).numbers(&it.members).nodes(&it.discarded);
                if has_epochs {
                    to.u64(it.epoch).flag(it.is_settled).numbers(&it.leaving)
                } else {
                    to
                }
            });
        }
        sessions.encode(to)
    })
}

pub(super) fn decode(bytes: &[u8]) -> anyhow::Result<(Records, Sessions)> {
    let Some(fields) = bytes.strip_prefix(&[BASES_VERSION]) else { return decode_polls(bytes) };
    let (bases, rest) = Decoder::whole(fields, |from| {
        Some((from.list(|from| Some((from.u64()?, from.u64()?)))?, from.rest()))
    })
    .context("the snapshot's first indexes of groups are malformed")?;
    decode_polls(rest).map(|(records, sessions)| (Records { bases, ..records }, sessions))
}

fn decode_polls(bytes: &[u8]) -> anyhow::Result<(Records, Sessions)> {
    let Some(fields) = bytes.strip_prefix(&[POLLS_VERSION]) else { return decode_raised(bytes) };
    let (polls, rest) = Decoder::whole(fields, |from| Some((Polls::decode(from)?, from.rest())))
        .context("the snapshot's answers of members are malformed")?;
    decode_raised(rest).map(|(records, sessions)| (Records { polls, ..records }, sessions))
}

fn decode_raised(bytes: &[u8]) -> anyhow::Result<(Records, Sessions)> {
    let Some(fields) = bytes.strip_prefix(&[RAISED_VERSION]) else { return decode_restores(bytes) };
    let (version, rest) = Decoder::whole(fields, |from| Some((from.version()?, from.rest())))
        .context("the snapshot's version of its group is malformed")?;
    let (records, mut sessions) = decode_restores(rest)?;
    sessions.version = version;
    Ok((records, sessions))
}

fn decode_restores(bytes: &[u8]) -> anyhow::Result<(Records, Sessions)> {
    let Some(fields) = bytes.strip_prefix(&[RESTORES_VERSION]) else {
        return decode_lineages(bytes);
    };
    let (Records { holds, origins, .. }, rest) =
        Decoder::whole(fields, |from| Some((Records::decode_restores(from)?, from.rest())))
            .context("the snapshot's records of recoveries are malformed")?;
    let (records, sessions) = decode_lineages(rest)?;
    Ok((Records { holds, origins, ..records }, sessions))
}

fn decode_lineages(bytes: &[u8]) -> anyhow::Result<(Records, Sessions)> {
    let Some(fields) = bytes.strip_prefix(&[LINEAGES_VERSION]) else { return decode_base(bytes) };
    let (lineages, rest) = Decoder::whole(fields, |from| {
        Some((from.list(|from| Some((from.u64()?, Lineage::decode(from)?)))?, from.rest()))
    })
    .context("the snapshot's records of replicas are malformed")?;
    decode_base(rest).map(|(records, sessions)| (Records { lineages, ..records }, sessions))
}

/// A snapshot of a release without sessions has no such part.
fn decode_base(bytes: &[u8]) -> anyhow::Result<(Records, Sessions)> {
    let Some((&version, rest)) = bytes.split_first() else { return Ok(Default::default()) };
    ensure!(
        matches!(version, FIRST_VERSION..=EPOCHS_VERSION),
        "the snapshot's sessions and members have version {version}, and need a later release"
    );
    Decoder::whole(rest, |from| {
        let mut records = Records::decode(from)?;
        if version >= PLACED_VERSION {
            records.removed_groups = from.list(Decoder::u64)?;
            records.placements = from.list(|from| {
                let id = from.u64()?;
                let members = from.list(Decoder::u64)?;
                let discarded = from.list(Decoder::node)?;
                let mut placement = Placement { members, discarded, ..Placement::default() };
                if version >= EPOCHS_VERSION {
                    (placement.epoch, placement.is_settled) = (from.u64()?, from.flag()?);
                    placement.leaving = from.list(Decoder::u64)?;
                }
                Some((id, placement))
            })?;
        }
        Some((records, Sessions::decode(from)?))
    })
    .context("the snapshot's sessions and members are malformed")
}

/// The last index and a checksum of an encoded state that has a tail.
pub(crate) fn tail_summary(bytes: &[u8]) -> anyhow::Result<Option<[u64; 2]>> {
    let last = split_tail(bytes)?.0.and_then(|tail| Some(tail.commands.last()?.0));
    Ok(last.map(|last| [last, crc32c::crc32c(bytes).into()]))
}

/// The index of the state that the tail of an encoded state follows, if it has a tail.
pub(crate) fn tail_start(bytes: &[u8]) -> Option<u64> {
    split_tail(bytes).ok()?.0.map(|tail| tail.state_index)
}

/// The index of the last command in the tail of an encoded state; 0 if the tail is empty.
pub(crate) fn tail_end(bytes: &[u8]) -> Option<u64> {
    split_tail(bytes).ok()?.0.map(|tail| tail.commands.last().map_or(0, |it| it.0))
}

/// The index of the last program's command in the tail of an encoded state.
pub(crate) fn last_tail_command(bytes: &[u8]) -> Option<u64> {
    let is_programs =
        |command| matches!(Command::decode(command), Some(Command::Plain(_) | Command::Once(..)));
    split_tail(bytes).ok()?.0?.commands.iter().rfind(|it| is_programs(it.1)).map(|it| it.0)
}

/// The encoded state of a group without entries.
pub(crate) fn initial() -> Vec<u8> {
    encode(&Records::default(), &Sessions::default())
}

/// The records in an encoded state.
pub(crate) fn records(bytes: &[u8]) -> anyhow::Result<Records> {
    Ok(decode(split_tail(bytes)?.1)?.0)
}

/// An encoded state for a restored cluster, which has only the groups that it `keeps`, on all
/// initial members.
pub(crate) fn for_restore(bytes: &[u8], keeps: impl Fn(u64) -> bool) -> anyhow::Result<Vec<u8>> {
    let (tail, bytes) = split_tail(bytes)?;
    let (mut records, sessions) = decode(bytes)?;
    records.groups.retain(|group, _| keeps(*group));
    records.groups.values_mut().for_each(std::collections::BTreeSet::clear);
    records.placements.clear();
    records.lineages.clear();
    records.holds.clear();
    records.origins.clear();
    records.bases.clear();
    records.polls = Polls::default();
    let state = encode(&records, &sessions);
    Ok(tail.map(|tail| with_tail(&tail, &state)).unwrap_or(state))
}

/// An encoded state that has only `records`.
pub(crate) fn of_records(records: &Records) -> Vec<u8> {
    encode(records, &Sessions::default())
}

/// An encoded state without its sessions, whose answers are the program's data.
pub(crate) fn for_witness(bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    Ok(encode(&records(bytes)?, &Sessions::default()))
}
