//! A watch stream of etcd's API. Each of its watches has a signed stream from every member.
//!
//! One task owns the watches, and one task reads each member's stream. `merge` decides what is
//! delivered.

pub(crate) mod merge;
pub(crate) mod split;
mod stream;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_etcd_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Status};

use self::{
    merge::{Item, Merge},
    split::Split,
    stream::{Handover, Report},
};
use crate::{
    calls::decode,
    client::{Client, ConfirmedView},
    quorum::described,
    wire::{Action, WatchStart},
};

/// How often stuck watches are restarted, unless the client's timeout is shorter.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// A watch that has too few streams at this many of those checks in a row fails.
const FAILED_CHECKS_MAX: u32 = 3;
/// Watches fail once the view is this old, since removed members could feed them.
const WATCH_VIEW_AGE_MAX: Duration = Duration::from_secs(30);
/// The id in a response that concerns no single watch.
const NO_WATCH: i64 = -1;

/// A message from the task that reads one member's stream.
#[derive(Debug)]
struct Received {
    watch: i64,
    endpoint: usize,
    /// Identifies the stream, since messages of an aborted task may still arrive.
    stream: u64,
    report: Report,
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
    /// By endpoint: the member whose stream works, or the last failure.
    heard: BTreeMap<usize, Result<u64, String>>,
    failed_checks: u32,
    /// Tells the open streams the revision at which to report progress.
    asked: watch::Sender<i64>,
}

impl Watch {
    fn has_enough_streams(&self) -> bool {
        self.heard.values().flatten().collect::<BTreeSet<_>>().len() >= self.merge.needed
    }

    /// Takes a verified response. Returns the responses that it confirms, each with its revision.
    fn take(
        &mut self,
        (endpoint, member): (usize, u64),
        split: &Split,
        place: OwnedSemaphorePermit,
        progress_at: Option<i64>,
    ) -> Result<Vec<(i64, WatchResponse)>, Status> {
        let place = Arc::new(place);
        let mut confirmed = Vec::new();
        for item in &split.items {
            self.merge.push(endpoint, member, item.clone(), Arc::clone(&place));
        }
        while let Some(item) = self.merge.next(progress_at.unwrap_or(i64::MAX), &split.encoded) {
            let empty = WatchResponse::default();
            match item {
                Item::Events(revision, digest) => {
                    // A copy, so that a slow client does not hold the rest of a liar's response.
                    let events = split.encoded.get(&digest).map_or_else(Vec::new, |it| it.to_vec());
                    confirmed.push((revision, decode(events.into())?));
                }
                Item::Progress(revision) => {
                    if self.create.progress_notify && progress_at.is_none() {
                        confirmed.push((revision, empty));
                    }
                }
                Item::Compacted(compact_revision) => {
                    confirmed
                        .push((0, WatchResponse { canceled: true, compact_revision, ..empty }));
                    break;
                }
                Item::Canceled(cancel_reason) => {
                    confirmed.push((0, WatchResponse { canceled: true, cancel_reason, ..empty }));
                    break;
                }
            }
        }
        Ok(confirmed)
    }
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
    /// The highest revision that a response has had, and the ids of the cluster and a member.
    header: ResponseHeader,
    /// The revision of a progress response that is owed. Later events wait for it.
    progress_at: Option<i64>,
    /// Of the view whose keys have verified all that the watches hold.
    generation: u64,
}

