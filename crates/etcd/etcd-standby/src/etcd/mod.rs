//! An etcd cluster as a source, which has the standby as one learner.
//!
//! Everything goes through etcd's peer port, so the standby needs a peer certificate and no user.
//!
//! - `peer`: requests to a member; `cluster`: its members, their release and their hashes;
//! - `session`: the exchange of Raft messages; `listener`: the routes that etcd calls.
//!
//! Source: etcd `server/etcdserver/api/rafthttp`, `server/etcdserver/api/etcdhttp/peer.go`.

mod cluster;
mod listener;
mod peer;
mod session;

use std::{
    convert::Infallible,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_etcd_api::standby::LearnerConfig;
use quorate_tasks::Runtime;
use quorate_tls::Tls;

use self::{cluster::Cluster, listener::SessionSlot, session::Session};
use crate::{BoxFuture, Sink, Source, SourceError, SourceHash, backoff::Backoff};

/// The silence after a snapshot has failed, and the longest after several in a row.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_mins(5);

/// An etcd cluster, and this member's port for it.
#[derive(Debug)]
pub(crate) struct EtcdSource {
    config: LearnerConfig,
    tls: Option<Arc<Tls>>,
    /// The peer URLs of the members that were last listed.
    known_urls: Mutex<Vec<String>>,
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
        let (known_urls, snapshot_failure) = <_>::default();
        Ok(Arc::new(Self { config, tls, known_urls, session, silence, snapshot_failure }))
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

    fn follow(self: Arc<Self>, sink: Sink) -> BoxFuture<Result<Infallible, SourceError>> {
        Box::pin(Session::run(self, sink))
    }

    fn hashes(self: Arc<Self>, revision: i64) -> BoxFuture<Result<Vec<SourceHash>, SourceError>> {
        Box::pin(async move { Ok(Cluster::list(&self).await?.hashes(&self, revision).await) })
    }
}
