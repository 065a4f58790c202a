//! A history's record of its members, its size and its parent. Its objects are named `lineage`.

use std::fmt;

use prost::Message;
use quorate_archive_target::Target;

use crate::{
    ClusterLabel, Error, RestoreNote,
    catalog::listed,
    object::{self, Head, Object},
};

const UPDATES: &str = "lineages/";

/// The description of a history, by which an operator tells it from the others.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HistoryRecord {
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
    // Release 0.4.0 used tag 7.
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

/// The present facts of a cluster for its [`HistoryRecord`].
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
}

impl HistoryRecord {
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
        let earlier = updates(target, history)?;
        let body = self.encode_to_vec();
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
        let Census { members, mut awaited, keys, restored, mut label } = census;
        // A later leader may not have met a member that ran before.
        if !self.members.is_empty() {
            awaited.retain(|id| self.awaited.contains(id));
        }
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
        }
    }
}

impl fmt::Display for HistoryRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The number is seldom rewritten, and must not pass for that of the newest restore point.
        let noun = if self.keys == 1 { "key" } else { "keys" };
        write!(f, "members {}; {} {noun} when last counted", self.members.join(", "), self.keys)?;
        let Some(Parent { history, revision, is_restore }) = &self.parent else { return Ok(()) };
        let verb = if *is_restore { "restored" } else { "forked" };
        write!(f, "; {verb} from {history} at revision {revision}")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_without_a_label_is_labelled_by_its_members() {
        let lineage = HistoryRecord { members: vec!["a".into()], ..HistoryRecord::default() };
        assert_eq!(lineage.label().names, ["a"]);
    }

    #[test]
    fn member_that_has_started_or_was_added_is_not_awaited() {
        let update = |known: &HistoryRecord, awaited: &[u64]| {
            let members = vec!["a".into()];
            known.updated(Census { members, awaited: awaited.to_vec(), ..Census::default() })
        };
        let first = update(&HistoryRecord::default(), &[2, 3]);
        assert_eq!(update(&first, &[1, 3, 4]).awaited, [3]);
    }
}
