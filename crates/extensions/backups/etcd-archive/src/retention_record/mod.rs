//! The cluster's replicated record of its archive: the terms that its members' flags agree on, the
//! restore points that the target has offered, and those of them that the target has lost.
//!
//! | Module | Topic |
//! |---|---|
//! | `terms` | how the members' flags seed and change the terms |
//! | `ranges` | the promised restore points that the target does not offer |
//! | `scan` | the restore points that a target offers, and the check of one object |
//!
//! Format: `docs/formats/archive-promise.md`.

mod ranges;
mod scan;
mod terms;

use prost::Message;
use quorate_etcd_kv::Reader;
use quorate_tikv_proto::LOGICAL_BITS;

pub use self::{
    ranges::{Mark, Part, Range},
    scan::{Scan, read_back},
    terms::{MemberTerms, Terms},
};
use crate::Error;

/// The name of the [setting](Reader::setting) that holds the record.
pub const RETENTION_RECORD_SETTING: &str = "archive";
/// The most histories in the record. The restore points of a forgotten one count as lost.
const PROMISED_HISTORIES_MAX: usize = 16;
/// The most damaged objects in the record. The newest finds stay.
const DAMAGED_OBJECTS_MAX: usize = 64;

/// The record. It is empty in a cluster that does not archive.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RetentionRecord {
    /// The terms in force. `None` until the flags have seeded them.
    #[prost(message, optional, tag = "1")]
    pub terms: Option<Terms>,
    /// The flags with which each member was last started, by ascending member.
    #[prost(message, repeated, tag = "2")]
    pub flags: Vec<MemberTerms>,
    /// The histories that hold the promised restore points. The cluster writes to the last one.
    #[prost(message, repeated, tag = "3")]
    pub histories: Vec<PromisedHistory>,
    /// The restore points of etcd's keys, by log index.
    #[prost(message, required, tag = "4")]
    pub keys: Part,
    /// The restore points of the regions, by timestamp.
    #[prost(message, required, tag = "5")]
    pub regions: Part,
    /// The objects that were found damaged, in the order of their finding.
    #[prost(message, repeated, tag = "6")]
    pub damaged: Vec<Damage>,
    /// The recipients of the last leader, which may differ from those of the terms.
    #[prost(string, tag = "7")]
    pub leader_recipients: String,
    /// An object that was read back lately. The next leader goes on after it.
    #[prost(string, tag = "8")]
    pub read_back: String,
}

/// A history of this cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PromisedHistory {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The log index and the time at which the cluster had gone on in another.
    #[prost(message, optional, tag = "2")]
    pub left: Option<Mark>,
    /// The cluster's last restore point of the keys at that time. Later ones may be another
    /// cluster's.
    #[prost(message, optional, tag = "3")]
    pub keys_end: Option<Mark>,
    /// The same for the regions.
    #[prost(message, optional, tag = "4")]
    pub regions_end: Option<Mark>,
}

/// A damaged object. A full copy is named by its manifest, whichever part is damaged.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Damage {
    /// Its name in the target.
    #[prost(string, tag = "1")]
    pub object: String,
    /// An operator has accepted it, so it is no finding.
    #[prost(bool, tag = "2")]
    pub is_accepted: bool,
}

impl RetentionRecord {
    /// The record in a state.
    pub fn read(reader: &Reader) -> Result<Self, Error> {
        Ok(Self::parse(&reader.setting(RETENTION_RECORD_SETTING)?.value))
    }

    /// The record in a setting's value. Any other value counts as empty, and so is seeded again.
    pub fn parse(value: &[u8]) -> Self {
        Self::decode(value).unwrap_or_default()
    }

    /// The history that the cluster last wrote to.
    pub fn history(&self) -> Option<&str> {
        self.histories.last().map(|it| it.name.as_str())
    }

    /// Notes the history that the leader writes to. The earlier ones stay promised.
    pub fn enter(&mut self, history: &str, now: Mark) {
        if self.history() == Some(history) {
            return;
        }
        self.histories.retain(|it| it.name != history);
        if let Some(last) = self.histories.last_mut() {
            last.left = Some(now);
            // The newest restore points there may not be promised yet.
            let position = now.time_ms.saturating_mul(1 << LOGICAL_BITS);
            last.keys_end = self.keys.newest().max(Some(now));
            last.regions_end = self.regions.newest().max(Some(Mark { position, ..now }));
        }
        self.histories.push(PromisedHistory { name: history.to_owned(), ..<_>::default() });
        keep_last(&mut self.histories, PROMISED_HISTORIES_MAX);
        (self.keys.copy_after, self.regions.copy_after) = (None, None);
    }

