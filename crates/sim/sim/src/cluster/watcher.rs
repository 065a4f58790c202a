//! Clients that watch: each keeps one watch open, and resumes it elsewhere when its member is gone.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Waker},
};

use quorate_check::{
    etcd::Range,
    watch::{Response, Told, Watch},
};
use quorate_etcd_api::{Front, backend::ServerError, handle::watch::WatchSession};
use quorate_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_create_request::FilterType, watch_request::RequestUnion,
};
use tokio_stream::Stream;

use super::{
    call::Alarm,
    focus::Focus,
    plan::{MS, Plan, SECOND},
    wire,
};
use crate::{
    core::world::{Judge, Violation},
    rng::Rng,
};

/// The client's requests on its stream.
#[derive(Clone, Debug, Default)]
struct Requests(Arc<Mutex<VecDeque<WatchRequest>>>);

impl Requests {
    fn say(&self, union: RequestUnion) {
        let request = WatchRequest { request_union: Some(union) };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push_back(request);
    }
}

impl Stream for Requests {
    type Item = Result<WatchRequest, ServerError>;

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.0.lock().unwrap_or_else(PoisonError::into_inner).pop_front() {
            Some(request) => Poll::Ready(Some(Ok(request))),
            // No waker is needed: the sender of a request polls the stream itself.
            None => Poll::Pending,
        }
    }
}

/// One client.
#[derive(Debug)]
pub(super) struct Watcher {
    rng: Rng,
    members: usize,
    pub(super) member: usize,
    session: Option<(Requests, Box<WatchSession<Requests>>)>,
    pub(super) alarm: Arc<Alarm>,
    /// The request and the responses of the current part of the watch.
    current: Watch,
    /// Whether the server has confirmed the watch's creation.
    created: bool,
    /// The first revision that it has not received in full.
    pub(super) next_revision: i64,
    /// The newest revision that it has received, until the checker takes it.
    pub(super) told: Option<i64>,
    /// The time at which it next opens a stream or sends a request.
    pub(super) next_at: u64,
    /// The time at which it last opened a stream or received an event.
    pub(super) active_at: u64,
}

impl Watcher {
    pub(super) fn new(number: usize, plan: &Plan, mut rng: Rng) -> Self {
        let range = match rng.below(3) {
            0 => Range::all(),
            1 => Range { key: "k".into(), end: Some("l".into()) },
            _ => Range::one("r0"),
        };
        let current = Watch {
            range,
            start_revision: 1,
            // After a compaction the previous pair may be gone, and is then omitted.
            prev_kv: !plan.load.compacts
                && (rng.chance(300_000) || plan.focus == Some(Focus::WatchSteps)),
            no_put: rng.chance(100_000),
            no_delete: rng.chance(100_000),
            responses: Vec::new(),
            complete_to: None,
        };
        Self {
            rng,
            members: plan.everybody(),
            member: number % plan.members.max(1),
            session: None,
            alarm: Arc::default(),
            current,
            created: false,
            next_revision: 1,
            told: None,
            next_at: 0,
            active_at: 0,
        }
    }

    /// Whether its stream is open.
    pub(super) fn is_open(&self) -> bool {
        self.session.is_some()
    }

    /// Opens a stream at the member behind `front`.
    pub(super) fn open(&mut self, front: &Arc<Front>, now: u64) {
        let requests = Requests::default();
        requests.say(RequestUnion::CreateRequest(self.create_request()));
        self.session = Some((requests.clone(), Box::new(WatchSession::new(front, requests))));
        self.current.start_revision = self.next_revision;
        self.created = false;
        self.active_at = now;
        self.next_at = now + self.rng.within(SECOND, 5 * SECOND);
    }

    fn create_request(&self) -> WatchCreateRequest {
        let create = wire::range(&self.current.range, None, false);
        let filters = [
            (self.current.no_put, FilterType::Noput),
            (self.current.no_delete, FilterType::Nodelete),
        ];
        let filters = filters.into_iter().filter(|(wanted, _)| *wanted);
        WatchCreateRequest {
            key: create.key,
            range_end: create.range_end,
            start_revision: self.next_revision,
            prev_kv: self.current.prev_kv,
            filters: filters.map(|(_, filter)| filter.into()).collect(),
            ..Default::default()
        }
    }

    /// Requests a progress notification.
    pub(super) fn ask_for_progress(&mut self, now: u64) {
        self.next_at = now + self.rng.within(SECOND, 5 * SECOND);
        if let Some((requests, _)) = &self.session {
            requests.say(RequestUnion::ProgressRequest(WatchProgressRequest::default()));
        }
    }

    /// Closes the stream. Its responses become a separate watch in the history.
    pub(super) fn disconnect(&mut self, now: u64, watches: &mut Vec<Watch>) {
        if self.session.take().is_none() {
            return;
        }
        let next = Watch { responses: Vec::new(), complete_to: None, ..self.current.clone() };
        let told = std::mem::replace(&mut self.current, next);
        if self.created {
            watches.push(told);
        }
        // That revision says nothing about the next member.
        self.told = None;
        self.member = self.rng.position(self.members);
        self.next_at = now + self.rng.within(MS, 500 * MS);
    }

    /// Ends the watch, which must have received everything up to this revision.
    pub(super) fn end(&mut self, revision: i64, watches: &mut Vec<Watch>) {
        self.current.complete_to = self.created.then_some(revision);
        self.disconnect(0, watches);
    }

    /// Tolerates the end of a stream at a member with an injected disk fault.
    ///
    /// # Errors
    /// The stream ended at any other member.
    pub(super) fn forgive(
        &mut self,
        polled: Result<(), Violation>,
        excused: bool,
        watches: &mut Vec<Watch>,
    ) -> Result<(), Violation> {
        if polled.is_err() && excused {
            self.disconnect(self.next_at, watches);
            return Ok(());
        }
        polled
    }

    /// Takes the stream's pending responses.
    ///
    /// # Errors
    /// The stream ended by itself, or sent an impossible response.
    pub(super) fn poll(&mut self, now: u64, watches: &mut Vec<Watch>) -> Result<(), Violation> {
        loop {
            let Some((_, session)) = &mut self.session else { return Ok(()) };
            let waker = Waker::from(Arc::clone(&self.alarm));
            let mut cx = Context::from_waker(&waker);
            match Pin::new(&mut **session).poll_next(&mut cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Some(Ok(response))) => self.take(&response, now, watches),
                Poll::Ready(ended) => {
                    let ended = ended.map(|response| response.map(drop));
                    let detail = format!("a watch stream ended by itself: {ended:?}");
                    return Err(Violation::new(Judge::Contract, detail));
                }
            }
        }
    }

    fn take(&mut self, response: &WatchResponse, now: u64, watches: &mut Vec<Watch>) {
        if response.canceled {
            // The history was compacted, so a new watch starts after the compaction.
            let compacted = response.compact_revision;
            self.disconnect(now, watches);
            self.next_revision = self.next_revision.max(compacted + 1);
            return;
        }
        if response.created {
            self.created = true;
            return;
        }
        let revision = response.header.map_or(0, |header| header.revision);
        let told = response.events.iter().map(|event| Told {
            event: wire::event(event),
            prev: event.prev_kv.as_ref().map(wire::pair),
        });
        let progress = response.events.is_empty();
        if !progress {
            self.active_at = now;
        }
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let known = last.map_or(revision, |pair| pair.mod_revision);
        self.next_revision = self.next_revision.max(known + 1);
        self.told = Some(known);
        self.current.responses.push(Response { revision, progress, events: told.collect() });
    }
}
