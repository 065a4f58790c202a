//! A watch stream of etcd's API. Each of its watches has a signed stream from every member.
//!
//! One task owns the watches, and one task reads each member's stream. `merge` decides what is
//! delivered.

mod merge;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prost::Message;
use quorate_etcd_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinHandle,
    time::{interval, sleep, timeout},
};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Status};

use self::merge::{Item, Merge};
use crate::{
    calls::decode,
    client::{Client, Session},
    quorum::Link,
    wire::{Action, Confirmation, WATCH_PATH, WatchStart},
};

/// The responses of one member for one watch that wait for confirmation or for the client.
const BUFFERED_RESPONSES: u32 = 4;
/// A stream whose buffer stays full for this long is closed, since unread data would block the
/// other streams of its connection. It is opened again when the buffer is empty.
const FULL_BUFFER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a stream that has ended is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);
/// How often watches whose streams disagree are restarted.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// The id in a response that concerns no single watch.
const NO_WATCH: i64 = -1;

/// A message from the task that reads one member's stream.
#[derive(Debug)]
struct Received {
    watch: i64,
    endpoint: usize,
    /// Identifies the stream, since messages of an aborted task may still arrive.
    stream: u64,
    /// `None`: the stream has ended, and all its items are dropped.
    response: Option<Verified>,
}

#[derive(Debug)]
struct Verified {
    member: u64,
    needed: usize,
    items: Vec<Item>,
    permit: OwnedSemaphorePermit,
}

/// The task that reads one member's stream. Dropping it ends the stream.
#[derive(Debug)]
struct Reader(u64, JoinHandle<()>);

impl Drop for Reader {
    fn drop(&mut self) {
        self.1.abort();
    }
}

#[derive(Debug)]
struct Watch {
    create: WatchCreateRequest,
    merge: Merge<Arc<OwnedSemaphorePermit>>,
    readers: BTreeMap<usize, Reader>,
}

#[derive(Debug)]
struct Watches {
    client: Client,
    by_id: BTreeMap<i64, Watch>,
    next_id: i64,
    streams: u64,
    /// Unbounded, since each response in it holds a permit of its stream.
    inbox: mpsc::UnboundedSender<Received>,
    responses: mpsc::Sender<Result<WatchResponse, Status>>,
    /// The highest revision that a response has had, and the cluster's id.
    header: ResponseHeader,
    /// The revision of a progress response that is owed. Later events wait for it.
    progress_at: Option<i64>,
}

impl Client {
    /// Serves a watch stream. It lasts until the responses are dropped.
    pub fn watch<R>(&self, requests: R) -> ReceiverStream<Result<WatchResponse, Status>>
    where
        R: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static,
    {
        let ((responses, stream), (inbox, received)) =
            (mpsc::channel(1), mpsc::unbounded_channel());
        let watches = Watches {
            client: self.clone(),
            by_id: BTreeMap::new(),
            next_id: 0,
            streams: 0,
            inbox,
            responses: responses.clone(),
            header: ResponseHeader::default(),
            progress_at: None,
        };
        tokio::spawn(async move {
            tokio::select! {
                () = responses.closed() => {}
                Err(error) = watches.run(requests, received) => {
                    drop(responses.send(Err(error)).await);
                }
            }
        });
        ReceiverStream::new(stream)
    }
}

impl Watches {
    async fn run(
        mut self,
        mut requests: impl Stream<Item = Result<WatchRequest, Status>> + Unpin,
        mut received: mpsc::UnboundedReceiver<Received>,
    ) -> Result<(), Status> {
        let (mut is_open, mut restarts) = (true, interval(RESTART_INTERVAL));
        loop {
            tokio::select! {
                request = requests.next(), if is_open && self.progress_at.is_none() => {
                    match request.transpose()?.map(|it| it.request_union) {
                        Some(Some(RequestUnion::CreateRequest(it))) => self.create(it).await?,
                        Some(Some(RequestUnion::CancelRequest(it))) => {
                            self.cancel(it.watch_id, WatchResponse::default()).await;
                        }
                        Some(Some(RequestUnion::ProgressRequest(_))) => self.ask_progress().await?,
                        Some(None) => {}
                        None => is_open = false,
                    }
                }
                Some(message) = received.recv() => self.receive(message).await,
                _ = restarts.tick() => self.restart(|watch| watch.merge.is_full()),
            }
            self.finish_progress().await;
        }
    }

