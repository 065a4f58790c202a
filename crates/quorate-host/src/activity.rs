//! What takes long enough to be counted while it is under way.

use std::sync::Arc;

use quorate_raft::{Mono, NodeId};

use crate::{Clock, Observed, Observer};

/// Something long that a process does with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// It sends one to this member.
    Sending(NodeId),
    /// It receives one from this member.
    Receiving(NodeId),
    /// It makes one its state.
    Installing,
}

/// An activity that has begun. It ends when this is dropped: given up, unless it was said to be done.
#[derive(Debug)]
pub(crate) struct UnderWay {
    activity: Activity,
    observer: Arc<dyn Observer>,
    clock: Clock,
    begun: Mono,
    is_done: bool,
}

impl UnderWay {
    pub(crate) fn begin(activity: Activity, observer: &Arc<dyn Observer>, clock: &Clock) -> Self {
        observer.observe(Observed::Began(activity));
        let (observer, clock) = (Arc::clone(observer), clock.clone());
        Self { activity, observer, begun: clock.now(), clock, is_done: false }
    }

    pub(crate) fn done(&mut self) {
        self.is_done = true;
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        let took = self.is_done.then(|| self.clock.elapsed(self.begun));
        self.observer.observe(Observed::Ended(self.activity, took));
    }
}