impl Client {
    /// Serves a watch stream. It lasts until the responses are dropped.
    pub fn watch<R>(&self, requests: R) -> ReceiverStream<Result<WatchResponse, Status>>
    where
        R: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static,
    {
        let (responses, stream) = mpsc::channel(1);
        let (inbox, received) = mpsc::unbounded_channel();
        let watches = Watches {
            client: self.clone(),
            by_id: BTreeMap::new(),
            next_id: 0,
            streams: 0,
            inbox,
            responses: responses.clone(),
            header: ResponseHeader::default(),
            progress_at: None,
            generation: 0,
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
        let period = self.client.0.timeout.clamp(Duration::from_millis(1), RESTART_INTERVAL);
        let mut is_open = true;
        let mut checks = interval(period);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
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
                Some(message) = received.recv() => self.receive(message).await?,
                _ = checks.tick() => self.check()?,
            }
            self.finish_progress().await;
        }
    }

    async fn create(&mut self, mut create: WatchCreateRequest) -> Result<(), Status> {
        if create.key.is_empty() {
            create.key = vec![0].into();
        }
        let start = WatchStart { create: Some(create.clone()), progress_at: 0 };
        let key = &create.key;
        let end = &create.range_end;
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
        let view = self.client.view().await;
        if let Ok(view) = &view {
            self.adopt(view);
        }
        let created = WatchResponse { created: true, ..Default::default() };
        let header = match checked {
            Ok(header) => header,
            Err(cancel_reason) => {
                let refusal = WatchResponse { canceled: true, cancel_reason, ..created };
                self.send(NO_WATCH, self.header.revision, refusal).await;
                return Ok(());
            }
        };
        let mut id = std::mem::take(&mut create.watch_id);
        if id == 0 {
            id = (self.next_id..i64::MAX).find(|id| !self.by_id.contains_key(id)).unwrap_or(0);
            self.next_id = id + 1;
        }
        let position = match create.start_revision {
            0 => header.revision,
            first => first.max(1) - 1,
        };
        let merge = Merge::new(position, view?.signers.needed);
        let create = WatchCreateRequest { fragment: false, ..create };
        let (readers, heard, asked) = Default::default();
        self.by_id.insert(id, Watch { create, merge, readers, heard, failed_checks: 0, asked });
        self.open_all(id);
        self.send(id, header.revision, created).await;
        Ok(())
    }

    async fn cancel(&mut self, id: i64, response: WatchResponse) {
        if self.by_id.remove(&id).is_some() {
            self.send(id, self.header.revision, WatchResponse { canceled: true, ..response }).await;
        }
    }

    /// Asks the members for the progress of the watches that are behind. New streams would not do:
    /// the history after a quiet watch's position may be compacted.
    async fn ask_progress(&mut self) -> Result<(), Status> {
        let view = self.client.view_within(Duration::ZERO).await?;
        self.adopt(&view);
        let revision = view.view.revision.max(self.header.revision);
        self.progress_at = Some(revision);
        for watch in self.by_id.values().filter(|it| it.merge.position < revision) {
            watch.asked.send_replace(revision);
        }
        Ok(())
    }

    async fn finish_progress(&mut self) {
        let is_reached = |at: &mut i64| self.by_id.values().all(|it| it.merge.position >= *at);
        let Some(revision) = self.progress_at.take_if(is_reached) else { return };
        self.send(NO_WATCH, revision, WatchResponse::default()).await;
        // Events that had to wait for it were not kept.
        self.restart(|watch| watch.merge.agreed().is_some());
    }

    /// If the members have changed, drops all that is not delivered, and opens new streams.
    fn adopt(&mut self, view: &ConfirmedView) {
        self.header.cluster_id = view.view.cluster_id;
        self.header.member_id = view.view.members.first().map_or(0, |it| it.id);
        if view.generation > self.generation {
            self.generation = view.generation;
            self.by_id.values_mut().for_each(|watch| watch.merge.needed = view.signers.needed);
            self.restart(|_| true);
        }
    }

    /// Restarts stuck watches, and fails if one has had too few streams for long.
    fn check(&mut self) -> Result<(), Status> {
        let Some(view) = self.client.known_view() else { return Ok(()) };
        self.adopt(&view);
        let is_old = view.asked_at.elapsed() > WATCH_VIEW_AGE_MAX;
        for watch in self.by_id.values_mut() {
            watch.failed_checks += u32::from(!watch.has_enough_streams());
            let why = if watch.failed_checks >= FAILED_CHECKS_MAX {
                described(&self.client.0.watch_links, |at| {
                    Some(watch.heard.get(&at)?.as_ref().err().map_or("it streams", String::as_str))
                })
            } else if is_old {
                format!("the list of members is unconfirmed for {WATCH_VIEW_AGE_MAX:?}")
            } else {
                continue;
            };
            let text = format!("etcdserver: too few members confirm the watch ({why})");
            return Err(Status::unavailable(text));
        }
        self.restart(|watch| watch.merge.is_full() || watch.merge.agreed().is_some());
        Ok(())
    }

    async fn receive(&mut self, received: Received) -> Result<(), Status> {
        let id = received.watch;
        for (revision, response) in self.confirm(received)? {
            if response.canceled {
                self.cancel(id, response).await;
            } else {
                self.send(id, revision, response).await;
            }
        }
        Ok(())
    }

    /// Returns the responses that a report confirms. It never waits, and frees the rest.
    fn confirm(&mut self, received: Received) -> Result<Vec<(i64, WatchResponse)>, Status> {
        let Received { watch: id, endpoint, stream, report } = received;
        if let Some(view) = self.client.known_view() {
            self.adopt(&view);
        }
        let is_current = |it: &&mut Watch| it.readers.get(&endpoint).map(|it| it.0) == Some(stream);
        let Some(watch) = self.by_id.get_mut(&id).filter(is_current) else { return Ok(vec![]) };
        match report {
            Report::Ended => self.open(id, endpoint),
            Report::Forged => self.client.0.reviewer.log.forged(endpoint),
            Report::Failed(why) => drop(watch.heard.insert(endpoint, Err(why))),
            Report::Response(member, handover, place) => {
                watch.heard.insert(endpoint, Ok(member));
                if watch.failed_checks > 0 && watch.has_enough_streams() {
                    watch.failed_checks = 0;
                }
                let (split, _taker) = match handover {
                    Handover::Small(split) => (Some(split), None),
                    Handover::Large(split, taker) => (split.upgrade(), Some(taker)),
                };
                if let Some(split) = split {
                    let confirmed = watch.take((endpoint, member), &split, place, self.progress_at);
                    // A compaction takes previous values from honest members at different times.
                    let outvoted = watch.merge.outvoted.drain(..).filter(|_| !watch.create.prev_kv);
                    outvoted.for_each(|at| self.client.0.reviewer.log.unproved(at));
                    return confirmed;
                }
            }
        }
        Ok(vec![])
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
        watch.heard.retain(|at, heard| *at != endpoint || heard.is_err());
        let position = watch.merge.position;
        let start_revision = position.saturating_add(1);
        let start = WatchStart {
            create: Some(WatchCreateRequest { start_revision, ..watch.create.clone() }),
            progress_at: self.progress_at.filter(|at| *at > position).unwrap_or(0),
        };
        let asked = watch.asked.subscribe();
        self.streams += 1;
        let client = self.client.clone();
        let inbox = self.inbox.clone();
        let stream = self.streams;
        let task = tokio::spawn(async move {
            let tell = |report| drop(inbox.send(Received { watch: id, endpoint, stream, report }));
            stream::follow(client, &link, start, asked, tell).await;
        });
        watch.readers.insert(endpoint, Reader(stream, task));
    }
}