    /// Compares the retention record with the target. The scans were given the names of
    /// `self.damaged`, less those that were read back intact and with the new finds.
    pub fn compare(&mut self, keys: &Scan, regions: &Scan) {
        self.keys.compare(keys);
        self.regions.compare(regions);
        let found: Vec<_> = keys.damaged.iter().chain(&regions.damaged).collect();
        self.damaged.retain(|it| found.contains(&&it.object));
        for object in found {
            if self.damaged.iter().all(|it| it.object != *object) {
                self.damaged.push(Damage { object: object.clone(), is_accepted: false });
            }
        }
        keep_last(&mut self.damaged, DAMAGED_OBJECTS_MAX);
        let oldest_regions = self.regions.oldest();
        let has_expired = |left: Mark| {
            keys.cut.is_some_and(|cut| cut.position >= left.position)
                && oldest_regions.is_none_or(|oldest| oldest.time_ms >= left.time_ms)
        };
        self.histories.retain(|it| !it.left.is_some_and(has_expired));
    }

    /// The damaged objects that no operator has accepted.
    pub fn unaccepted_damage(&self) -> impl Iterator<Item = &str> {
        self.damaged.iter().filter(|it| !it.is_accepted).map(|it| it.object.as_str())
    }

    /// Gives up the lost restore points and the damaged objects that are known now.
    pub fn accept_losses(&mut self) {
        self.keys.accept_losses();
        self.regions.accept_losses();
        for damage in &mut self.damaged {
            damage.is_accepted = true;
        }
    }

    /// Whether it differs from `before` by more than the record's own writes would cause: each
    /// moves the log index, so an idle cluster would never stop writing.
    pub fn is_news_after(&self, before: &Self) -> bool {
        let mut news = self.clone();
        if let Some((new, old)) = news.keys.promised.last_mut().zip(before.keys.promised.last())
            && new.to.revision == old.to.revision
            && new.to.position >= old.to.position
        {
            (new.to, news.keys.known_until) = (old.to, before.keys.known_until);
        }
        news != *before
    }
}

fn keep_last<T>(items: &mut Vec<T>, count: usize) {
    items.drain(..items.len().saturating_sub(count));
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::SETTING_BYTES_MAX;

    use super::{ranges::PROMISED_RANGES_MAX, terms::TARGET_CHARS_MAX, *};

    fn range(from: u64, to: u64, revision: i64) -> Range {
        let mark = |position| Mark { position, time_ms: u64::MAX >> 20, revision };
        Range { from: mark(from), to: mark(to) }
    }

    #[test]
    fn retention_record_is_bounded_and_fits_its_setting() {
        let mut retention_record = RetentionRecord::default();
        let far = u64::MAX >> 4;
        let terms = Terms::new(&"t".repeat(2 * TARGET_CHARS_MAX), u64::MAX, "r".repeat(16));
        for number in 0..100 {
            retention_record.enter(&format!("{number:036}"), range(far, far, 1).to);
            retention_record.publish(number % 16, &terms);
        }
        let ranges = |from| (0..100).map(move |it| range(from + 4 * it, from + 4 * it, i64::MAX));
        for from in [far, far + 2] {
            let damaged = (0..100).map(|it| format!("{it:0120}")).collect();
            let scan = Scan { offered: ranges(from).collect(), damaged, ..Scan::default() };
            retention_record.compare(&scan, &scan);
        }
        let sizes = [
            retention_record.histories.len(),
            retention_record.damaged.len(),
            retention_record.keys.promised.len(),
        ];
        assert_eq!(sizes, [PROMISED_HISTORIES_MAX, DAMAGED_OBJECTS_MAX, PROMISED_RANGES_MAX]);
        assert!(
            !retention_record.keys.lost.is_empty()
                && retention_record.encoded_len() < SETTING_BYTES_MAX
        );
        assert_eq!(RetentionRecord::parse(&retention_record.encode_to_vec()), retention_record);
    }

    #[test]
    fn former_history_counts_until_it_was_left() {
        let mut retention_record = RetentionRecord::default();
        retention_record.enter("former", Mark::default());
        retention_record.keys.extend(range(5, 9, 3));
        retention_record.enter("present", range(12, 12, 3).to);
        assert_eq!(
            range(5, 20, 3).until(retention_record.histories[0].keys_end),
            Some(range(5, 12, 3))
        );
    }

    #[test]
    fn idle_cluster_does_not_rewrite_its_retention_record() {
        let mut before = RetentionRecord::default();
        before.keys.extend(range(5, 9, 3));
        for (revision, is_news) in [(3, false), (4, true)] {
            let mut after = before.clone();
            after.keys.extend(range(5, 12, revision));
            assert_eq!(after.is_news_after(&before), is_news);
        }
    }
}
