//! Rounds whose Raft steps run on the workers.

use std::sync::mpsc;

use quorate_tikv_store::{RegionStatus, StoreHandle, describe_packet};

use crate::rig::{Rig, STEP, put_command, route};

type Leader = (StoreHandle, RegionStatus);

fn keys() -> Vec<String> {
    (10..30).map(|key| key.to_string()).collect()
}

/// Three stores with an idle region for each key.
fn rig(workers: usize) -> Rig {
    let mut rig = Rig::new(3, &keys());
    (rig.config.apply_workers, rig.config.parallel_steps_min) = (workers, 8);
    rig.config.election_timeout = 10 * rig.config.heartbeat_interval;
    rig.config.waits_full_timeout = true;
    let mut rig = rig.started(3);
    rig.until(|rig| rig.is_quiet().then_some(()));
    rig
}

/// Writes `value` to each region, and then reads it. Returns the numbers of appends and heartbeats.
/// Too little time passes for a periodic heartbeat.
fn write_and_read_all(rig: &mut Rig, leaders: &[(Leader, String)], value: &str) -> [usize; 2] {
    let (done, answers) = mpsc::channel();
    let mut counts = [0; 2];
    for is_read in [false, true] {
        for ((handle, status), key) in leaders {
            let done = done.clone();
            let key = key.clone();
            let value = value.to_owned();
            if is_read {
                handle.read(route(status), move |it| {
                    let found = it.unwrap().view.get(quorate_engine::Table("left"), key.as_bytes());
                    done.send(found.unwrap() == Some(value.into())).unwrap();
                });
            } else {
                let command = put_command(&key, &value);
                handle.write(route(status), &command, move |it| done.send(it.is_ok()).unwrap());
            }
        }
        for _ in 0..4 {
            rig.step(STEP / 100);
            for text in rig.delivered.iter().map(|packet| describe_packet(packet)) {
                counts[0] += text.matches("AppendEntries {").count();
                counts[1] += text.matches("Heartbeat {").count();
            }
        }
        assert_eq!(answers.try_iter().collect::<Vec<_>>(), [true; 20]);
    }
    counts
}

#[test]
fn workers_need_no_more_rounds_or_messages_than_one_thread() {
    let [alone, shared] = [1, 4].map(|workers| {
        let mut rig = rig(workers);
        let leaders: Vec<_> = (3..).zip(keys()).map(|(id, key)| (rig.leader(id), key)).collect();
        write_and_read_all(&mut rig, &leaders, "1");
        let parallel_rounds =
            |rig: &Rig| -> u64 { (1..=3).map(|id| rig.handle(id).stats().parallel_rounds).sum() };
        let before = parallel_rounds(&rig);
        let counts = write_and_read_all(&mut rig, &leaders, "2");
        assert_eq!(parallel_rounds(&rig) > before, workers > 1);
        rig.until(|rig| rig.is_quiet().then_some(()));
        counts
    });
    assert_eq!([alone, shared], [[40, 20]; 2]);
}

/// Hibernation empties the cache of entries, and workers do not read the log.
#[test]
fn lagging_store_catches_up_from_the_log_in_parallel_rounds() {
    let mut rig = rig(4);
    rig.stop(3);
    for (region, key) in (3..).zip(keys()) {
        rig.put(region, &key, "1");
    }
    rig.until(|rig| rig.is_quiet().then_some(()));
    rig.start(3).unwrap();
    rig.until(|rig| (rig.handle(3).stats().commands_applied == 20).then_some(()));
    let stats = rig.handle(3).stats();
    assert!(stats.parallel_rounds > 0 && stats.snapshots_installed == 0, "{stats:?}");
}
