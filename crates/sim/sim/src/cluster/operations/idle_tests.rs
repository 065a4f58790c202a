//! The duties that an idle member keeps on time, although its tasks rest.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use quorate_assembly::Volumes;
use quorate_etcd_kv::COMMAND_VERSION;
use quorate_vfs::Faults;

use super::{Deployment, flags::ARCHIVE};
use crate::{cluster::plan::SECOND, network::BucketFault};

/// One idle member with an archive and the default intervals.
fn idle_member() -> Deployment {
    let mut deployment = Deployment::new(0, 0);
    let flags = &mut deployment.flags;
    (flags.size, flags.level, flags.limits) = (1, COMMAND_VERSION, None);
    (flags.has_archive, flags.has_regions, flags.advice) = (true, false, "off");
    deployment.bootstrap().unwrap();
    deployment.datacenter.pass(80 * SECOND).unwrap();
    assert!(is_idle(&deployment));
    deployment
}

fn is_idle(deployment: &Deployment) -> bool {
    deployment.datacenter.process(0).unwrap().handle().host().idleness.is_idle()
}

/// For each of the next seconds, whether the member calls its target, which has this fault.
fn calls(deployment: &mut Deployment, seconds: usize, fault: Option<BucketFault>) -> Vec<bool> {
    let was_called = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&was_called);
    let note = move || {
        seen.store(true, Relaxed);
        fault
    };
    deployment.datacenter.network.set_archive_faults(ARCHIVE, Some(Box::new(note)));
    let second = |_| {
        deployment.datacenter.pass(SECOND).unwrap();
        was_called.swap(false, Relaxed)
    };
    (0..seconds).map(second).collect()
}

#[test]
fn failed_round_of_the_archive_is_repeated_in_each_interval() {
    let mut deployment = idle_member();
    let calls = calls(&mut deployment, 35, Some(BucketFault::Refused));
    assert!(calls[15..].windows(3).all(|it| it.contains(&true)), "{calls:?}");
    assert!(is_idle(&deployment));
}

#[test]
fn archive_is_read_back_at_its_usual_pace() {
    let mut deployment = idle_member();
    // A pass begins every ten minutes, and ends at the last change.
    deployment.datacenter.pass(360 * SECOND).unwrap();
    deployment.write().unwrap();
    let calls = calls(&mut deployment, 200, None);
    assert!(calls.windows(8).any(|it| it == [true; 8]), "no pass has a step in each second");
    assert!(calls.windows(7).any(|it| it == [false; 7]), "the target is never left alone");
}

#[test]
fn disk_that_another_program_fills_is_noticed_within_a_second() {
    // The member's other tasks run in every fifth second.
    for phase in 0..2 {
        let mut deployment = idle_member();
        deployment.datacenter.pass(phase * 2 * SECOND).unwrap();
        let disk = &deployment.datacenter.node(0).unwrap().disk;
        let capacity_bytes = Some(disk.bytes_in("".as_ref()) * 21 / 20);
        disk.set_faults(Faults { capacity_bytes, ..Faults::default() });
        deployment.datacenter.pass(SECOND * 12 / 10).unwrap();
        let process = &deployment.datacenter.process(0).unwrap().member.process;
        assert!(process.config.disk.keys.level().is_full());
        assert!(!is_idle(&deployment));
    }
}
