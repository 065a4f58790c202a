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
    /// The standby's revision when the watch began.
    first: i64,
    /// The newest revision that has arrived, or that is not asked for.
    last: Option<i64>,
}

impl From<i64> for Revisions {
    /// A watch from this revision on. A compaction may have removed that one's own events.
    fn from(first: i64) -> Self {
        Self { first, last: None }
    }
}

impl Revisions {
    /// A watch of the revisions after this one.
    pub(super) fn after(first: i64) -> Self {
        Self { first, last: Some(first) }
    }

    /// It asks for no fragments. etcd measures a fragment anew for each event that it adds
    /// (`sendFragments`), so a deletion of many keys would occupy one of its cores for minutes.
    pub(super) fn request(&self) -> pb::WatchRequest {
        let everything = Bytes::from_static(&[0]);
        let create = pb::WatchCreateRequest {
            key: everything.clone(),
            range_end: everything,
            start_revision: self.last.map_or(self.first, |last| last + 1),
            ..<_>::default()
        };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }

    /// The revisions of `response`. `None` if only a base can continue: after a compaction, a gap,
    /// or a revision that is too large.
    pub(super) fn take(&mut self, response: pb::WatchResponse) -> Option<Vec<Revision>> {
        (response.compact_revision == 0 && !response.fragment).then_some(())?;
        let mut whole = Vec::<Revision>::new();
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let pair = event.kv?;
            let number = pair.mod_revision;
            if whole.last().is_none_or(|open| open.number != number) {
                let is_first = self.last.is_none() && number == self.first;
                (is_first || number == self.last.unwrap_or(self.first) + 1).then_some(())?;
                self.last = Some(number);
                whole.push(Revision { number, changes: Vec::new(), bytes: 0 });
            }
            let open = whole.last_mut()?;
            open.bytes += pair.encoded_len();
            // The first revision is only compared, for which a part of it is enough.
            if open.bytes <= REVISION_BYTES_MAX {
                open.changes.push((pair, is_deletion));
            } else if number != self.first {
                return None;
            }
        }
        Some(whole)
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::mvccpb::Event;

    use super::*;

    fn response(changes: &[(i64, &'static str)]) -> pb::WatchResponse {
        let event = |&(mod_revision, key): &(i64, &'static str)| Event {
            kv: Some(KeyValue { key: key.into(), mod_revision, ..<_>::default() }),
            ..Event::default()
        };
        pb::WatchResponse { events: changes.iter().map(event).collect(), ..<_>::default() }
    }

    fn created(watch: &Revisions) -> pb::WatchCreateRequest {
        let Some(RequestUnion::CreateRequest(create)) = watch.request().request_union else {
            panic!("it creates no watch");
        };
        create
    }

    fn sizes(taken: Option<Vec<Revision>>) -> Vec<(i64, usize)> {
        taken.unwrap().iter().map(|it| (it.number, it.changes.len())).collect()
    }

    #[test]
    fn revisions_come_whole_since_fragments_overload_etcd() {
        let mut watch = Revisions::from(5);
        assert!(!created(&watch).fragment);
        assert_eq!(sizes(watch.take(response(&[(5, "a"), (6, "a"), (6, "b")]))), [(5, 1), (6, 2)]);
        assert_eq!(sizes(watch.take(response(&[]))), []);
        assert!(
            watch.take(pb::WatchResponse { fragment: true, ..response(&[(7, "a")]) }).is_none()
        );
    }

    #[test]
    fn watch_after_a_base_does_not_repeat_its_last_revision() {
        let starts =
            [Revisions::from(5), Revisions::after(5)].map(|it| created(&it).start_revision);
        assert_eq!(starts, [5, 6]);
        let continues = |number| Revisions::after(5).take(response(&[(number, "a")])).is_some();
        assert_eq!([5, 6, 7].map(continues), [false, true, false]);
    }

    #[test]
    fn gap_repetition_and_compaction_need_a_base() {
        let continues = |numbers: &[i64]| {
            let mut watch = Revisions::from(5);
            numbers.iter().all(|number| watch.take(response(&[(*number, "a")])).is_some())
        };
        assert!(continues(&[5, 6, 7]) && continues(&[6, 7]));
        assert!(!continues(&[7]) && !continues(&[4]) && !continues(&[6, 8]) && !continues(&[6, 6]));
        let compacted = pb::WatchResponse { compact_revision: 6, ..<_>::default() };
        assert!(Revisions::from(5).take(compacted).is_none());
    }

    #[test]
    fn oversized_revision_comes_with_a_base() {
        let mut large = response(&[(6, "a")]);
        large.events[0].kv.as_mut().unwrap().value = vec![0; REVISION_BYTES_MAX].into();
        assert!(Revisions::from(5).take(large.clone()).is_none());
        assert_eq!(sizes(Revisions::from(6).take(large)), [(6, 0)]);
    }

    #[test]
    fn revision_that_changes_a_key_twice_has_no_command() {
        let command = |second| {
            let taken = Revisions::from(5).take(response(&[(6, "a"), (6, second)]));
            taken.unwrap().remove(0).into_command()
        };
        assert!(command("b").is_some() && command("a").is_none());
    }
}
