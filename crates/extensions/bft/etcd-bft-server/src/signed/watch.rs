//! One watch of a signing client. Each response is signed with all that precedes it in the stream.

use std::{sync::Arc, time::Duration};

use prost::Message;
use quorate_etcd_api::{
    backend::{Backend, ServerError},
    handle::watch::WatchSession,
};
use quorate_etcd_kv::auth::Right;
use quorate_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use quorate_etcd_signed::wire::{
    Action, Confirmation, Envelope, Operation, Operations, REPLY_BYTES_MAX, REVOKED_TEXT,
    RequestId, WatchStart,
};
use quorate_rpc::{Status, admission::Claimant, grpc::RequestStream};
use tokio::{
    sync::{mpsc, watch},
    time::interval,
};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};

use super::SignedService;
use crate::state::caller_of;

/// How often a watch that owes its progress is asked for it. It answers once it has caught up.
const PROGRESS_POLL: Duration = Duration::from_millis(20);
const ENDED: &str = "the watch has ended";

type Requests = ReceiverStream<Result<WatchRequest, ServerError>>;

impl SignedService {
    /// Serves a call with its first envelope. The `later` ones ask for progress.
    pub(super) async fn watch(
        self: Arc<Self>,
        client: Claimant,
        envelope: Envelope,
        later: RequestStream<Envelope>,
    ) -> Result<impl Stream<Item = Result<Confirmation, Status>> + use<>, ServerError> {
        let (wanted, asked) = watch::channel(0);
        // The replies' stream reads them, since only the call's own task is woken for its body.
        let asks = later.map_while(|it| WatchStart::decode(it.ok()?.statement).ok());
        let asks = asks.filter_map(move |ask| {
            wanted.send_replace(ask.progress_at);
            None
        });
        let end = tokio_stream::once(Err(ServerError::Refused(ENDED.into()).into()));
        Ok(self.open(client, envelope, asked).await?.chain(end).merge(asks))
    }

    async fn open(
        self: Arc<Self>,
        client: Claimant,
        envelope: Envelope,
        asked: watch::Receiver<i64>,
    ) -> Result<ReceiverStream<Result<Confirmation, Status>>, ServerError> {
        self.handle.ready().await?;
        let (id, statement, claims) = self.verify(&envelope)?;
        if self.is_revoked(client, &claims).await? {
            let cancel_reason = REVOKED_TEXT.to_owned();
            let end = WatchResponse { canceled: true, cancel_reason, ..Default::default() };
            let reply = Confirmation { body: end.encode_to_vec().into(), ..Default::default() };
            let (sender, replies) = mpsc::channel(1);
            drop(sender.try_send(Ok(self.sign(reply, &id, 0)?)));
            return Ok(ReceiverStream::new(replies));
        }
        if statement.deadline_ms < self.handle.0.published.lock().lease_clock_ms {
            return Err(ServerError::Refused("the request's deadline has passed".into()));
        }
        let first = Operations::decode(statement.operations).ok().and_then(|mut it| it.list.pop());
        let Some(Action::Watch(WatchStart { create: Some(create), progress_at })) =
            first.and_then(|it| Operation::decode(it).ok()?.action)
        else {
            return Err(ServerError::Refused("the signed request is not a watch".into()));
        };
        let caller = caller_of(&claims);
        let reader = self.handle.reader();
        let access = reader.access(Some(&caller));
        if access.and_then(|it| it.keys(Right::Read, &create.key, &create.range_end)).is_err() {
            // A refusal is signed, so it must not come from a member that lags behind a grant.
            self.handle.read_barrier().await?;
        }
        let front = Arc::new(self.front.for_client().for_caller(Some(caller)));
        let (asker, requests) = mpsc::channel(1);
        let (sender, replies) = mpsc::channel(1);
        let session = WatchSession::new(&front, ReceiverStream::new(requests));
        // A task polls the session to its next response, so that a client that stops reading never
        // holds a turn at the history.
        tokio::spawn(async move {
            let create = WatchCreateRequest { fragment: false, ..create };
            ask(&asker, RequestUnion::CreateRequest(create));
            tokio::select! {
                () = sender.closed() => {}
                Err(error) = self.follow(id, session, progress_at, asked, &asker, &sender) => {
                    drop(sender.send(Err(error.into())).await);
                }
            }
        });
        Ok(ReceiverStream::new(replies))
    }

    /// Signs and sends the responses. It ends only with an error.
    async fn follow(
        &self,
        mut id: RequestId,
        mut session: WatchSession<Requests>,
        mut progress_at: i64,
        mut asked: watch::Receiver<i64>,
        asker: &mpsc::Sender<Result<WatchRequest, ServerError>>,
        sender: &mpsc::Sender<Result<Confirmation, Status>>,
    ) -> Result<(), ServerError> {
        let mut index = 0;
        let mut polls = interval(PROGRESS_POLL);
        loop {
            let response: WatchResponse = tokio::select! {
                response = session.next() => response.unwrap_or(Err(ServerError::Stopped))?,
                Ok(()) = asked.changed() => {
                    progress_at = *asked.borrow();
                    continue;
                }
                _ = polls.tick(), if progress_at > 0 => {
                    if self.handle.reader().revision() >= progress_at {
                        ask(asker, RequestUnion::ProgressRequest(WatchProgressRequest {}));
                    }
                    continue;
                }
            };
            let response = fitting(response);
            let is_progress = response.events.is_empty() && !response.created;
            if is_progress && response.header.is_some_and(|it| it.revision >= progress_at) {
                progress_at = 0;
            }
            #[cfg(any(feature = "mutants", test))]
            let response = crate::liar::signed::events(&self.handle, response);
            let reply =
                Confirmation { body: response.encode_to_vec().into(), ..Default::default() };
            let reply = self.sign(reply, &id, index)?;
            id = reply.next_id(&id);
            if sender.send(Ok(reply)).await.is_err() || response.canceled {
                return Err(ServerError::Refused(ENDED.into()));
            }
            index += 1;
        }
    }
}

/// Replaces a response that no client would read by the end of the watch. The client would
/// otherwise open the stream again for ever, and deliver nothing more.
fn fitting(response: WatchResponse) -> WatchResponse {
    if response.encoded_len() <= REPLY_BYTES_MAX {
        return response;
    }
    let cancel_reason = format!(
        "etcdserver: the events of one revision exceed the {REPLY_BYTES_MAX} bytes of a confirmed \
         response: read the keys again, and start a new watch"
    );
    WatchResponse { header: response.header, canceled: true, cancel_reason, ..Default::default() }
}

/// A request that does not fit is not needed: the one before it has yet to be read.
fn ask(asker: &mpsc::Sender<Result<WatchRequest, ServerError>>, request: RequestUnion) {
    drop(asker.try_send(Ok(WatchRequest { request_union: Some(request) })));
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn revision_that_no_client_would_read_ends_the_watch() {
        let pair = KeyValue { value: vec![0; 1 << 20].into(), ..Default::default() };
        let event = Event { prev_kv: Some(pair), ..Default::default() };
        let sent = |count: usize| {
            let events = vec![event.clone(); count];
            let response = fitting(WatchResponse { events, ..Default::default() });
            (response.events.len(), response.canceled)
        };
        assert_eq!([sent(63), sent(64)], [(63, false), (0, true)]);
    }
}