    async fn create(&mut self, mut create: WatchCreateRequest) -> Result<(), Status> {
        if create.key.is_empty() {
            create.key = vec![0].into();
        }
        let start = WatchStart { create: Some(create.clone()), progress_at: 0 };
        let (key, end) = (&create.key, &create.range_end);
        let checked = match self.client.submit(Action::Watch(start), 1).await {
            Err(error) if error.code() == Code::Unavailable => return Err(error),
            // Clients compare the text with a status as Go formats it.
            Err(it) => Err(format!("rpc error: code = {:?} desc = {}", it.code(), it.message())),
            Ok(_) if !end.is_empty() && **end != [0] && key >= end => {
                Err("mvcc: watcher range is empty".to_owned())
            }
            Ok(_) if create.watch_id != 0 && self.by_id.contains_key(&create.watch_id) => {
                Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            }
            Ok(response) => Ok(decode::<WatchResponse>(response)?.header.unwrap_or_default()),
        };
        let created = WatchResponse { created: true, ..Default::default() };
        let header = match checked {
            Ok(header) => header,
            Err(cancel_reason) => {
                let refusal = WatchResponse { canceled: true, cancel_reason, ..created };
                self.send(NO_WATCH, self.header.revision, refusal).await;
                return Ok(());
            }
        };
        self.header.cluster_id = header.cluster_id;
        let mut id = std::mem::take(&mut create.watch_id);
        if id == 0 {
            id = (self.next_id..i64::MAX).find(|id| !self.by_id.contains_key(id)).unwrap_or(0);
            self.next_id = id + 1;
        }
        let position = match create.start_revision {
            0 => header.revision,
            first => first.max(1) - 1,
        };
        let merge = Merge::new(position, self.client.view().await?.needed);
        let create = WatchCreateRequest { fragment: false, ..create };
        self.by_id.insert(id, Watch { create, merge, readers: BTreeMap::new() });
        self.open_all(id);
        self.send(id, header.revision, created).await;
        Ok(())
    }

    async fn cancel(&mut self, id: i64, response: WatchResponse) {
        if self.by_id.remove(&id).is_some() {
            self.send(id, self.header.revision, WatchResponse { canceled: true, ..response }).await;
        }
    }

    /// Asks the members for their progress, with new streams of the watches that are behind.
    async fn ask_progress(&mut self) -> Result<(), Status> {
        let view = self.client.ask_for_view(false).await?.view;
        let revision = view.revision.max(self.header.revision);
        (self.progress_at, self.header.cluster_id) = (Some(revision), view.cluster_id);
        self.restart(|watch| watch.merge.position < revision);
        Ok(())
    }

    async fn finish_progress(&mut self) {
        let is_reached = |at: &mut i64| self.by_id.values().all(|it| it.merge.position >= *at);
        let Some(revision) = self.progress_at.take_if(is_reached) else { return };
        self.send(NO_WATCH, revision, WatchResponse::default()).await;
        for id in self.by_id.keys().copied().collect::<Vec<_>>() {
            self.deliver(id).await;
        }
    }

    async fn receive(&mut self, Received { watch: id, endpoint, stream, response }: Received) {
        let is_current = |it: &&mut Watch| it.readers.get(&endpoint).map(|it| it.0) == Some(stream);
        let Some(watch) = self.by_id.get_mut(&id).filter(is_current) else { return };
        let Some(Verified { member, needed, items, permit }) = response else {
            return self.open(id, endpoint);
        };
        watch.merge.needed = needed;
        let permit = Arc::new(permit);
        for item in items {
            watch.merge.push(endpoint, member, item, Arc::clone(&permit));
        }
        self.deliver(id).await;
    }

