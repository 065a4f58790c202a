//! Another Quorate cluster as a source, whose [feed](quorate_etcd_kv::feed) the standby reads.
//!
//! The standby is a client with the `root` role, and no member, so the source never waits for it.
//! `session` reads the feed.

mod session;

use std::{convert::Infallible, sync::Arc};

use crate::FeedConfig;
use quorate_etcd_kv::standby::StandbyRecord;
use quorate_tasks::{BoxFuture, Runtime};

use crate::{
    Sink, Source, SourceError, SourceHash,
    client::{ClientPort, Server, SourceDialer},
};

/// A Quorate cluster.
#[derive(Debug)]
pub(crate) struct QuorateSource {
    port: Arc<ClientPort>,
}

impl QuorateSource {
    pub(crate) fn new(
        runtime: &Runtime,
        config: FeedConfig,
        dialer: Arc<dyn SourceDialer>,
    ) -> Arc<Self> {
        Arc::new(Self { port: ClientPort::new(Server::Quorate, runtime, config, dialer) })
    }
}

impl Source for QuorateSource {
    fn kind(&self) -> &'static str {
        "quorate"
    }

    fn follow(self: Arc<Self>, sink: Sink) -> BoxFuture<'static, Result<Infallible, SourceError>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                never = self.port.keep_feeds_started(&sink) => match never {},
                failed = self.read_feed(&sink) => failed,
            }
        })
    }

    fn hashes(
        self: Arc<Self>,
        revision: i64,
    ) -> BoxFuture<'static, Result<Vec<SourceHash>, SourceError>> {
        Box::pin(async move { self.port.hashes_of_voters(revision).await })
    }

    fn recall(&self, record: &StandbyRecord) {
        *self.port.recorded_id.lock() = record.source_id;
    }
}
