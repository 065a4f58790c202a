//! A history's record of its members, its size and its parent, and the revision at which a restored
//! cluster begins.

use std::fmt;

use prost::Message;
use quorate_archive_target::Target;
use quorate_etcd_disk::backup::MemberHome;

use crate::{
    Catalog, ClusterLabel, Error,
    catalog::listed,
    copy_expiry::usable_copies,
    histories,
    object::{self, Head, Object},
};

/// A restore raises the revision by a multiple of this. It is more than a cluster makes in a day at
/// 10,000 writes a second.
pub const REVISION_STEP: u64 = 1_000_000_000;

const UPDATES: &str = "lineages/";
/// The homes that a history remembers.
const LINEAGE_HOMES_MAX: usize = 1024;

/// The description of a history, by which an operator tells it from the others.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lineage {
    /// The names of its cluster's members.
    #[prost(string, repeated, tag = "1")]
    pub members: Vec<String>,
    /// The number of keys when it was last recorded.
    #[prost(uint64, tag = "2")]
    pub keys: u64,
    /// The history from whose data it began.
    #[prost(message, optional, tag = "3")]
    pub parent: Option<Parent>,
    /// The ids of its first members that have never started.
    #[prost(fixed64, repeated, tag = "4")]
    pub awaited: Vec<u64>,
    /// The restore that made its cluster.
    #[prost(message, optional, tag = "5")]
    pub restored: Option<RestoreNote>,
    /// Its cluster. Release 0.3.0 recorded none.
    #[prost(message, optional, tag = "6")]
    pub label: Option<ClusterLabel>,
    /// The homes that its members have had, oldest first. Release 0.3.0 recorded none.
    #[prost(message, repeated, tag = "7")]
    pub homes: Vec<MemberHome>,
}

/// The point at which a history branches off another.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Parent {
    /// The other history.
    #[prost(string, tag = "1")]
    pub history: String,
    /// The two have no later revision in common.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// Its cluster was restored from there. Otherwise it is a copy, has met one, has moved, or has
    /// found the other history's end damaged.
    #[prost(bool, tag = "3")]
    pub is_restore: bool,
}

/// The present facts of a cluster for its [`Lineage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The members' names.
    pub members: Vec<String>,
    /// The ids of the members whose data directory this member does not know.
    pub awaited: Vec<u64>,
    /// The number of keys, once they are counted.
    pub keys: Option<u64>,
    /// The note in this member's data directory.
    pub restored: Option<RestoreNote>,
    /// The cluster, as this member knows it.
    pub label: ClusterLabel,
    /// The members' homes.
    pub homes: Vec<MemberHome>,
}

/// The restore that made a cluster. It is the same on all hosts.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreNote {
    /// The restored history.
    #[prost(string, tag = "1")]
    pub history: String,
    /// The restored revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The id that the new cluster's members and token give, before its data is mixed in.
    #[prost(fixed64, tag = "3")]
    pub founding_id: u64,
    /// The number by which the revision was raised.
    #[prost(uint64, tag = "4")]
    pub bump: u64,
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

impl Lineage {
    /// Reads a history's newest record. Release 0.2.0 wrote none, and a damaged one counts as none.
    pub fn read(target: &dyn Target, history: &str) -> Result<Option<Self>, Error> {
        let updates = updates(target, history)?.into_iter().rev().map(|(_, name)| name);
        for name in updates.chain([name(history)]) {
            match Object::get(target, &name).and_then(|it| it.plaintext(None)) {
                Err(Error::Missing(_) | Error::Damaged { .. } | Error::Version { .. }) => {}
                body => return Ok(Self::decode(body?).ok()),
            }
        }
        Ok(None)
    }

    /// Writes a history's first record. It is never encrypted, since members have no private key.
    pub(crate) fn put(&self, target: &dyn Target, history: &str) -> Result<(), Error> {
        let head = Head { name: name(history), ..Head::default() };
        object::put(target, None, head, &self.encode_to_vec()).map(drop)
    }

    /// Writes a later record under a new name, since a bucket may forbid overwriting.
    pub(crate) fn put_update(&self, target: &dyn Target, history: &str) -> Result<(), Error> {
        let (earlier, body) = (updates(target, history)?, self.encode_to_vec());
        let serial = earlier.last().map_or(1, |(serial, _)| serial.saturating_add(1));
        let name = format!("{history}/{UPDATES}{serial:010}-{:08x}", crc32c::crc32c(&body));
        object::put(target, None, Head { name, ..Head::default() }, &body)?;
        // The last but one stays for a reader that has just listed it. Deleting may be forbidden.
        let _ = earlier.iter().rev().skip(1).try_for_each(|(_, name)| target.delete(name));
        Ok(())
    }

    /// Its cluster, as far as it is recorded.
    pub fn label(&self) -> ClusterLabel {
        let of_names = || ClusterLabel { names: self.members.clone(), ..ClusterLabel::default() };
        self.label.clone().unwrap_or_else(of_names)
    }

