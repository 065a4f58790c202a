//! A client of TiKV's API that outlasts splits, merges, moves, elections and broken connections.
//!
//! | File | Job |
//! |---|---|
//! | `dial` | how an address becomes a connection |
//! | `grpc` | one call, and which failures may pass |
//! | `backoff` | the pauses between tries |
//! | `pd` | finding PD's leader; timestamps, safe points and keyspaces |
//! | `router` | bringing a request to the leader of its key's region |
//! | `marker` | the key that marks an unfinished restore |
//!
//! Every request is sent again after a failure, so every request has to be idempotent.

mod backoff;
mod dial;
mod grpc;
mod marker;
mod pd;
mod router;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    fmt,
    rc::Rc,
    time::Duration,
};

use tonic::transport::Channel;

pub(crate) use self::{
    backoff::Backoff,
    marker::is_marker,
    pd::{ClusterClock, physical_ms},
    router::{Route, Scope, accepted, refusal},
};
pub use self::{
    dial::{ClusterDialer, DirectDialer},
    marker::UnfinishedRestore,
};
use crate::error::Result;

/// Connections to one cluster.
pub struct ClusterClient {
    dialer: Box<dyn ClusterDialer>,
    endpoints: Vec<String>,
    /// 0 until PD has answered. Every later answer must have the same.
    cluster_id: Cell<u64>,
    /// The timestamp at which this client holds the safe point.
    held: Cell<Option<u64>>,
    known: RefCell<Known>,
}

/// What was learnt from the cluster. It is never borrowed across a wait.
#[derive(Default)]
struct Known {
    /// That of the endpoint that answered. All addresses get it, so that none can turn TLS off.
    scheme: &'static str,
    /// PD's members, which are asked when the endpoints fail.
    members: Vec<String>,
    pd: Option<Channel>,
    stores: BTreeMap<u64, Channel>,
    /// The newest first.
    routes: VecDeque<Rc<Route>>,
}

impl ClusterClient {
    /// Connects to PD's leader by way of `endpoints`, which are tried for `patience`, and at least
    /// once each.
    ///
    /// # Errors
    /// No endpoint names a leader that answers.
    pub async fn connect(
        dialer: Box<dyn ClusterDialer>,
        endpoints: Vec<String>,
        patience: Duration,
    ) -> Result<Self> {
        let (cluster_id, held, known) = Default::default();
        let client = Self { dialer, endpoints, cluster_id, held, known };
        let mut backoff = Backoff::within(patience);
        while let Err(error) = client.pd_leader().await {
            backoff.after(error).await?;
        }
        Ok(client)
    }

    /// The id that PD gives the cluster.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id.get()
    }

    /// `address` with the scheme that is in use, in place of its own.
    fn url_of(&self, address: &str) -> String {
        let address = address.split_once("://").map_or(address, |(_, address)| address);
        format!("{}{}", self.known.borrow().scheme, address.trim_end_matches('/'))
    }
}

impl fmt::Debug for ClusterClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterClient").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}
