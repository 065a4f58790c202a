//! The transport's configuration and limits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_node::PeerInfo;
use quorate_raft::NodeId;

use crate::stream::Tls;

/// The configuration of a transport.
#[derive(Clone, Debug)]
pub struct Config {
    /// Id of this member, which peers expect in its handshakes.
    pub me: NodeId,
    /// The cluster id. Peers of another cluster are refused.
    pub cluster_id: u64,
    /// This member's peer info, sent in handshakes.
    pub peer_info: PeerInfo,
    /// This member's advertised `host:port`, until [`Transport::meet`](crate::Transport::meet)
    /// supplies one. Empty if the peers already know it.
    pub address: String,
    /// Addresses to listen on: `host:port` or, here and in every other address,
    /// `https://host:port`, `unix://PATH` or `unixs://PATH`.
    pub listen: Vec<String>,
    /// The other members and their `host:port`. Host names are resolved again at every dial.
    pub peers: BTreeMap<NodeId, String>,
    /// The TLS settings for `https://` and `unixs://` addresses. Without them such a peer is not
    /// reached.
    pub tls: Option<Arc<Tls>>,
    /// Size and time limits that hold for every peer.
    pub limits: Limits,
}

/// Limits of a transport. The defaults fit a cluster in one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest frame sent or accepted, in bytes.
    pub frame_bytes_max: usize,
    /// The size from which bodies are compressed if that saves space, in bytes. `usize::MAX`
    /// disables compression.
    pub compressed_bytes_min: usize,
    /// Compression is used only on connections whose recent ping round trip is at least this. Zero
    /// compresses on all.
    pub compressed_round_trip_min: Duration,
    /// Sends messages as HTTP requests with JSON bodies. Both encodings are then accepted from
    /// peers. It needs the feature `http`.
    pub speaks_http: bool,
    /// The maximum number of messages queued for one connection.
    pub queue_messages_max: usize,
    /// The maximum number of bytes queued for one connection.
    pub queue_bytes_max: usize,
    /// The maximum number of inbound connections that have not completed the handshake; the oldest
    /// is evicted first. A known peer keeps only its newest connection per lane.
    pub unauthenticated_max: usize,
    /// The timeout for the whole handshake.
    pub handshake_wait: Duration,
    /// The minimum interval between log lines about unauthenticated connections; the rest are
    /// counted.
    pub unauthenticated_logged_every: Duration,
    /// A connection without a sign of life for this long is closed. Pings, pongs and the receipts
    /// for arriving bytes keep a healthy one active.
    pub idle_wait_max: Duration,
    /// A handshake or a pong that cannot be written for this long ends the connection.
    pub write_wait_max: Duration,
    /// The interval between pings on a connection.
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
