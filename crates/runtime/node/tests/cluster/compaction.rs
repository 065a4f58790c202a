//! The exact extent of a log's compaction.

use quorate_node::{NodeEvent, Scope};
use quorate_raft::{Index, NodeId};

use crate::world::{GROUP, MS, World};

const NODE: NodeId = NodeId(1);
const LAST: u64 = 200;

/// A single node that has applied [`LAST`] entries and has no checkpoint. It compacts its log at
/// 60 entries, down to 10.
fn with_log() -> World {
    let mut world = World::new(1, 1, |_, group| {
        (group.snapshot_count, group.snapshot_catchup_entries) = (60, 10);
    });
    world.takes_checkpoints = false;
    world.run_until_led();
    while world.running[&NODE].machine().applied.index < Index(LAST) {
        world.propose(NODE, Scope::Anywhere);
        world.run(MS);
    }
    world
}

/// Reports a checkpoint, and returns the last compacted index.
fn checkpoint(world: &mut World, index: u64, log_bytes_max: u64) -> u64 {
    checkpoint_keeping(world, index, 0, log_bytes_max)
}

fn checkpoint_keeping(
    world: &mut World,
    index: u64,
    log_bytes_kept: u64,
    log_bytes_max: u64,
) -> u64 {
    let group = GROUP;
    let index = Index(index);
    let log_hold_bytes = 0;
    let event =
        NodeEvent::Checkpointed { group, index, log_bytes_kept, log_bytes_max, log_hold_bytes };
    world.give(NODE, event);
    world.run(10 * MS);
    world.running[&NODE].node.view(GROUP).unwrap().compacted.index.0
}

#[test]
fn log_is_compacted_by_count_and_only_behind_a_checkpoint() {
    let mut world = with_log();
    let compacted = [0, 59, 60, 109, 110].map(|index| checkpoint(&mut world, index, u64::MAX));
    assert_eq!(compacted, [0, 0, 50, 50, 100]);
}

#[test]
fn log_is_compacted_by_size_and_only_behind_a_checkpoint() {
    let mut world = with_log();
    assert_eq!(checkpoint(&mut world, 20, 0), 20);
    assert_eq!(checkpoint(&mut world, 52, 1 << 20), 20);
    // An entry has more than 8 bytes and fewer than 100.
    let compacted = checkpoint(&mut world, 52, 200);
    assert!((30..52).contains(&compacted), "{compacted}");
    assert_eq!(checkpoint(&mut world, 52, 1), 52);
}

#[test]
fn checkpoint_beyond_the_applied_index_compacts_no_further() {
    assert_eq!(checkpoint(&mut with_log(), LAST + 50, u64::MAX), LAST - 10);
    assert_eq!(checkpoint(&mut with_log(), LAST + 50, 0), LAST);
}

#[test]
fn kept_bytes_outlast_both_limits_until_they_are_withdrawn() {
    for log_bytes_max in [1, u64::MAX] {
        let mut world = with_log();
        assert_eq!(checkpoint_keeping(&mut world, LAST, 1 << 20, log_bytes_max), 0);
        // An entry counts for more than 72 bytes and fewer than 164.
        let kept = LAST - checkpoint_keeping(&mut world, LAST, 10_000, log_bytes_max);
        assert!((60..139).contains(&kept), "{kept}");
        assert!(checkpoint(&mut world, LAST, log_bytes_max) >= LAST - 10);
    }
}
