//! Reads one member's stream of one watch.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use prost::Message;
use quorate_dial::grpc::CallError;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time::{sleep, timeout},
};

use super::split::Split;
use crate::{
    client::{Client, Session},
    quorum::Link,
    signers::Chain,
    wire::{Action, Confirmation, Envelope, WATCH_PATH, WatchStart},
};

/// The responses of one member for one watch that wait for confirmation or for the client.
const BUFFERED_RESPONSES: u32 = 4;
/// A larger response keeps its room in the link until the watch has taken it.
const SMALL_RESPONSE_BYTES_MAX: usize = 16 << 10;
/// A stream that waits this long for its watch is closed, since unread data would block the other
/// streams of its connection. It is opened again when its buffer is empty.
const FULL_BUFFER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a stream that has ended is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// A message to the task that owns the watch.
#[derive(Debug)]
pub(super) enum Report {
    /// A verified response of this member, with its place in the stream's buffer.
    Response(u64, Handover, OwnedSemaphorePermit),
    /// A response lacks the signature of the member that it names.
    Forged,
    Failed(String),
    /// The stream has ended, and all its items are dropped.
    Ended,
}

#[derive(Debug)]
pub(super) enum Handover {
    Small(Arc<Split>),
    /// The reader frees it if the client is slow. Dropping the sender lets the reader go on.
    Large(Weak<Split>, oneshot::Sender<()>),
}

/// Reports the responses of one stream, and then its end. `asked` brings the revisions at which the
/// member is to report its progress.
pub(super) async fn follow(
    client: Client,
    link: &Link,
    start: WatchStart,
    asked: watch::Receiver<i64>,
    tell: impl Fn(Report),
) {
    let buffer = Arc::new(Semaphore::new(BUFFERED_RESPONSES as usize));
    if let Err(why) = read(&client, link, start, asked, &buffer, &tell).await {
        tell(Report::Failed(why));
    }
    drop(buffer.acquire_many(BUFFERED_RESPONSES).await);
    sleep(REOPEN_PAUSE).await;
    tell(Report::Ended);
}

/// `Ok`: this client has closed the stream for lack of room.
async fn read(
    client: &Client,
    link: &Link,
    start: WatchStart,
    mut asked: watch::Receiver<i64>,
    buffer: &Arc<Semaphore>,
    tell: impl Fn(Report),
) -> Result<(), String> {
    let text = |error: tonic::Status| error.message().to_owned();
    let channel = link.channel().await?;
    let view = client.view().await.map_err(text)?;
    let mut session = Session::for_stream().map_err(text)?;
    let operations = vec![Action::Watch(start).into_bytes()];
    let envelope = client.seal(&view, &mut session, operations).map_err(text)?;
    let mut chain = Chain::new(envelope.id());
    let responses = async {
        let mut call = channel.stream(WATCH_PATH, &envelope).await?;
        loop {
            let place = timeout(FULL_BUFFER_TIMEOUT, Arc::clone(buffer).acquire_owned());
            let Ok(Ok(place)) = place.await else { return Ok(()) };
            let bytes = loop {
                tokio::select! {
                    bytes = call.next_bytes() => break bytes?,
                    Ok(()) = asked.changed() => {
                        let ask = WatchStart { create: None, progress_at: *asked.borrow() };
                        let statement = ask.encode_to_vec().into();
                        call.send(&Envelope { statement, ..Default::default() })?;
                    }
                }
            };
            // A stream that waited for room would fill the window of those that have it.
            let Some(_room) = link.try_room(bytes) else { return Ok(()) };
            let reply: Confirmation = call.next().await?;
            if let Err(why) = chain.check(&view.signers, &reply) {
                if view.signers.key(reply.member).is_some() {
                    tell(Report::Forged);
                }
                return Err(CallError::Invalid(why));
            }
            let malformed = || CallError::Invalid("its events are malformed".to_owned());
            let split = Arc::new(Split::of(&reply.body).ok_or_else(malformed)?);
            if bytes <= SMALL_RESPONSE_BYTES_MAX {
                tell(Report::Response(reply.member, Handover::Small(Arc::clone(&split)), place));
            } else {
                let (taker, taken) = oneshot::channel();
                let large = Handover::Large(Arc::downgrade(&split), taker);
                tell(Report::Response(reply.member, large, place));
                if timeout(FULL_BUFFER_TIMEOUT, taken).await.is_err() {
                    return Ok(());
                }
            }
            if split.is_cut {
                return Ok(());
            }
        }
    };
    match responses.await {
        Ok(()) => Ok(()),
        Err(error) => Err(link.failed(error).await),
    }
}
