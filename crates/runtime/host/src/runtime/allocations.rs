//! The budget of allocations for proposals, from the queue through Raft and the log to the state
//! machine. It includes those of the disk in memory.

use std::sync::Arc;

use quorate_node::Scope;

use crate::{
    ApplyLoop,
    testing::{CallingMachine, SteppedProcess},
};

/// The allocations of one batch of `proposals` at a sole voter, on average.
fn allocations(proposals: u64) -> u64 {
    const BATCHES: u64 = 50;
    let SteppedProcess { mut raft, log, groups, .. } = SteppedProcess::leading();
    let replica = &groups[0].replica;
    let pending = &groups[0].pending;
    let mut apply = ApplyLoop::new(Arc::clone(replica), CallingMachine::new(replica, |_| Ok(())));
    let mut batch = || {
        for _ in 0..proposals {
            replica.propose(pending, &[7; 256], Scope::Anywhere, None);
        }
        raft.round().unwrap();
        log.round();
        raft.round().unwrap();
        apply.round().unwrap();
    };
    (0..BATCHES).for_each(|_| batch());
    let before = replica.status.applied();
    let counted = allocation_counter::measure(|| (0..BATCHES).for_each(|_| batch()));
    assert_eq!(replica.status.applied() - before, BATCHES * proposals);
    counted.count_total / BATCHES
}

#[test]
fn proposals_allocate_by_the_batch() {
    let [lone, hundred] = [1, 100].map(allocations);
    assert!(lone <= 12 && hundred <= 20, "{lone} for one proposal, {hundred} for a hundred");
}