    async fn deliver(&mut self, id: i64) {
        while let Some(watch) = self.by_id.get_mut(&id)
            && let Some(item) = watch.merge.next(self.progress_at.unwrap_or(i64::MAX))
        {
            let empty = WatchResponse::default();
            match item {
                Item::Events(revision, events) => {
                    self.send(id, revision, WatchResponse { events, ..empty }).await;
                }
                Item::Progress(revision) => {
                    if watch.create.progress_notify && self.progress_at.is_none() {
                        self.send(id, revision, empty).await;
                    }
                }
                Item::Compacted(compact_revision) => {
                    self.cancel(id, WatchResponse { compact_revision, ..empty }).await;
                }
                Item::Canceled(cancel_reason) => {
                    self.cancel(id, WatchResponse { cancel_reason, ..empty }).await;
                }
            }
        }
    }

    async fn send(&mut self, watch_id: i64, revision: i64, response: WatchResponse) {
        self.header.revision = self.header.revision.max(revision);
        let header = Some(ResponseHeader { revision, ..self.header });
        // If the client has gone, the task is about to end.
        drop(self.responses.send(Ok(WatchResponse { header, watch_id, ..response })).await);
    }

    fn restart(&mut self, is_due: impl Fn(&Watch) -> bool) {
        let due = self.by_id.iter().filter(|(_, watch)| is_due(watch));
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.open_all(id);
        }
    }

    fn open_all(&mut self, id: i64) {
        (0..self.client.0.watch_links.len()).for_each(|endpoint| self.open(id, endpoint));
    }

    /// Replaces an endpoint's stream by one that starts after the confirmed position.
    fn open(&mut self, id: i64, endpoint: usize) {
        let link = self.client.0.watch_links.get(endpoint).cloned();
        let (Some(watch), Some(link)) = (self.by_id.get_mut(&id), link) else { return };
        watch.merge.reset(endpoint);
        let position = watch.merge.position;
        let start_revision = position.saturating_add(1);
        let start = WatchStart {
            create: Some(WatchCreateRequest { start_revision, ..watch.create.clone() }),
            progress_at: self.progress_at.filter(|at| *at > position).unwrap_or(0),
        };
        self.streams += 1;
        let (client, inbox, stream) = (self.client.clone(), self.inbox.clone(), self.streams);
        let task = tokio::spawn(async move {
            let tell =
                |response| drop(inbox.send(Received { watch: id, endpoint, stream, response }));
            let buffer = Arc::new(Semaphore::new(BUFFERED_RESPONSES as usize));
            read(&client, &link, start, &buffer, |response| tell(Some(response))).await;
            drop(buffer.acquire_many(BUFFERED_RESPONSES).await);
            sleep(REOPEN_PAUSE).await;
            tell(None);
        });
        watch.readers.insert(endpoint, Reader(stream, task));
    }
}

/// Passes on the responses of one stream, for as long as one member signs them in order.
async fn read(
    client: &Client,
    link: &Link,
    start: WatchStart,
    buffer: &Arc<Semaphore>,
    tell: impl Fn(Verified),
) -> Option<()> {
    let (channel, view) = (link.channel().await.ok()?, client.view().await.ok()?);
    let operations = vec![Action::Watch(start).into_bytes()];
    let envelope = client.seal(&view, &mut Session::for_stream().ok()?, operations).ok()?;
    let (mut id, mut signer) = (envelope.id(), None);
    let follow = async {
        let mut call = channel.stream(WATCH_PATH, &envelope).await?;
        for index in 0.. {
            let room = timeout(FULL_BUFFER_TIMEOUT, Arc::clone(buffer).acquire_owned());
            let Ok(Ok(permit)) = room.await else { break };
            let reply: Confirmation = call.next().await?;
            let member = *signer.get_or_insert(reply.member);
            if member != reply.member || !view.is_signed(&reply, &id, index) {
                break;
            }
            id = reply.next_id(&id);
            let Ok(response) = WatchResponse::decode(reply.body) else { break };
            tell(Verified { member, needed: view.needed, items: Item::split(response), permit });
        }
        Ok(())
    };
    if let Err(error) = follow.await {
        link.failed(error).await;
    }
    Some(())
}
