//! How many keys there are, for `/metrics`.
//!
//! The state does not hold the number, and a start does not read all keys. So a job counts them
//! once, when the number is first asked for after a start or a snapshot, and the apply side adds
//! what has changed since.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_etcd_kv::Reader;
use quorate_etcd_proto::etcdserverpb::RangeRequest;

use super::Shared;

/// The key count, shared by the apply side, the counting job and `/metrics`.
#[derive(Debug)]
pub(crate) struct SharedKeyCount(Mutex<KeyCount>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyCount {
    Unknown,
    /// The apply side is to begin the job.
    Wanted,
    /// A job is counting the state at `revision`, since which the count has changed by `more`.
    Counting {
        revision: i64,
        more: i64,
    },
    Known(i64),
}

impl SharedKeyCount {
    pub(crate) fn new(reader: &Reader) -> Self {
        let is_empty = reader.revision() <= 1;
        Self(Mutex::new(if is_empty { KeyCount::Known(0) } else { KeyCount::Unknown }))
    }

    /// Adds the change in the number of keys from an applied run.
    pub(crate) fn add(&self, keys: i64) {
        if let KeyCount::Counting { more: sum, .. } | KeyCount::Known(sum) = &mut *self.0.lock() {
            *sum += keys;
        }
    }

    /// Discards the count, because the state was replaced.
    pub(crate) fn forget(&self) {
        *self.0.lock() = KeyCount::Unknown;
    }

    fn counted(&self, at: i64, keys: Option<i64>) {
        let mut count = self.0.lock();
        if let KeyCount::Counting { revision, more } = *count
            && revision == at
        {
            *count = keys.map_or(KeyCount::Unknown, |keys| KeyCount::Known(keys + more));
        }
    }
}

/// The count if it is known; otherwise requests it.
pub(crate) fn get(shared: &Shared) -> Option<i64> {
    let mut count = shared.keys.0.lock();
    if *count == KeyCount::Unknown {
        *count = KeyCount::Wanted;
        shared.replica.wake_machine();
    }
    if let KeyCount::Known(keys) = *count { Some(keys) } else { None }
}

/// Starts the counting job if requested. The apply side calls it with its newest state.
pub(crate) fn begin_if_wanted(shared: &Arc<Shared>, reader: Reader) {
    let mut count = shared.keys.0.lock();
    let revision = reader.revision();
    if *count != KeyCount::Wanted {
        return;
    }
    *count = KeyCount::Counting { revision, more: 0 };
    drop(count);
    let server = Arc::clone(shared);
    let job = move || {
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        server.keys.counted(revision, reader.range(&all).ok().map(|found| found.count));
    };
    if shared.host.jobs.run("count", Box::new(job)).is_err() {
        shared.keys.forget();
    }
}
