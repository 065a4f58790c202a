//! An etcd cluster as a source, which has the standby as one learner.
//!
//! Everything goes through etcd's peer port, so the standby needs a peer certificate and no user.
//!
//! - `peer`: requests to a member; `cluster`: its members, their release and their hashes;
//! - `session`: the exchange of Raft messages; `listener`: the routes that etcd calls;
//! - `guard`: the search for members that run again after a take-over;
//! - `probe`: the dry run's test of the connections.
//!
//! Source: etcd `server/etcdserver/api/rafthttp`, `server/etcdserver/api/etcdhttp/peer.go`.

mod cluster;
mod guard;
mod listener;
mod peer;
mod probe;
mod session;

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use crate::LearnerConfig;
use anyhow::Result;
use bytes::Bytes;
use hyper::{Request, Response};
use parking_lot::Mutex;
use quorate_etcd_kv::standby::{Phase, StandbyRecord};
use quorate_tasks::{BoxFuture, Runtime};
use quorate_tls::Tls;

use self::{
    cluster::Cluster,
    listener::SessionSlot,
    peer::{ANSWER_TIMEOUT, Peer},
    session::Session,
};
use crate::{Sink, Source, SourceError, SourceHash, backoff::Backoff};

/// The silence after a snapshot has failed, and the longest after several in a row.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_mins(5);

/// An etcd cluster, and this member's port for it.
#[derive(Debug)]
pub(crate) struct EtcdSource {
    config: LearnerConfig,
    tls: Option<Arc<Tls>>,
    /// The cluster whose data the standby has, or 0 before it has any.
    recorded_id: Mutex<u64>,
    /// The peer URLs of the members that were last listed.
    known_urls: Mutex<Vec<String>>,
    /// Those in the standby's record, which outlast a restart and a change of its leader.
    recorded_urls: Mutex<Vec<String>>,
    /// At most one open connection to each of [`Self::urls`], since a handshake costs etcd more
    /// than an answer.
    idle: Mutex<HashMap<String, Peer>>,
    /// etcd has promoted the last learner that this member spoke for.
    was_promoted: AtomicBool,
    session: Arc<SessionSlot>,
    /// etcd sends a failed snapshot again at once, unless the learner is silent.
    silence: Mutex<Backoff>,
    /// The reason why the last snapshot failed, until other data has arrived.
    snapshot_failure: Mutex<Option<SourceError>>,
}

impl EtcdSource {
    /// Opens the port, on the current runtime.
    pub(crate) fn open(
        runtime: &Runtime,
        config: LearnerConfig,
        tls: Option<Arc<Tls>>,
    ) -> io::Result<Arc<Self>> {
        let session: Arc<SessionSlot> = Arc::new(Mutex::new(Weak::<Session>::new()));
        let own_tls = tls.clone().filter(|_| config.listens_securely);
        listener::open(&config.listen_address, own_tls, Arc::clone(&session))?;
        let silence = Mutex::new(Backoff::new(runtime, SNAPSHOT_PAUSE, SNAPSHOT_PAUSE_MAX));
        let (known_urls, recorded_urls, idle, was_promoted, snapshot_failure) = <_>::default();
        Ok(Arc::new(Self {
            config,
            tls,
            recorded_id: Mutex::new(0),
            known_urls,
            recorded_urls,
            idle,
            was_promoted,
            session,
            silence,
            snapshot_failure,
        }))
    }

    /// The configured peer URLs, then those that were last listed, then the recorded ones.
    fn urls(&self) -> Vec<String> {
        let known = self.known_urls.lock().clone();
        let recorded = self.recorded_urls.lock().clone();
        let mut urls = Vec::new();
        for url in self.config.source_urls.iter().cloned().chain(known).chain(recorded) {
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        urls
    }

    /// Gets `path` at the first of a member's `urls` that accepts, on an open connection if any.
    async fn get(&self, urls: &[String], path: &str) -> Result<Response<Bytes>> {
        let ask = |mut peer: Peer| async move {
            let answer = peer.ask(Request::get(path), Bytes::new(), ANSWER_TIMEOUT).await?;
            let wanted = self.urls();
            let mut idle = self.idle.lock();
            idle.insert(peer.url.clone(), peer);
            idle.retain(|url, _| wanted.contains(url));
            anyhow::Ok(answer)
        };
        let open = urls.iter().find_map(|url| self.idle.lock().remove(url));
        // etcd may have closed it, which does not show that etcd is down.
        if let Some(peer) = open
            && let Ok(answer) = ask(peer).await
        {
            return Ok(answer);
        }
        ask(Peer::connect(urls, self.tls.as_ref()).await?).await
    }

    fn fail_snapshot(&self, why: SourceError) {
        self.silence.lock().fail();
        *self.snapshot_failure.lock() = Some(why);
    }

    fn is_silent(&self) -> bool {
        !self.silence.lock().left().is_zero()
    }
}

impl Source for EtcdSource {
    fn kind(&self) -> &'static str {
        "etcd"
    }

    fn follow(self: Arc<Self>, sink: Sink) -> BoxFuture<'static, Result<Infallible, SourceError>> {
        Box::pin(Session::run(self, sink))
    }

    fn hashes(
        self: Arc<Self>,
        revision: i64,
    ) -> BoxFuture<'static, Result<Vec<SourceHash>, SourceError>> {
        Box::pin(async move { Ok(Cluster::list(&self).await?.hashes(&self, revision).await) })
    }

    fn recall(&self, record: &StandbyRecord) {
        *self.recorded_id.lock() = record.source_id;
        let observed = record.observation.iter().flat_map(|it| &it.peer_urls);
        // Below feature level 6, only a take-over records them.
        let takeover = record.takeover.iter().filter(|_| record.phase() == Phase::Serving);
        let stopped = takeover.flat_map(|it| &it.members).flat_map(|it| &it.peer_urls);
        *self.recorded_urls.lock() = observed.chain(stopped).cloned().collect();
    }

    fn guard(self: Arc<Self>, sink: Sink) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(guard::keep(self, sink)))
    }

    fn probe(self: Arc<Self>, learner_urls: Vec<String>) -> BoxFuture<'static, Vec<String>> {
        Box::pin(probe::obstacles(self, learner_urls))
    }
}
