//! Who the members are, and the limits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_node::PeerInfo;
use quorate_raft::NodeId;

use crate::stream::Tls;

/// What a transport needs to know.
#[derive(Clone, Debug)]
pub struct Config {
    /// Id of this member, which peers expect in its handshakes.
    pub me: NodeId,
    /// The cluster: peers of any other are refused.
    pub cluster_id: u64,
    /// What this member says of itself.
    pub peer_info: PeerInfo,
    /// Where the others find this member at first, `host:port`, until
    /// [`Transport::meet`](crate::Transport::meet) tells; empty: they know.
    pub address: String,
    /// Addresses to listen on: `host:port` or, here and wherever one is named, `https://host:port`,
    /// `unix://PATH` or `unixs://PATH`.
    pub listen: Vec<String>,
    /// The other members and where they listen, `host:port`. Names are looked up again at every
    /// attempt.
    pub peers: BTreeMap<NodeId, String>,
    /// For addresses with `https://` or `unixs://`; without it all connections are plain.
    pub tls: Option<Arc<Tls>>,
    /// Sizes and times that no peer can exceed.
    pub limits: Limits,
}

/// Limits of a transport. The defaults fit a cluster in one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest frame sent or taken, in bytes.
    pub frame_bytes_max: usize,
    /// Larger bodies are compressed where that saves something, in bytes; `usize::MAX`: none is.
    pub compressed_bytes_min: usize,
    /// They are only compressed on a connection whose pings have lately taken so long; zero: on
    /// all.
    pub compressed_round_trip_min: Duration,
    /// Messages go out as HTTP requests with JSON bodies. Whatever the others do is understood.
    pub speaks_http: bool,
    /// Messages that wait for one connection, at most.
    pub queue_messages_max: usize,
    /// Bytes that wait for one connection, at most.
    pub queue_bytes_max: usize,
    /// Connections from outside that have not said who they are, at most: the oldest makes room for
    /// another one. Of each known peer there is one for each lane: the newest.
    pub unauthenticated_max: usize,
    /// How long the other side may take to say who it is, in all.
    pub handshake_wait: Duration,
    /// The least time between log lines about unauthenticated connections; the rest are counted.
    pub unauthenticated_logged_every: Duration,
    /// A connection that brings nothing for this long is closed; pings make sure that a good one
    /// does not.
    pub idle_wait_max: Duration,
    /// A write that makes no progress for this long ends the connection.
    pub write_wait_max: Duration,
    /// How often a connection is pinged.
    pub ping_interval: Duration,
    /// The pause after the first failed dial; it doubles with each.
    pub redial_wait_min: Duration,
    /// The longest pause between dials.
    pub redial_wait_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame_bytes_max: 64 << 20,
            compressed_bytes_min: 512,
            compressed_round_trip_min: Duration::ZERO,
            speaks_http: false,
            queue_messages_max: 4096,
            queue_bytes_max: 64 << 20,
            unauthenticated_max: 64,
            handshake_wait: Duration::from_secs(1),
            unauthenticated_logged_every: Duration::from_secs(1),
            idle_wait_max: Duration::from_secs(5),
            write_wait_max: Duration::from_secs(5),
            ping_interval: Duration::from_secs(1),
            redial_wait_min: Duration::from_millis(2),
            redial_wait_max: Duration::from_millis(500),
        }
    }
}
