//! Finds two clusters that write on one timeline, as after a copy of the disks block by block.
//!
//! Such a copy looks like its original, but one directory has only one sequence of starts. Each
//! member numbers its starts in its directory, and leaves the newest in the repository. A start
//! there that is not its own, and not earlier, is that of a *twin*. Quorums overlap, so two
//! clusters that both serve have twins, and their timeline is *split*.
//!
//! A clone that resumes from a snapshot of the memory never starts, so a member also counts a start
//! for each of its full backups.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_archive_target::{Target, list_all};
use quorate_etcd_kv::{Timeline, TimelineId};

use super::{Ledger, Record};
use crate::Error;

/// The most earlier starts of one process that a [`MemberStart`] lists.
const EARLIER_STARTS_MAX: usize = 1024;

/// One start of a member that has reached a quorum.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MemberStart {
    /// The member's id.
    #[prost(fixed64, tag = "1")]
    pub member: u64,
    /// It is above that of every earlier start from this directory.
    #[prost(uint64, tag = "2")]
    pub serial: u64,
    /// A random number.
    #[prost(fixed64, tag = "3")]
    pub nonce: u64,
    /// The number of members that any two quorums of its cluster share.
    #[prost(uint64, tag = "4")]
    pub overlap: u64,
    /// The nonces of the starts that its process has counted just before, oldest first. A
    /// repository may have missed those, and hold a twin of one.
    #[prost(fixed64, repeated, tag = "5")]
    pub earlier: Vec<u64>,
}

/// The evidence that a member has run from two copies of its directory.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Twin {
    /// The member's id.
    #[prost(fixed64, tag = "1")]
    pub member: u64,
    /// The number of such members that shows a second cluster.
    #[prost(uint64, tag = "2")]
    pub needed: u64,
}

impl MemberStart {
    /// The start in a member's reply; `None` if it tells none.
    pub fn from_reply(encoded: &[u8]) -> Option<Self> {
        Self::decode(encoded).ok().filter(|it| it.member != 0)
    }

    /// This start as the successor of `last` in one process. Its serial number must be higher.
    #[must_use]
    pub fn after(mut self, last: Self) -> Self {
        self.earlier = last.earlier;
        self.earlier.push(last.nonce);
        self.earlier.drain(..self.earlier.len().saturating_sub(EARLIER_STARTS_MAX));
        self
    }

    /// Whether the repository has this start, and no other of the member that is as new. That
    /// takes one call, however many starts a bucket without deletions has kept.
    pub fn is_newest_in(&self, target: &dyn Target, timeline: TimelineId) -> Result<bool, Error> {
        let folder = format!("starts/{timeline}/");
        let prefix = format!("{folder}{:016x}-", self.member);
        let page = target.list(&prefix, &format!("{prefix}{:016x}", self.serial))?;
        Ok(page.names == [self.name(&folder)])
    }

    /// The evidence that the `recorded` starts of its timeline give against this one.
    pub fn twin(&self, recorded: &[Self]) -> Option<Twin> {
        let oldest = self.serial.saturating_sub(self.earlier.len() as u64);
        let is_own = |nonce: u64| nonce == self.nonce || self.earlier.contains(&nonce);
        let is_twin =
            |it: &Self| it.member == self.member && it.serial >= oldest && !is_own(it.nonce);
        // Members that write elsewhere can show no twin here.
        let writers: BTreeSet<_> = recorded.iter().map(|it| it.member).collect();
        let needed = self.overlap.min(writers.len() as u64);
        recorded.iter().any(is_twin).then_some(Twin { member: self.member, needed })
    }

    fn name(&self, folder: &str) -> String {
        format!("{folder}{:016x}-{:016x}-{:016x}", self.member, self.serial, self.nonce)
    }

    fn parse(name: &str) -> Option<Self> {
        let mut words = name.rsplit('/').next()?.split('-');
        let [member, serial, nonce] = [(); 3].map(|()| u64::from_str_radix(words.next()?, 16).ok());
        Some(Self { member: member?, serial: serial?, nonce: nonce?, ..Self::default() })
    }
}

impl Ledger {
    /// Whether two clusters have written on the timeline, so that its backups are of either.
    pub fn is_split(&self, id: TimelineId) -> bool {
        let own = self.records().iter().filter(|it| it.timeline.id == id);
        let twins = own.filter_map(|it| it.twin);
        let members: BTreeSet<_> = twins.clone().map(|it| it.member).collect();
        twins.map(|it| it.needed).any(|needed| members.len() as u64 >= needed)
    }

    /// Leaves a start of the cluster on `own` in the repository that this ledger was read from, and
    /// records a twin that the repository shows.
    ///
    /// `latest` gives the member's newest start. It is called after the listing, or a start that
    /// the member has counted and left meanwhile would look like a twin's.
    pub fn put_start(
        &mut self,
        target: &dyn Target,
        own: &Timeline,
        latest: impl FnOnce() -> Option<MemberStart>,
    ) -> Result<(), Error> {
        let folder = format!("starts/{}/", own.id);
        let names = list_all(target, &folder, "")?;
        let Some(start) = latest() else { return Ok(()) };
        let recorded: Vec<_> = names.iter().filter_map(|it| MemberStart::parse(it)).collect();
        if let Some(twin) = start.twin(&recorded) {
            self.put(target, Record { twin: Some(twin), ..Record::of(own.clone()) })?;
        }
        let name = start.name(&folder);
        if !names.contains(&name) {
            target.put(&name, Bytes::new())?;
            let is_earlier =
                |it: &&MemberStart| it.member == start.member && it.serial < start.serial;
            for earlier in recorded.iter().filter(is_earlier) {
                // It shows nothing that the new one does not, and a bucket may forbid deletions.
                if target.delete(&earlier.name(&folder)).is_err() {
                    break;
                }
            }
        }
        Ok(())
    }
}
