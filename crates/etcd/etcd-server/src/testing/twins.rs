//! Two clusters with the same ids, for the tests of each mode.

use std::collections::BTreeMap;

use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_host::{OldCopyGuard, SYSTEM_GROUP};
use quorate_node::Admission;
use quorate_raft::NodeId;
use quorate_vfs::MemoryVfs;

use super::Cluster;

const FIRST: usize = 0;
const WIPED: usize = 1;
const LATE: usize = 2;

impl Cluster {
    /// Two members admit each other, as at the start of a connection.
    pub fn introduce(&self, one: usize, other: usize) {
        for (door, peer) in [(one, other), (other, one)] {
            let peer = self.handle(peer);
            let admission = self.handle(door).admits(peer.membership().me, peer.peer_info());
            assert_eq!(admission, Admission::Admitted);
        }
    }

    /// The peers that a member ignores as another cluster's, each with the member that was in both.
    pub fn foreign_peers(&self, number: usize) -> BTreeMap<NodeId, NodeId> {
        OldCopyGuard::of(self.handle(number).host()).foreign_peers()
    }

    /// Has a member acknowledge a write with each of the two others, from two directories. Checks
    /// that those two then ignore each other. The first may have applied nothing, or may crash.
    pub fn assert_twins_stay_apart(config: &ServerConfig, applies: bool, crashes: bool) {
        let mut cluster = Self::unmet(3, config);
        let [first, wiped, late] =
            [FIRST, WIPED, LATE].map(|it| cluster.handle(it).membership().me);
        if !applies {
            cluster.hung.insert(FIRST);
        }
        cluster.write_without(LATE, FIRST);
        if crashes {
            cluster.crash(FIRST);
        }
        cluster.put_back(WIPED, MemoryVfs::new());
        cluster.write_without(FIRST, LATE);
        // The first member no longer leads after this.
        cluster.pass_ms(3_000);

        let last = |cluster: &Self| cluster.members[FIRST].raft.view(SYSTEM_GROUP).unwrap().last;
        let before = last(&cluster);
        cluster.cut = [WIPED].into();
        cluster.introduce(FIRST, LATE);
        cluster.pass_ms(5_000);
        let case = format!("applies: {applies}, crashes: {crashes}");
        assert_eq!(cluster.foreign_peers(FIRST), BTreeMap::from([(late, wiped)]), "{case}");
        assert_eq!(cluster.foreign_peers(LATE), BTreeMap::from([(first, wiped)]), "{case}");
        assert_eq!(last(&cluster), before, "{case}");
    }

    fn write_without(&mut self, absent: usize, partner: usize) {
        self.cut = [absent].into();
        self.introduce(WIPED, partner);
        self.run_until(|cluster| cluster.handle(WIPED).serves());
        let put = PutRequest { key: format!("with {partner}").into(), ..PutRequest::default() };
        self.propose(WIPED, &Command::Put(put)).unwrap();
    }
}
