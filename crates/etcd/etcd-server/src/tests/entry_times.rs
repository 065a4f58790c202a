//! The times in the members' feeds, whose clocks all differ.

use quorate_etcd_api::{backend::Backend, feed::FeedClock};
use quorate_etcd_kv::{COMMAND_VERSION, Command, FEATURE_LEVEL_RECORDS};
use quorate_etcd_proto::etcdserverpb::PutRequest;

use crate::testing::{Cluster, at_level};

/// The clock of the member with this number, which always shows 100 more.
#[derive(Debug)]
struct Stopped(usize);

impl FeedClock for Stopped {
    fn wall_ms(&self) -> u64 {
        100 + self.0 as u64
    }
}

/// The time that each member gives a put which is sent to the member `asked`.
fn times_of_put(cluster: &mut Cluster, asked: usize) -> [u64; 3] {
    let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    cluster.pass_ms(500);
    let before = cluster.handle(asked).feed().unwrap().buffer().head();
    cluster.propose(asked, &put).unwrap();
    cluster.pass_ms(500);
    [0, 1, 2].map(|number| {
        let slice = cluster.handle(number).feed().unwrap().buffer().read(before, usize::MAX);
        slice.unwrap().into_batch().unwrap().entries[0].time_ms
    })
}

fn set_clocks(cluster: &Cluster) {
    for number in 0..3 {
        let handle = cluster.handle(number);
        handle.feed().unwrap().date_by(Box::new(Stopped(number)));
        handle.feed().unwrap().buffer().start();
    }
}

#[test]
fn members_record_their_leaders_time_from_its_feature_level_on() {
    let mut cluster = Cluster::new(3, &at_level(FEATURE_LEVEL_RECORDS - 1));
    set_clocks(&cluster);
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    assert_eq!(times_of_put(&mut cluster, leader), [100, 101, 102]);

    let handle = cluster.handle(leader);
    cluster.wait(handle.raise_level(None, COMMAND_VERSION.into())).unwrap();
    drop(handle);
    for asked in 0..3 {
        assert_eq!(times_of_put(&mut cluster, asked), [Stopped(leader).wall_ms(); 3]);
    }

    cluster.crash_all();
    set_clocks(&cluster);
    let leader = cluster.leader();
    assert_eq!(times_of_put(&mut cluster, (leader + 1) % 3), [Stopped(leader).wall_ms(); 3]);
}
