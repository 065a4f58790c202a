//! The log position of the latest change of users and roles.

use parking_lot::Mutex;
use quorate_etcd_kv::Reader;
use quorate_raft::Index;

/// An upper bound on the log index of the latest change of users and roles.
#[derive(Debug, Default)]
pub(crate) struct AuthIndex(Mutex<Option<((bool, u64), Index)>>);

impl AuthIndex {
    /// The bound, given the newest state. The more often it is called, the tighter that is.
    pub(crate) fn observe(&self, reader: &Reader) -> Index {
        let version = (reader.auth().is_enabled(), reader.auth().revision());
        let mut known = self.0.lock();
        known.take_if(|(seen, _)| *seen != version);
        known.get_or_insert((version, Index(reader.applied().index))).1
    }
}
