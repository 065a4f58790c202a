//! The revision at which a restored cluster begins: above all that its clients may have seen, and
//! the same on all hosts that restore by themselves.

use prost::Message;
use quorate_archive_target::Target;

use crate::{
    Catalog, Error, HistoryRecord, copies::FullCopy, copy_expiry::usable_copies, histories,
};

/// A restore raises the revision by a multiple of this. It is more than a cluster makes in a day at
/// 10,000 writes a second.
pub const REVISION_STEP: u64 = 1_000_000_000;

/// The restore that made a cluster. It is the same on all hosts.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreNote {
    /// The restored history.
    #[prost(string, tag = "1")]
    pub history: String,
    /// The restored revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The id that the new cluster's members and token give, before its data is mixed in; 0 if
    /// the cluster has a random one.
    #[prost(fixed64, tag = "3")]
    pub bootstrap_id: u64,
    /// The number by which the revision was raised.
    #[prost(uint64, tag = "4")]
    pub bump: u64,
    /// The regions that it took, if they came from an archive. Hosts may differ in them.
    #[prost(message, optional, tag = "5")]
    pub regions: Option<RestoredRegions>,
}

/// A restore point of a history's regions. A restored cluster's regions are these until its own
/// history has a copy.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoredRegions {
    /// The history that has them.
    #[prost(string, tag = "1")]
    pub history: String,
    /// The timestamp of the transactional keys.
    #[prost(uint64, tag = "2")]
    pub timestamp: u64,
    /// The raw keys are those of the rounds that were sealed up to this timestamp.
    #[prost(uint64, tag = "3")]
    pub sealed_max: u64,
    /// The time of the transactional keys, in Unix milliseconds.
    #[prost(uint64, tag = "4")]
    pub transactions_ms: u64,
    /// The raw keys have every write up to this time.
    #[prost(uint64, tag = "5")]
    pub raw_ms: u64,
}

/// The amount by which a restore raises the revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Raise {
    /// A multiple of [`REVISION_STEP`], or the number that the other hosts were given.
    pub bump: u64,
    /// The highest revision in the target.
    pub highest: i64,
    /// The history of the new cluster, if its other members run already.
    pub joins: Option<String>,
    /// The history of an earlier, equal restore that still awaits other hosts. They would join it,
    /// and so take another number than this host.
    pub splits_from: Option<String>,
    /// The history of an earlier, equal restore with the note's own bump, in which this member ran.
    /// With that bump it would return to that cluster without what it has acknowledged.
    pub ran_in: Option<String>,
}

impl RestoreNote {
    /// The content of its file: the message, and its CRC-32C.
    pub fn to_file(&self) -> Vec<u8> {
        let mut content = self.encode_to_vec();
        content.extend(crc32c::crc32c(&content).to_le_bytes());
        content
    }

    /// `None` if the file is damaged.
    pub fn from_file(content: &[u8]) -> Option<Self> {
        let (message, checksum) = content.split_last_chunk()?;
        let is_intact = crc32c::crc32c(message).to_le_bytes() == *checksum;
        Self::decode(message).ok().filter(|note| is_intact && !note.history.is_empty())
    }

    /// The highest revision that the targets know of, or the restored one.
    pub fn highest_revision(&self, targets: &[&dyn Target]) -> Result<i64, Error> {
        let archived = scan(targets)?.0.max(self.revision);
        Ok(copies(targets)?.iter().map(|copy| copy.revision).fold(archived, i64::max))
    }

