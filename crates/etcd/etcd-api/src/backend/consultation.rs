//! What a member that has paused learns from a peer, so that the operator's calls work there.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_etcd_proto::etcdserverpb::{AlarmMember, Member};

use super::ServerError;

/// The cluster after a peer's read barrier. That peer has the same users and roles as this member,
/// which may therefore check callers by its own state.
pub struct PeerView {
    /// The members.
    pub members: Vec<Member>,
    /// The raised alarms.
    pub alarms: Vec<AlarmMember>,
    /// Fetches a snapshot of that peer. Its pages count from 0, and are fetched once and in order.
    pub snapshot: PageSource,
}

/// Fetches the page with this number.
pub type PageSource = Box<dyn Fn(u64) -> FetchedPage + Send>;

/// A page that is on its way.
pub type FetchedPage = BoxFuture<'static, Result<SnapshotPage, ServerError>>;

/// A part of a peer's snapshot.
#[derive(Debug)]
pub struct SnapshotPage {
    /// Its bytes; none while the peer measures the snapshot.
    pub bytes: Bytes,
    /// The size of the whole snapshot, which an empty page need not know.
    pub size_bytes: u64,
    /// No page follows.
    pub is_last: bool,
}

impl fmt::Debug for PeerView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerView").field("members", &self.members).finish_non_exhaustive()
    }
}
