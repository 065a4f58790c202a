//! Divides a member's response into revisions without decoding its events: two bytes of a liar
//! would become two hundred in memory.

use bytes::Bytes;
use prost::{
    Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use quorate_etcd_proto::etcdserverpb::ResponseHeader;
use quorate_keys::signing::sha256;

use super::merge::{Encoded, Item};

/// The revisions that are taken from one response. An honest member sends at most 1,000.
const RESPONSE_REVISIONS_MAX: usize = 1_024;
/// The length at which the reason of a cancellation is cut.
const REASON_BYTES_MAX: usize = 1_024;
/// The field `events` of `WatchResponse`.
const EVENTS: u32 = 11;

/// `WatchResponse` without its events.
#[derive(Message)]
struct Head {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(int64, tag = "5")]
    compact_revision: i64,
    #[prost(bytes = "bytes", tag = "6")]
    cancel_reason: Bytes,
}

/// `WatchResponse` with one event, of which only the revision is decoded.
#[derive(Message)]
struct OneEvent {
    #[prost(message, optional, tag = "11")]
    event: Option<EventRevision>,
}

#[derive(Message)]
struct EventRevision {
    #[prost(message, optional, tag = "2")]
    kv: Option<PairRevision>,
}

#[derive(Message)]
struct PairRevision {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
}

/// The items of one response.
#[derive(Debug, Default)]
pub(crate) struct Split {
    pub(crate) items: Vec<Item>,
    pub(crate) encoded: Encoded,
    /// Later revisions are left out, so the stream must end here.
    pub(crate) is_cut: bool,
}

impl Split {
    /// `None` if the response is malformed.
    pub(crate) fn of(response: &Bytes) -> Option<Self> {
        let head = Head::decode(response.clone()).ok()?;
        let only = |item| Some(Self { items: vec![item], ..Self::default() });
        if head.compact_revision > 0 {
            return only(Item::Compacted(head.compact_revision));
        } else if head.canceled {
            let reason = head.cancel_reason.get(..REASON_BYTES_MAX).unwrap_or(&head.cancel_reason);
            return only(Item::Canceled(String::from_utf8_lossy(reason).into_owned()));
        }
        let mut split = Self::default();
        let mut rest = &**response;
        let mut runs: Vec<(i64, usize, usize)> = Vec::new();
        while !rest.is_empty() {
            let start = response.len() - rest.len();
            let (tag, wire_type) = decode_key(&mut rest).ok()?;
            skip_field(wire_type, tag, &mut rest, DecodeContext::default()).ok()?;
            let end = response.len() - rest.len();
            if tag != EVENTS {
                continue;
            }
            let revision =
                OneEvent::decode(response.get(start..end)?).ok()?.event?.kv?.mod_revision;
            if let Some((_, _, last_end)) = runs.last_mut().filter(|it| it.0 == revision) {
                *last_end = end;
            } else if revision < 1 {
                return None;
            } else if runs.len() == RESPONSE_REVISIONS_MAX {
                split.is_cut = true;
                break;
            } else {
                runs.push((revision, start, end));
            }
        }
        if runs.is_empty() && !head.created {
            return only(Item::Progress(head.header.map_or(0, |header| header.revision)));
        }
        for (revision, start, end) in runs {
            let events = response.slice(start..end);
            let digest = sha256(&[&events]);
            split.items.push(Item::Events(revision, digest));
            split.encoded.insert(digest, events);
        }
        Some(split)
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::{
        etcdserverpb::WatchResponse,
        mvccpb::{Event, KeyValue},
    };

    use super::*;

    fn encoded(revisions: impl IntoIterator<Item = i64>) -> Bytes {
        let pair = |mod_revision| Some(KeyValue { mod_revision, ..Default::default() });
        let events = revisions.into_iter().map(|it| Event { kv: pair(it), ..Default::default() });
        WatchResponse { events: events.collect(), ..Default::default() }.encode_to_vec().into()
    }

    #[test]
    fn unconfirmed_events_stay_encoded_and_their_revisions_are_bounded() {
        let one = Split::of(&encoded([5, 6, 6]));
        let other = Split::of(&encoded([6, 6, 7]));
        let one = one.unwrap();
        let other = other.unwrap();
        assert_eq!(one.items[1], other.items[0]);
        assert!(one.encoded.values().any(|it| *it == encoded([6, 6])) && !one.is_cut);
        assert_eq!(Split::of(&encoded(vec![5; 10_000])).unwrap().items.len(), 1);
        let many = Split::of(&encoded(1..10_000)).unwrap();
        assert_eq!((many.items.len(), many.is_cut), (RESPONSE_REVISIONS_MAX, true));
        assert!(Split::of(&encoded([i64::MIN])).is_none());

        let cancel_reason = "x".repeat(2 * REASON_BYTES_MAX);
        let long = WatchResponse { canceled: true, cancel_reason, ..Default::default() };
        let items = Split::of(&long.encode_to_vec().into()).unwrap().items;
        assert_eq!(items, [Item::Canceled("x".repeat(REASON_BYTES_MAX))]);
    }
}
