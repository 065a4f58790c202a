//! Another Quorate cluster as a source, whose [feed](quorate_etcd_kv::feed) the standby reads.
//!
//! The standby is a client with the `root` role, and no member, so the source never waits for it.
//!
//! - `member`: calls to one member; `members`: finding and asking all of them;
//! - `session`: reading the feed; `download`: fetching a base.

mod download;
mod member;
mod members;
mod session;

use std::{collections::HashMap, convert::Infallible, sync::Arc};

use parking_lot::Mutex;
use quorate_etcd_api::standby::FeedConfig;
use quorate_tls::Tls;

use self::{download::Pacing, member::Member};
use crate::{BoxFuture, Sink, Source, SourceError, SourceHash};

/// A Quorate cluster.
#[derive(Debug)]
pub(crate) struct QuorateSource {
    config: FeedConfig,
    tls: Option<Arc<Tls>>,
    /// The client URLs of the members that were last listed.
    known_urls: Mutex<Vec<String>>,
    /// The connections by URL, kept so that a change of member needs no login.
    connections: Mutex<HashMap<String, Member>>,
    pacing: Mutex<Pacing>,
}

impl QuorateSource {
    pub(crate) fn new(config: FeedConfig, tls: Option<Arc<Tls>>) -> Arc<Self> {
        Arc::new(Self {
            config,
            tls,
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
                failed = self.read_feed(&sink) => failed,
                never = self.keep_feeds_started(&sink) => match never {},
            }
        })
    }

    fn hashes(self: Arc<Self>, revision: i64) -> BoxFuture<Result<Vec<SourceHash>, SourceError>> {
        Box::pin(async move { self.hashes_of_voters(revision).await })
    }
}
