//! Members that had acknowledged more than they came back with: an older copy of a data directory was put back, or a disk lost what
//! it had made durable. They get the entries again, but what only a quorum with them held may be gone, so an operator has to hear of
//! it for as long as this process lives.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_raft::{EntryId, Index, NodeId};

/// The last of each member: as many as there are members.
#[derive(Debug, Default)]
pub(crate) struct LostAcks(Mutex<BTreeMap<NodeId, (Index, EntryId)>>);

impl LostAcks {
    /// Notes that `member` had acknowledged the log up to an index, and that its log ends at `last`; and logs it, if that is new.
    pub(crate) fn note(&self, member: NodeId, acknowledged: Index, last: EntryId) {
        let before = self.0.lock().insert(member, (acknowledged, last));
        if before != Some((acknowledged, last)) {
            tracing::error!("{}", text(member, acknowledged, last));
        }
    }

    /// All of them, for people.
    pub(crate) fn texts(&self) -> Vec<String> {
        let all = self.0.lock();
        all.iter()
            .map(|(member, (acknowledged, last))| text(*member, *acknowledged, *last))
            .collect()
    }
}

fn text(member: NodeId, acknowledged: Index, last: EntryId) -> String {
    let (member, last) = (member.0, last.index);
    format!(
        "member {member:x} had acknowledged the log up to {acknowledged}, and came back with one that ends at {last}: an older copy of its data directory was put back, or its disk loses data. It gets the entries again; acknowledged writes may be lost"
    )
}

#[cfg(test)]
mod tests {
    use quorate_raft::Term;

    use super::*;

    #[test]
    fn a_loss_is_told_for_each_member_and_the_last_one_counts() {
        let losses = LostAcks::default();
        let last = |index| EntryId { term: Term(2), index: Index(index) };
        for (member, acknowledged, end) in [(0xab, 12, 7), (0xcd, 9, 0), (0xab, 14, 7)] {
            losses.note(NodeId(member), Index(acknowledged), last(end));
        }
        let texts = losses.texts();
        assert_eq!(texts.len(), 2);
        let expected =
            "member ab had acknowledged the log up to 14, and came back with one that ends at 7";
        assert!(texts[0].starts_with(expected), "{texts:?}");
    }
}
