//! The client port of a source, at which the standby has the `root` role.
//!
//! - `dialer`: connections; `member`: calls to one member; `members`: finding and asking all of them;
//! - `download`: fetching a base.

mod dialer;
mod download;
mod member;
mod members;

use std::{collections::HashMap, sync::Arc};

use crate::FeedConfig;
use parking_lot::Mutex;
use quorate_tasks::Runtime;

pub use self::dialer::{GrpcDialer, SourceCall, SourceChannel, SourceDialer};
use self::download::Pacing;
pub(crate) use self::member::{Member, code};

/// The program that answers at a client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Etcd,
    Quorate,
}

/// The connections to a source's members.
#[derive(Debug)]
pub(crate) struct ClientPort {
    server: Server,
    config: FeedConfig,
    pub(crate) runtime: Runtime,
    dialer: Arc<dyn SourceDialer>,
    /// The cluster whose data the standby has, or 0 before it has any.
    pub(crate) recorded_id: Mutex<u64>,
    /// The client URLs of the members that were last listed.
    known_urls: Mutex<Vec<String>>,
    /// The connections by URL, kept so that a change of member needs no login.
    connections: Mutex<HashMap<String, Member>>,
    pub(crate) pacing: Mutex<Pacing>,
}

impl ClientPort {
    pub(crate) fn new(
        server: Server,
        runtime: &Runtime,
        config: FeedConfig,
        dialer: Arc<dyn SourceDialer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            server,
            config,
            runtime: runtime.clone(),
            dialer,
            recorded_id: Mutex::default(),
            known_urls: Mutex::default(),
            connections: Mutex::default(),
            pacing: Mutex::default(),
        })
    }
}
