//! Links on which every packet waits for several election timeouts.

use std::collections::VecDeque;

use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::RegionOrder;

use crate::rig::{Rig, STEP, put_command, route};

/// Five election timeouts.
const DELAY_STEPS_MAX: usize = 200;

/// Whether store 2 still follows store 1, after the delay of the `congested` stores' links has
/// slowly grown under writes.
fn keeps_leader(congested: &[u32], level: u8) -> bool {
    let mut rig = Rig::new(3, &[]);
    rig.config.waits_full_timeout = true;
    let mut rig = rig.started(3);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(200);
    let (handle, status) = rig.leader(2);
    (1..=3).for_each(|store| rig.handle(store).set_feature_level(level));
    let mut delayed = VecDeque::new();
    for step in 0..5 * DELAY_STEPS_MAX {
        if step % 8 == 0 {
            handle.write(route(&status), &put_command("a", "1"), drop);
        }
        for (from, running) in &mut rig.running {
            running.elapsed += STEP;
            running.store.round(running.elapsed).unwrap();
            running.ports.run_jobs();
            for (to, packet) in running.ports.packets.lock().drain(..) {
                if congested.contains(from) || congested.contains(&to.0) {
                    delayed.push_back((
                        step + (step / 4).min(DELAY_STEPS_MAX),
                        *from,
                        to.0,
                        packet,
                    ));
                } else {
                    delayed.push_front((0, *from, to.0, packet));
                }
            }
        }
        while let Some((_, from, to, packet)) = delayed.pop_front_if(|it| it.0 <= step) {
            rig.handle(to).receive(StoreId(from), packet);
        }
    }
    let mut replicas = rig.running[&2].store.replicas().map(|it| it.status);
    let seen = replicas.find(|it| it.descriptor.id == RegionId(2)).unwrap();
    (seen.term, seen.leader) == (status.term, status.leader)
}

#[test]
fn congested_leader_is_replaced_from_level_8_on() {
    assert!(!keeps_leader(&[1], 8));
    assert!(keeps_leader(&[1], 7));
}

#[test]
fn leader_stays_if_the_prompt_voters_are_no_quorum() {
    assert!(keeps_leader(&[1, 2], 8));
}
