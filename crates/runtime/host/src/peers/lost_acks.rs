//! Members that came back without entries that they had acknowledged.
//!
//! An older copy of the data directory was restored, or a disk lost synced data. The member counts
//! as an [old copy](crate::OldCopy), or receives the entries again if it does not believe the
//! leader. Entries whose quorum depended on it may be gone, so the loss is reported for as long as
//! this process runs.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_raft::{EntryId, Index, NodeId};

/// The latest loss of each member.
#[derive(Debug, Default)]
pub(crate) struct LostAcks(Mutex<BTreeMap<NodeId, (Index, EntryId)>>);

impl LostAcks {
    /// Records that `member` had acknowledged the log up to `acknowledged` and that its log ends at
    /// `last`. Logs the loss if it is new.
    pub(crate) fn note(&self, member: NodeId, acknowledged: Index, last: EntryId) {
        let before = self.0.lock().insert(member, (acknowledged, last));
        if before != Some((acknowledged, last)) {
            tracing::error!("{}", text(member, acknowledged, last));
        }
    }

    /// Describes, for operators, the losses of the members that `counts`.
    pub(crate) fn texts(&self, counts: impl Fn(NodeId) -> bool) -> Vec<String> {
        let all = self.0.lock();
        all.iter()
            .filter(|(member, _)| counts(**member))
            .map(|(member, (acknowledged, last))| text(*member, *acknowledged, *last))
            .collect()
    }
}

fn text(member: NodeId, acknowledged: Index, last: EntryId) -> String {
    let member = member.0;
    let last = last.index;
    format!(
        "member {member:x} had acknowledged the log up to {acknowledged}, and came back with one that ends at {last}: an older copy of its data directory was put back, or its disk loses data. Acknowledged writes may be lost"
    )
}

#[cfg(test)]
mod tests {
    use quorate_raft::Term;

    use super::*;

    #[test]
    fn latest_loss_of_each_member_is_reported() {
        let losses = LostAcks::default();
        let last = |index| EntryId { term: Term(2), index: Index(index) };
        for (member, acknowledged, end) in [(0xab, 12, 7), (0xcd, 9, 0), (0xab, 14, 7)] {
            losses.note(NodeId(member), Index(acknowledged), last(end));
        }
        assert_eq!(losses.texts(|member| member == NodeId(0xcd)).len(), 1);
        let texts = losses.texts(|_| true);
        assert_eq!(texts.len(), 2);
        let expected =
            "member ab had acknowledged the log up to 14, and came back with one that ends at 7";
        assert!(texts[0].starts_with(expected), "{texts:?}");
    }
}