    /// The record with the cluster's present facts.
    pub(crate) fn updated(&self, census: Census) -> Self {
        let Census { members, mut awaited, keys, restored, mut label, homes: present } = census;
        // A later leader may not have met a member that ran before.
        if !self.members.is_empty() {
            awaited.retain(|id| self.awaited.contains(id));
        }
        let mut homes = self.homes.clone();
        homes.retain(|it| !present.contains(it));
        homes.extend(present);
        homes.drain(..homes.len().saturating_sub(LINEAGE_HOMES_MAX));
        if label.token.is_empty() {
            label.token = self.label().token;
        }
        let restored = self.restored.clone().or(restored);
        let parent = self.parent.clone().or_else(|| {
            let RestoreNote { history, revision, .. } = restored.clone()?;
            Some(Parent { history, revision, is_restore: true })
        });
        Self {
            members,
            keys: keys.unwrap_or(self.keys),
            parent,
            awaited,
            restored,
            label: Some(label),
            homes,
        }
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.keys == 1 { "key" } else { "keys" };
        write!(f, "members {}; {} {noun}", self.members.join(", "), self.keys)?;
        let Some(Parent { history, revision, is_restore }) = &self.parent else { return Ok(()) };
        let verb = if *is_restore { "restored" } else { "forked" };
        write!(f, "; {verb} from {history} at revision {revision}")
    }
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

    /// Chooses this restore's bump on the host of `member`, whatever its own `bump` is.
    ///
    /// The new revision is half a step above every history of the target, since those of release
    /// 0.2.0 name no parent, and since a cluster's last changes may not be archived. Whole steps
    /// keep the number equal on all hosts while an old cluster still writes. A host that the new
    /// cluster's own history still awaits takes the number from there.
    pub fn raise(&self, target: &dyn Target, member: u64) -> Result<Raise, Error> {
        let (mut highest, mut repeats, mut ran_in) = (self.revision, Vec::new(), None);
        for history in unless_denied(histories(target))?.unwrap_or_default() {
            let read =
                || Ok((Catalog::read_end(target, &history)?, Lineage::read(target, &history)?));
            let Some((catalog, lineage)) = unless_denied(read())? else { continue };
            highest = highest.max(catalog.highest_revision());
            let lineage = lineage.unwrap_or_default();
            let Some(note) = lineage.restored else { continue };
            highest = highest.max(note.revision.saturating_add_unsigned(note.bump));
            let (bump, has_started) = (note.bump, !lineage.awaited.contains(&member));
            // One state may be restored under several names, and gives one cluster id under all.
            if has_started && (Self { history: self.history.clone(), ..note }) == *self {
                ran_in = Some(history.clone());
            }
            if (Self { bump: self.bump, ..note }) == *self {
                repeats.push((bump, has_started, lineage.awaited.is_empty(), history));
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

    /// The raise above the target's full copies, if this note's `bump` stays below one of them.
    ///
    /// Only the operator can take it. A copy does not tell which members its cluster awaits, so it
    /// may come from the other hosts of this same restore, whose number this host must take.
    pub fn raise_above_copies(&self, target: &dyn Target) -> Result<Option<Raise>, Error> {
        let copies = unless_denied(usable_copies(target))?.unwrap_or_default();
        let highest = copies.iter().map(|copy| copy.revision).max();
        let first = self.revision.saturating_add_unsigned(self.bump);
        Ok(highest.filter(|highest| *highest >= first).map(|highest| self.above(highest)))
    }

    fn above(&self, highest: i64) -> Raise {
        let steps = (highest.abs_diff(self.revision) + REVISION_STEP / 2) / REVISION_STEP + 1;
        Raise { bump: steps.saturating_mul(REVISION_STEP), highest, ..Raise::default() }
    }
}

fn name(history: &str) -> String {
    format!("{history}/lineage")
}

/// The serial numbers and the names of a history's later records, ascending.
fn updates(target: &dyn Target, history: &str) -> Result<Vec<(u64, String)>, Error> {
    let folder = format!("{history}/{UPDATES}");
    listed(target, &folder, "", |it| {
        Some((it.split_once('-')?.0.parse().ok()?, format!("{folder}{it}")))
    })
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

    #[test]
    fn record_without_a_label_is_labelled_by_its_members() {
        let lineage = Lineage { members: vec!["a".into()], ..Lineage::default() };
        assert_eq!(lineage.label().names, ["a"]);
    }

    #[test]
    fn member_that_has_started_or_was_added_is_not_awaited() {
        let update = |known: &Lineage, awaited: &[u64]| {
            let members = vec!["a".into()];
            known.updated(Census { members, awaited: awaited.to_vec(), ..Census::default() })
        };
        let first = update(&Lineage::default(), &[2, 3]);
        assert_eq!(update(&first, &[1, 3, 4]).awaited, [3]);
    }

    #[test]
    fn lineage_remembers_the_newest_homes() {
        let update = |known: &Lineage, directories: &[u64]| {
            let homes = directories.iter().map(|&directory| MemberHome { directory, address: 1 });
            known.updated(Census { homes: homes.collect(), ..Census::default() })
        };
        let full = update(&Lineage::default(), &(0..1024).collect::<Vec<_>>());
        let later = update(&full, &[0, 5000]);
        assert!(later.homes.iter().map(|it| it.directory).eq((2..1024).chain([0, 5000])));
        assert_eq!(update(&later, &[0, 5000]), later);
    }
}
