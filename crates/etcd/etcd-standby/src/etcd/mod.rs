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
};

use parking_lot::Mutex;
use quorate_etcd_api::standby::LearnerConfig;
use quorate_tls::Tls;

use self::{cluster::Cluster, listener::SessionSlot, session::Session};
use crate::{BoxFuture, Sink, Source, SourceError, SourceHash};

/// An etcd cluster, and this member's port for it.
#[derive(Debug)]
pub(crate) struct EtcdSource {
    config: LearnerConfig,
    tls: Option<Arc<Tls>>,
    /// The peer URLs of the members that were last listed.
    known_urls: Mutex<Vec<String>>,
    session: Arc<SessionSlot>,
}

impl EtcdSource {
    /// Opens the port, on the current runtime.
    pub(crate) fn open(config: LearnerConfig, tls: Option<Arc<Tls>>) -> io::Result<Arc<Self>> {
        let session: Arc<SessionSlot> = Arc::new(Mutex::new(Weak::<Session>::new()));
        let own_tls = tls.clone().filter(|_| config.listens_securely);
        listener::open(&config.listen_address, own_tls, Arc::clone(&session))?;
        Ok(Arc::new(Self { config, tls, known_urls: Mutex::default(), session }))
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
