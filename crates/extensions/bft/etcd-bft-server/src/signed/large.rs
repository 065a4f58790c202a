//! The memory of large replies to signed requests.
//!
//! Anybody who knows a request's id can ask for its reply, and a liar knows every id. So all calls
//! for one id share one reply. As for unsigned reads, one large reply is built at a time, once the
//! unsent ones leave room for it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_etcd_api::{Limits, backend::ServerError};
use quorate_etcd_signed::wire::{Confirmation, RequestId};
use quorate_rpc::{
    admission::{Claimant, Division, FairSemaphore, Permit},
    grpc::Segments,
};
use tokio::{
    sync::{OnceCell, mpsc},
    time::{Instant, sleep},
};
use tokio_stream::wrappers::ReceiverStream;

/// The most bytes of responses in a reply that is built without waiting for memory.
pub(super) const SMALL_REPLY_BYTES_MAX: usize = 256 << 10;
/// A call copies this much of its reply at a time: a client that stops reading pins only copies.
const PIECE_BYTES: usize = 32 << 10;
/// How often a slow call checks whether another reply waits for its memory.
const CONTENTION_POLL: Duration = Duration::from_millis(100);

/// An encoded confirmation with its prefix, and its share of the memory.
#[derive(Debug)]
pub(super) struct Built {
    message: Bytes,
    _room: Permit,
}

/// A reply that lasts as long as a call waits for it or sends it.
type SharedReply = Arc<OnceCell<Built>>;

#[derive(Debug)]
pub(super) struct LargeReplies {
    by_id: Mutex<BTreeMap<RequestId, Weak<OnceCell<Built>>>>,
    builders: FairSemaphore,
    bytes: FairSemaphore,
    /// How long a client may take to read a reply while another waits for memory.
    patience: Duration,
    /// How long it may take otherwise.
    stall_max: Duration,
}

impl LargeReplies {
    pub(super) fn new(limits: &Limits, patience: Duration) -> Self {
        // A Byzantine-safe cluster has no quotas and no rates.
        let division = &Division::default();
        Self {
            by_id: Mutex::default(),
            builders: FairSemaphore::new(1, limits.answers_waiting_max, division),
            // Only the one builder waits here.
            bytes: FairSemaphore::new(limits.answer_bytes_max, u64::MAX, division),
            patience,
            stall_max: limits.stall_max,
        }
    }

    /// The reply to the request `id`. `build` runs only if no other call has it.
    pub(super) async fn reply(
        &self,
        id: RequestId,
        client: Claimant,
        build: impl Future<Output = Result<Confirmation, ServerError>>,
    ) -> Result<SharedReply, ServerError> {
        let reply = self.shared(id);
        let admitted = async {
            let _builder = self.builders.acquire(client, 1)?.await;
            let mut room = self.bytes.acquire(client, SMALL_REPLY_BYTES_MAX as u64)?.await;
            let mut framed = Segments::default();
            framed.push_message(&build.await?);
            // One message is one piece.
            let message = framed.pop().unwrap_or_default();
            room.set_weight(message.len() as u64);
            Ok::<_, ServerError>(Built { message, _room: room })
        };
        reply.get_or_try_init(|| admitted).await?;
        Ok(reply)
    }

    fn shared(&self, id: RequestId) -> SharedReply {
        let mut by_id = self.by_id.lock();
        by_id.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let reply = SharedReply::default();
            by_id.retain(|_, other| other.strong_count() > 0);
            by_id.insert(id, Arc::downgrade(&reply));
            reply
        })
    }

    /// The pieces of a reply. A task holds it, since a stream that is not read is not polled.
    pub(super) fn send(&self, reply: SharedReply) -> ReceiverStream<Result<Bytes, ServerError>> {
        let (sender, pieces) = mpsc::channel(1);
        let bytes = self.bytes.clone();
        let patience = self.patience;
        let deadline = Instant::now() + self.stall_max;
        tokio::spawn(async move {
            let sent = async {
                for piece in reply.get().map_or(&[][..], |it| &it.message).chunks(PIECE_BYTES) {
                    let Ok(slot) = sender.reserve().await else { break };
                    slot.send(Ok(Bytes::copy_from_slice(piece)));
                }
            };
            let overdue = async {
                sleep(patience).await;
                while bytes.load().waiting == 0 && Instant::now() < deadline {
                    sleep(CONTENTION_POLL).await;
                }
            };
            tokio::select! {
                () = sent => return,
                () = overdue => {}
            }
            drop(reply);
            let why = "the client read a large reply too slowly: ask for fewer keys";
            drop(sender.send(Err(ServerError::Refused(why.into()))).await);
        });
        ReceiverStream::new(pieces)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use prost::Message;
    use tokio_stream::StreamExt;

    use super::*;

    #[tokio::test]
    async fn large_signed_replies_are_shared_wait_for_room_and_are_taken_from_slow_clients() {
        let answer_bytes_max = 1 << 20;
        let stall_max = Duration::from_hours(1);
        let limits = Limits { answer_bytes_max, stall_max, ..Limits::default() };
        let large = LargeReplies::new(&limits, Duration::ZERO);
        let whole = Confirmation { body: vec![7; 1 << 20].into(), ..Default::default() };
        let build = || ready(Ok(whole.clone()));
        let [one, other] = [1, 2].map(|connection| Claimant { connection, ..Claimant::default() });
        let first = large.reply([1; 32], one, build()).await.unwrap();
        let again = large.reply([1; 32], other, pending()).await.unwrap();
        let read: Vec<_> = large.send(again).map(Result::unwrap).collect().await;
        assert_eq!(Confirmation::decode(&read.concat()[5..]).unwrap(), whole);

        let mut second = Box::pin(large.reply([2; 32], other, build()));
        tokio::select! {
            biased;
            _ = &mut second => panic!("it was built without room"),
            () = ready(()) => {}
        }
        let unread = large.send(first);
        drop(second.await.unwrap());
        assert!(unread.collect::<Vec<_>>().await.pop().unwrap().is_err());
        assert_eq!(large.bytes.load().used, 0);
    }
}