    /// Chooses this restore's bump on the host of `member`, whatever its own `bump` is.
    ///
    /// The new revision is half a step above every history of the targets, since those of release
    /// 0.2.0 name no parent, and since a cluster's last changes may not be archived. Whole steps
    /// keep the number equal on all hosts while an old cluster still writes. A host that the new
    /// cluster's own history still awaits takes the number from there.
    pub fn raise(&self, targets: &[&dyn Target], member: u64) -> Result<Raise, Error> {
        let (archived, restores) = scan(targets)?;
        let others = copies(targets)?.into_iter().filter(|copy| !self.may_have_made(copy));
        let highest = others.map(|copy| copy.revision).fold(archived.max(self.revision), i64::max);
        let mut repeats = Vec::new();
        let mut ran_in = None;
        for EarlierRestore { history, note, awaited } in restores {
            let note = Self { regions: self.regions.clone(), ..note };
            let bump = note.bump;
            let has_started = !awaited.contains(&member);
            // One state may be restored under several names, and gives one cluster id under all.
            if has_started && (Self { history: self.history.clone(), ..note.clone() }) == *self {
                ran_in = Some(history.clone());
            }
            if (Self { bump: self.bump, ..note }) == *self {
                repeats.push((bump, has_started, awaited.is_empty(), history));
            }
        }
        let above = Raise { ran_in, ..self.above(highest) };
        // The last such restore has the highest bump. Any of its histories may know the member.
        Ok(match repeats.into_iter().max() {
            Some((bump, false, _, history)) => Raise { bump, joins: Some(history), ..above },
            Some((_, true, false, history)) => Raise { splits_from: Some(history), ..above },
            Some((_, true, true, _)) | None => above,
        })
    }

    /// The raise above the targets' full copies, if this note's `bump` stays below one of them.
    ///
    /// Only the operator can take it. A copy does not tell which members its cluster awaits, so it
    /// may come from the other hosts of this same restore, whose number this host must take.
    pub fn raise_above_copies(&self, targets: &[&dyn Target]) -> Result<Option<Raise>, Error> {
        let highest = copies(targets)?.iter().map(|copy| copy.revision).max();
        let first = self.revision.saturating_add_unsigned(self.bump);
        Ok(highest.filter(|highest| *highest >= first).map(|highest| self.above(highest)))
    }

    /// Whether the other hosts of this restore may have saved `copy`.
    fn may_have_made(&self, copy: &FullCopy) -> bool {
        copy.timeline.as_ref().is_none_or(|it| it.parent_revision == self.revision)
    }

    /// The raise that passes the revision `highest`.
    pub fn above(&self, highest: i64) -> Raise {
        let steps = (highest.abs_diff(self.revision) + REVISION_STEP / 2) / REVISION_STEP + 1;
        Raise { bump: steps.saturating_mul(REVISION_STEP), highest, ..Raise::default() }
    }
}

/// A history whose cluster was made by a restore.
struct EarlierRestore {
    history: String,
    note: RestoreNote,
    /// The members that never started.
    awaited: Vec<u64>,
}

/// The highest revision in the targets' histories, and the restores that began any of them.
fn scan(targets: &[&dyn Target]) -> Result<(i64, Vec<EarlierRestore>), Error> {
    let mut highest = 0;
    let mut restores = Vec::new();
    for &target in targets {
        for history in unless_denied(histories(target))?.unwrap_or_default() {
            let read = || {
                Ok((Catalog::read_end(target, &history)?, HistoryRecord::read(target, &history)?))
            };
            let Some((catalog, record)) = unless_denied(read())? else { continue };
            highest = highest.max(catalog.highest_revision());
            if let Some(HistoryRecord { restored: Some(note), awaited, .. }) = record {
                highest = highest.max(note.revision.saturating_add_unsigned(note.bump));
                restores.push(EarlierRestore { history, note, awaited });
            }
        }
    }
    Ok((highest, restores))
}

fn copies(targets: &[&dyn Target]) -> Result<Vec<FullCopy>, Error> {
    let of_one =
        |target: &&dyn Target| Ok(unless_denied(usable_copies(*target))?.unwrap_or_default());
    Ok(targets.iter().map(of_one).collect::<Result<Vec<_>, Error>>()?.concat())
}

/// Another user's backups must not keep this one from its own.
fn unless_denied<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Target(error @ quorate_archive_target::Error::Denied { .. })) => {
            tracing::warn!(%error, "a backup cannot be read, so its revisions may be used again");
            Ok(None)
        }
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raise_leaves_half_a_step_above_the_highest_revision() {
        let note = RestoreNote { revision: 10, ..RestoreNote::default() };
        for (highest, steps) in [(10, 1), (500_000_009, 1), (500_000_010, 2)] {
            let raise = note.above(highest);
            assert_eq!((raise.bump, raise.highest), (steps * REVISION_STEP, highest));
        }
    }
}
