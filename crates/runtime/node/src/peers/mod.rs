//! What a node exchanges with other nodes, and what it knows about them.
//!
//! `message` is the wire vocabulary. `registry` pins each peer to its data directory. `liveness`
//! detects failed nodes on behalf of quiet groups. `send_window` limits unacknowledged bytes on a
//! link of unknown speed.

mod liveness;
mod message;
mod pacing;
mod registry;
mod send_window;

pub(crate) use liveness::Liveness;
pub use message::{PeerMessage, SnapshotProgress};
pub(crate) use pacing::{Pacer, PeerNews};
pub use registry::{Admission, DirectoryId, DirectoryMatch, PeerInfo, PeerRegistry};
pub use send_window::SendWindow;
