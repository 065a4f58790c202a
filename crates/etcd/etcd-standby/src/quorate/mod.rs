//! Another Quorate cluster as a source, whose [feed](quorate_etcd_kv::feed) the standby reads.
//!
//! The standby is a client with the `root` role, and no member, so the source never waits for it.
//!
//! - `dialer`: connections; `member`: calls to one member; `members`: finding and asking all of them;
//! - `session`: reading the feed; `download`: fetching a base.

mod dialer;
mod download;
mod member;
mod members;
mod session;

use std::{collections::HashMap, convert::Infallible, sync::Arc};

use parking_lot::Mutex;
use quorate_etcd_api::standby::FeedConfig;
use quorate_tasks::Runtime;

pub use self::dialer::{GrpcDialer, SourceCall, SourceChannel, SourceDialer};
use self::{download::Pacing, member::Member};
use crate::{BoxFuture, Sink, Source, SourceError, SourceHash};

/// A Quorate cluster.
#[derive(Debug)]
pub(crate) struct QuorateSource {
    config: FeedConfig,
    runtime: Runtime,
    dialer: Arc<dyn SourceDialer>,
    /// The client URLs of the members that were last listed.
    known_urls: Mutex<Vec<String>>,
    /// The connections by URL, kept so that a change of member needs no login.
    connections: Mutex<HashMap<String, Member>>,
    pacing: Mutex<Pacing>,
}

impl QuorateSource {
    pub(crate) fn new(
        runtime: &Runtime,
        config: FeedConfig,
        dialer: Arc<dyn SourceDialer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config,
            runtime: runtime.clone(),
            dialer,
            known_urls: Mutex::default(),
            connections: Mutex::default(),
            pacing: Mutex::default(),
        })
    }
}

impl Source for QuorateSource {
    fn kind(&self) -> &'static str {
        "quorate"
    }

    fn follow(self: Arc<Self>, sink: Sink) -> BoxFuture<Result<Infallible, SourceError>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                never = self.keep_feeds_started(&sink) => match never {},
                failed = self.read_feed(&sink) => failed,
            }
        })
    }

    fn hashes(self: Arc<Self>, revision: i64) -> BoxFuture<Result<Vec<SourceHash>, SourceError>> {
        Box::pin(async move { self.hashes_of_voters(revision).await })
    }
}
