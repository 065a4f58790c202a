//! Records when single proposals pass the loops of this process, for traces.
//!
//! Nothing travels with an entry: a loop finds the timed proposals in its batch by their envelopes.
//! While none is timed, that costs one atomic load per batch.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use quorate_node::{Entry, Envelope};
use quorate_raft::{EntryKind, GroupId, NodeId};

use crate::env::Clock;

/// A point on a proposal's way through the process that made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
    /// It is offered to the Raft loop.
    Proposed,
    /// The log loop begins to write its batch.
    Writing,
    /// The batch is written, and its sync begins.
    Syncing,
    /// The sync has returned.
    Synced,
    /// It is committed and durable here, and goes to the apply loop.
    Committed,
    /// The state machine begins its run.
    Applying,
    /// The run is applied.
    Applied,
}

type Moments = Mutex<[Option<Instant>; Milestone::Applied as usize + 1]>;

/// Times one proposal, until it is dropped.
#[derive(Debug)]
pub struct Stopwatch {
    stopwatches: Arc<Stopwatches>,
    proposal: (GroupId, u64),
    moments: Arc<Moments>,
}

impl Stopwatch {
    pub(crate) fn start(stopwatches: &Arc<Stopwatches>, group: GroupId, sequence: u64) -> Self {
        let proposal = (group, sequence);
        let moments = Arc::<Moments>::default();
        TimedProposals { clock: &stopwatches.clock, found: vec![Arc::clone(&moments)] }
            .reach(Milestone::Proposed);
        let mut running = stopwatches.running.lock();
        running.insert(proposal, Arc::clone(&moments));
        stopwatches.any_runs.store(true, Relaxed);
        Self { stopwatches: Arc::clone(stopwatches), proposal, moments }
    }

    /// When the proposal reached `milestone`. `None` if it has not, or if time is simulated.
    pub fn at(&self, milestone: Milestone) -> Option<Instant> {
        *self.moments.lock().get(milestone as usize)?
    }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        let mut running = self.stopwatches.running.lock();
        running.remove(&self.proposal);
        self.stopwatches.any_runs.store(!running.is_empty(), Relaxed);
    }
}

/// The stopwatches of a process, by group and sequence number: at most one for each pending
/// proposal.
#[derive(Debug)]
pub(crate) struct Stopwatches {
    me: NodeId,
    clock: Clock,
    /// Written under the lock. The queues that carry a proposal to a loop order the store before
    /// that loop's load.
    any_runs: AtomicBool,
    running: Mutex<HashMap<(GroupId, u64), Arc<Moments>>>,
}

impl Stopwatches {
    pub(crate) fn new(me: NodeId, clock: Clock) -> Self {
        Self { me, clock, any_runs: AtomicBool::default(), running: Mutex::default() }
    }

    /// Finds the timed proposals among `entries`.
    pub(crate) fn among<'e>(
        &self,
        entries: impl Iterator<Item = (GroupId, &'e Entry)>,
    ) -> TimedProposals<'_> {
        let mut found = Vec::new();
        if self.any_runs.load(Relaxed) {
            let running = self.running.lock();
            let commands = entries.filter(|(_, entry)| entry.meta.kind != EntryKind::Membership);
            found.extend(commands.filter_map(|(group, entry)| {
                let envelope = Envelope::open(&entry.payload).ok();
                let own = envelope.filter(|envelope| envelope.origin == self.me)?;
                running.get(&(group, own.sequence)).cloned()
            }));
        }
        TimedProposals { clock: &self.clock, found }
    }
}

/// The timed proposals of one batch.
pub(crate) struct TimedProposals<'h> {
    clock: &'h Clock,
    found: Vec<Arc<Moments>>,
}

impl TimedProposals<'_> {
    /// Records that the proposals reach `milestone` now. If one passes again, as under a new
    /// leader, its later milestones are cleared.
    pub(crate) fn reach(&self, milestone: Milestone) {
        if self.found.is_empty() {
            return;
        }
        let now = self.clock.instant(self.clock.now());
        for moments in &self.found {
            if let Some([reached, later @ ..]) = moments.lock().get_mut(milestone as usize..) {
                *reached = now;
                later.fill(None);
            }
        }
    }
}
