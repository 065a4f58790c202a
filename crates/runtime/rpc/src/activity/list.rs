//! The open connections, and the last closed ones that were slow or refused.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::SystemTime,
};

use parking_lot::Mutex;

use super::ClientActivity;
use crate::admission::ClientId;

/// The number of closed connections that are remembered.
const CLOSED_CLIENTS_MAX: usize = 500;
/// The number of open connections that are read while no other can open or close.
const SLICE_CLIENTS_MAX: usize = 256;

/// The connections of all listeners.
#[derive(Debug, Default)]
pub struct ClientList {
    open: Mutex<BTreeMap<ClientId, Arc<ClientActivity>>>,
    /// The newest first.
    closed: Mutex<VecDeque<Arc<ClientActivity>>>,
}

impl ClientList {
    /// The open connections, the oldest first. Those that open or close meanwhile may be missing.
    pub fn open(&self) -> impl Iterator<Item = Arc<ClientActivity>> {
        let last = self.open.lock().last_key_value().map_or(0, |(id, _)| *id);
        let mut next = 0;
        let slice = move || {
            let open = self.open.lock();
            let rest = open.range(next..).take_while(|(id, _)| **id <= last);
            let slice: Vec<_> = rest.take(SLICE_CLIENTS_MAX).map(|it| Arc::clone(it.1)).collect();
            next = slice.last()?.id + 1;
            Some(slice)
        };
        std::iter::from_fn(slice).flatten()
    }

    /// The last closed connections that had a slow or a refused call, the newest first.
    pub fn closed(&self) -> Vec<Arc<ClientActivity>> {
        self.closed.lock().iter().cloned().collect()
    }

    pub(crate) fn insert(&self, activity: &Arc<ClientActivity>) {
        self.open.lock().insert(activity.id, Arc::clone(activity));
    }

    pub(crate) fn close(&self, activity: &Arc<ClientActivity>) {
        let is_notable = {
            let mut record = activity.record.lock();
            record.closed_at = Some(SystemTime::now());
            record.slow_calls > 0 || record.refusals() > 0
        };
        if self.open.lock().remove(&activity.id).is_some() && is_notable {
            let mut closed = self.closed.lock();
            closed.truncate(CLOSED_CLIENTS_MAX - 1);
            closed.push_front(Arc::clone(activity));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClientInfo, ClientTransport,
        activity::{RefusalKind, RequestFacts},
    };

    #[test]
    fn only_the_last_refused_connections_are_remembered() {
        let transport = Arc::new(ClientTransport::default());
        let list = &transport.metrics.clients;
        let _in_process = transport.connect(ClientInfo::default());
        let connect = |_| transport.connect_listed(ClientInfo::default(), None);
        let connections: Vec<_> = (0..1200).map(connect).collect();
        assert!(list.open().map(|it| it.id).eq(1..=1200));
        for connection in connections.into_iter().filter(|it| it.id % 2 == 0) {
            connection.activity.record_refusal(RefusalKind::Denied, RequestFacts::default(), "no");
        }
        assert_eq!(list.open().count(), 0);
        let newest = (1..=600).rev().map(|half| 2 * half).take(CLOSED_CLIENTS_MAX);
        assert!(list.closed().iter().map(|it| it.id).eq(newest));
    }
}
