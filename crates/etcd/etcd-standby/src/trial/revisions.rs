//! Gathers the events of a watch of all keys into revisions, and turns each into a command.

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::{Command, ReadError, Reader, check};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion},
    mvccpb::{KeyValue, event::EventType},
};

/// The largest revision that is taken from a watch. A larger one comes with a base.
const REVISION_BYTES_MAX: usize = 16 << 20;

/// All changes of one revision, in etcd's order.
#[derive(Debug)]
pub(super) struct Revision {
    pub(super) number: i64,
    /// Each pair, and whether it is a deletion.
    changes: Vec<(KeyValue, bool)>,
    bytes: usize,
}

impl Revision {
    /// The leases to which it attaches keys.
    pub(super) fn leases(&self) -> impl Iterator<Item = i64> {
        self.changes.iter().map(|(pair, _)| pair.lease).filter(|id| *id != 0)
    }

    /// Whether a state at this revision shows its changes.
    pub(super) fn is_in(&self, reader: &Reader) -> Result<bool, ReadError> {
        for (pair, is_deletion) in &self.changes {
            let request = pb::RangeRequest { key: pair.key.clone(), ..<_>::default() };
            if reader.range(&request)?.kvs.first() != (!is_deletion).then_some(pair) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The transaction that makes the same changes. There is none if a key changes twice.
    pub(super) fn into_command(self) -> Option<Command> {
        let operation = |(KeyValue { key, value, lease, .. }, is_deletion)| pb::RequestOp {
            request: Some(if is_deletion {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..<_>::default() })
            } else {
                Request::RequestPut(pb::PutRequest { key, value, lease, ..<_>::default() })
            }),
        };
        let success = self.changes.into_iter().map(operation).collect();
        let txn = pb::TxnRequest { success, ..<_>::default() };
        check::txn(&txn, usize::MAX).ok().map(|()| Command::Txn(txn))
    }
}

/// The state of one watch.
#[derive(Debug)]
pub(super) struct Revisions {
    first: i64,
    /// The newest revision that has begun.
    last: Option<i64>,
    /// The revision that the next fragment may continue.
    open: Option<Revision>,
}

impl From<i64> for Revisions {
    /// A watch from this revision on. A compaction may have removed that one's own events.
    fn from(first: i64) -> Self {
        Self { first, last: None, open: None }
    }
}

impl Revisions {
    pub(super) fn request(&self) -> pb::WatchRequest {
        let everything = Bytes::from_static(&[0]);
        let create = pb::WatchCreateRequest {
            key: everything.clone(),
            range_end: everything,
            start_revision: self.first,
            fragment: true,
            ..<_>::default()
        };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }

    /// The revisions that `response` completes. `None` if only a base can continue: after a
    /// compaction, a gap, or a revision that is too large.
    pub(super) fn take(&mut self, response: pb::WatchResponse) -> Option<Vec<Revision>> {
        (response.compact_revision == 0).then_some(())?;
        let (mut whole, ends_revision) =
            (Vec::new(), !response.fragment && !response.events.is_empty());
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let pair = event.kv?;
            let number = pair.mod_revision;
            whole.extend(self.open.take_if(|open| open.number != number));
            if self.open.is_none() {
                let is_first = self.last.is_none() && number == self.first;
                (is_first || number == self.last.unwrap_or(self.first) + 1).then_some(())?;
                self.last = Some(number);
            }
            let open = self.open.get_or_insert(Revision { number, changes: Vec::new(), bytes: 0 });
            open.bytes += pair.encoded_len();
            // The first revision is only compared, and a base would end at it again.
            if open.bytes <= REVISION_BYTES_MAX {
                open.changes.push((pair, is_deletion));
            } else if number != self.first {
                return None;
            }
        }
        whole.extend(self.open.take_if(|_| ends_revision));
        Some(whole)
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::mvccpb::Event;

    use super::*;

    fn response(fragment: bool, changes: &[(i64, &'static str)]) -> pb::WatchResponse {
        let event = |&(mod_revision, key): &(i64, &'static str)| Event {
            kv: Some(KeyValue { key: key.into(), mod_revision, ..<_>::default() }),
            ..Event::default()
        };
        pb::WatchResponse {
            fragment,
            events: changes.iter().map(event).collect(),
            ..<_>::default()
        }
    }

    fn sizes(taken: Option<Vec<Revision>>) -> Vec<(i64, usize)> {
        taken.unwrap().iter().map(|it| (it.number, it.changes.len())).collect()
    }

    #[test]
    fn revision_is_whole_only_after_its_last_fragment() {
        let mut watch = Revisions::from(5);
        assert_eq!(sizes(watch.take(response(true, &[(5, "a"), (6, "a")]))), [(5, 1)]);
        assert_eq!(sizes(watch.take(response(false, &[]))), []);
        assert_eq!(sizes(watch.take(response(false, &[(6, "b"), (7, "a")]))), [(6, 2), (7, 1)]);
    }

    #[test]
    fn gap_repetition_and_compaction_need_a_base() {
        let continues = |numbers: &[i64]| {
            let mut watch = Revisions::from(5);
            numbers.iter().all(|number| watch.take(response(false, &[(*number, "a")])).is_some())
        };
        assert!(continues(&[5, 6, 7]) && continues(&[6, 7]));
        assert!(!continues(&[7]) && !continues(&[4]) && !continues(&[6, 8]) && !continues(&[6, 6]));
        let compacted = pb::WatchResponse { compact_revision: 6, ..<_>::default() };
        assert!(Revisions::from(5).take(compacted).is_none());
    }

    #[test]
    fn oversized_revision_comes_with_a_base() {
        let mut large = response(false, &[(6, "a")]);
        large.events[0].kv.as_mut().unwrap().value = vec![0; REVISION_BYTES_MAX].into();
        assert!(Revisions::from(5).take(large.clone()).is_none());
        assert_eq!(sizes(Revisions::from(6).take(large)), [(6, 0)]);
    }

    #[test]
    fn revision_that_changes_a_key_twice_has_no_command() {
        let command = |second| {
            let taken = Revisions::from(5).take(response(false, &[(6, "a"), (6, second)]));
            taken.unwrap().remove(0).into_command()
        };
        assert!(command("b").is_some() && command("a").is_none());
    }
}
