//! An operator puts an older copy of a member's own data directory back.

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;

use crate::testing::Cluster;

/// The member must report the lost entries, and get them without a change of leader.
#[test]
fn older_copy_of_a_disk_is_reported_and_catches_up() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let put = |cluster: &mut Cluster, keys: std::ops::Range<u8>| {
        for key in keys {
            let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
            cluster.propose(leader, &Command::Put(request)).unwrap();
        }
    };
    put(&mut cluster, 0..5);
    cluster.pass_ms(200);
    let older = cluster.copy_disk(follower);
    put(&mut cluster, 5..20);
    cluster.pass_ms(200);
    cluster.put_back(follower, older);
    cluster.pass_ms(500);
    assert_eq!(cluster.leader(), leader, "the leader that it had acknowledged to still leads");
    let revisions = [leader, follower].map(|member| cluster.handle(member).reader().revision());
    assert_eq!(revisions, [21, 21]);
    for member in [leader, follower] {
        let status = cluster.handle(member).status();
        assert!(status.errors.is_empty(), "it serves: {:?}", status.errors);
        let expected = "an older copy of its data directory was put back";
        assert!(status.warnings.iter().any(|warning| warning.contains(expected)), "{member}");
    }
}
