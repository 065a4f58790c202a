//! Bounds the connections that have not completed the handshake, and the log lines about them.

use std::{
    collections::VecDeque,
    net::Shutdown,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use quorate_node::Throttle;
use socket2::Socket;

/// The connections of one transport that have not completed the handshake.
#[derive(Debug, Default)]
pub(crate) struct UnauthenticatedConnections {
    /// Oldest first.
    waiting: Mutex<VecDeque<(u64, Arc<Socket>)>>,
    numbers: AtomicU64,
    lines: Mutex<Throttle>,
}

impl UnauthenticatedConnections {
    /// Adds a connection and returns its number. At `count_max` the oldest is closed: a real peer
    /// identifies itself at once, so the oldest is the least likely to be one.
    pub(crate) fn admit(&self, stream: Arc<Socket>, count_max: usize) -> u64 {
        let number = self.numbers.fetch_add(1, SeqCst);
        let mut waiting = self.waiting.lock();
        while waiting.len() >= count_max.max(1) {
            let Some((_, oldest)) = waiting.pop_front() else { break };
            // It may be closed already.
            let _ = oldest.shutdown(Shutdown::Both);
        }
        waiting.push_back((number, stream));
        number
    }

    /// Removes a connection that has authenticated or closed. `None`: it was already evicted.
    pub(crate) fn dismiss(&self, number: u64) -> Option<Arc<Socket>> {
        let mut waiting = self.waiting.lock();
        let place = waiting.iter().position(|(known, _)| *known == number)?;
        waiting.remove(place).map(|(_, stream)| stream)
    }

    /// Whether such a connection may be logged now; if so, how many lines were suppressed.
    pub(crate) fn may_log(&self, now_ns: u64, interval_ns: u64) -> Option<u64> {
        self.lines.lock().pass(now_ns, interval_ns)
    }

    /// The number of these connections.
    pub(crate) fn count(&self) -> usize {
        self.waiting.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn unauthenticated_connections_log_one_line_a_second() {
        let unauthenticated = UnauthenticatedConnections::default();
        let interval_ns =
            Limits::default().unauthenticated_logged_every.as_nanos().try_into().unwrap();
        let lines =
            (0..3_000).filter_map(|ms| unauthenticated.may_log(ms * 1_000_000, interval_ns));
        assert_eq!(lines.collect::<Vec<_>>(), [0, 999, 999]);
    }
}
