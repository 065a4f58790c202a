//! The encodings of recent events, shared by all watchers, streams and connections.
//!
//! The first watcher that sends an event reads its previous pair and encodes it. The apply thread
//! neither builds nor frees an encoding, and a member without watchers has no table. No lock is
//! held during a read, so threads that reach an event at the same moment may each build it.

use std::sync::{Arc, Mutex, OnceLock};

use prost::Message;
use quorate_etcd_proto::mvccpb::{Event, KeyValue, event::EventType};

use super::{EventPart, History};
use crate::{ReadError, RevisionEvents};

/// The most bytes of an event's pairs that are encoded ahead. Larger ones are shared as they are,
/// since their copy would cost more than their encoding.
pub(super) const ENCODED_BYTES_MAX: usize = 2 << 10;
/// Spreads the events of one revision over the table. It is odd, so they do not collide.
const EVENT_STRIDE: usize = 0x9e37_79b1;

/// Whether an event with these pairs is shared in its encoded form.
pub fn is_shared_encoded(pair: &KeyValue, previous: Option<&KeyValue>) -> bool {
    let bytes = |pair: &KeyValue| pair.key.len() + pair.value.len();
    bytes(pair) + previous.map_or(0, bytes) <= ENCODED_BYTES_MAX
}

/// One event of history, with or without its previous pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EventId {
    revision: i64,
    sub: usize,
    pub(super) has_previous: bool,
}

impl EventId {
    /// The form in which a watcher gets the event at `at`. A previous pair that is compacted by now
    /// is missing, even if other watchers got it (etcd-semantics#watch-prev-kv).
    pub(super) fn new<H: History + ?Sized>(
        history: &H,
        revision: &RevisionEvents,
        at: usize,
        prev_kv: bool,
    ) -> Self {
        let has_previous = prev_kv
            && revision.revision > history.compact_revision()
            && revision.events.get(at).and_then(replacing).is_some();
        Self { revision: revision.revision, sub: revision.sub(at), has_previous }
    }
}

/// The pair of an event, unless it created its key.
pub(super) fn replacing(event: &Event) -> Option<&KeyValue> {
    let is_put = event.r#type != i32::from(EventType::Delete);
    event.kv.as_ref().filter(|kv| !(is_put && kv.create_revision == kv.mod_revision))
}

/// An event that is ready to be sent.
#[derive(Clone, Debug)]
pub(super) struct Built {
    pub(super) part: EventPart,
    /// The bytes that it adds to a response.
    pub(super) bytes: usize,
    /// The part of those in its previous pair.
    pub(super) previous_bytes: usize,
}

type Slot = Mutex<Option<(EventId, Built)>>;

/// A direct-mapped table, in which an event replaces the one in its slot.
#[derive(Debug, Default)]
pub(super) struct EncodedEvents {
    slot_count: usize,
    slots: OnceLock<Box<[Slot]>>,
}

impl EncodedEvents {
    pub(super) fn new(slot_count: usize) -> Self {
        Self { slot_count, slots: OnceLock::new() }
    }

    /// The event, if it is encoded already.
    pub(super) fn get(&self, id: EventId) -> Option<Built> {
        let slot = self.slot(id)?.lock().ok()?;
        slot.as_ref().filter(|(held, _)| *held == id).map(|(_, built)| built.clone())
    }

    /// Builds `event`, which has this `id` and is at `at` in `revision`, unless another stream has.
    pub(super) fn get_or_build<H: History + ?Sized>(
        &self,
        history: &H,
        id: EventId,
        revision: &RevisionEvents,
        at: usize,
        event: &Event,
    ) -> Result<Built, ReadError> {
        if let Some(built) = self.get(id) {
            return Ok(built);
        }
        let prev_kv = match event.kv.as_ref().filter(|_| id.has_previous) {
            Some(pair) => match revision.replaced(at) {
                None => history.previous(pair, revision.predecessor(at))?,
                known @ Some(_) => known,
            },
            None => None,
        };
        let previous_bytes = prev_kv.as_ref().map_or(0, Message::encoded_len);
        let pair = event.kv.as_ref();
        if !pair.is_none_or(|pair| is_shared_encoded(pair, prev_kv.as_ref())) {
            let event = Event { r#type: event.r#type, kv: pair.cloned(), prev_kv };
            let part = EventPart::Large(Arc::new(event));
            return Ok(Built { bytes: part.bytes(), part, previous_bytes });
        }
        let pairs = [
            pair.map(|it| (it, it.encoded_len())),
            prev_kv.as_ref().map(|it| (it, previous_bytes)),
        ];
        let part = EventPart::encode_one(event.r#type, pairs);
        let built = Built { bytes: part.bytes(), part, previous_bytes };
        if let Some(Ok(mut slot)) = self.slot(id).map(Mutex::lock) {
            *slot = Some((id, built.clone()));
        }
        Ok(built)
    }

    /// Drops the events below `revision`. Returns the memory of the table and of the other events.
    pub(super) fn drop_before(&self, revision: i64) -> usize {
        let Some(slots) = self.slots.get() else { return 0 };
        let kept = slots.iter().filter_map(|slot| {
            let mut slot = slot.lock().ok()?;
            slot.take_if(|(id, _)| id.revision < revision);
            slot.as_ref().map(|(_, built)| built.bytes)
        });
        size_of_val(&**slots) + kept.sum::<usize>()
    }

    /// Consecutive revisions take consecutive slots. The two forms of an event are half a table
    /// apart.
    fn slot(&self, id: EventId) -> Option<&Slot> {
        let slots = self.slots.get_or_init(|| (0..self.slot_count).map(|_| None.into()).collect());
        let place = (usize::try_from(id.revision).ok()?)
            .wrapping_add(id.sub.wrapping_mul(EVENT_STRIDE))
            .wrapping_add(usize::from(id.has_previous) * (slots.len() / 2));
        slots.get(place.checked_rem(slots.len())?)
    }
}
