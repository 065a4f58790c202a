//! Counts of applied commands, in any mode of consensus.

use std::time::Duration;

use quorate_etcd_kv::{ApplyOutput, LeaseChange, Operations};
use quorate_etcd_proto::mvccpb::event::EventType;

use super::Metrics;

impl Metrics {
    /// Counts the changes of one applied batch. Returns the change in the number of keys.
    pub fn count_applied(&self, output: &ApplyOutput) -> i64 {
        self.count_operations(output.operations);
        let events = output.revisions.iter().flat_map(|revision| &revision.events);
        let mut puts = 0;
        let mut put_bytes = 0;
        let mut created = 0;
        let mut deletes: u64 = output.revisions.iter().map(|one| one.unlisted.count() as u64).sum();
        for event in events {
            if event.r#type == i32::from(EventType::Delete) {
                deletes += 1;
            } else if let Some(pair) = &event.kv {
                puts += 1;
                put_bytes += pair.key.len() + pair.value.len();
                created += i64::from(pair.version == 1);
            }
        }
        self.puts.add(puts);
        self.put_bytes.shift(0, put_bytes);
        for change in &output.leases {
            match change {
                LeaseChange::Granted { ttl, .. } => {
                    self.leases_granted.increment();
                    self.lease_ttl_seconds.observe(Duration::from_secs(ttl.unsigned_abs()));
                }
                LeaseChange::Revoked { .. } => self.leases_revoked.increment(),
                LeaseChange::Checkpointed { .. } => {}
            }
        }
        created - deletes.cast_signed()
    }

    pub(crate) fn count_operations(&self, operations: Operations) {
        self.inner_ranges.add(operations.ranges);
        self.deletes.add(operations.deletes);
        self.txns.add(operations.txns);
    }
}
