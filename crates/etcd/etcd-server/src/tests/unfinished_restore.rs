//! An operator's changes of the fact that keeps clients out of a restored cluster.

use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::{COMMAND_VERSION, Command, UnfinishedRestore};

use crate::testing::{Cluster, at_level};

#[test]
fn operator_cannot_close_a_cluster_as_a_restore_does() {
    let mut cluster = Cluster::new(1, &at_level(COMMAND_VERSION));
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    let mut set = |fact| {
        let handle = cluster.handle(leader);
        let command = Command::Setting(handle.reader().restore_step(fact).unwrap());
        let after_the_checks = async { Err(ServerError::Stopped) };
        cluster.wait(handle.propose(&command, after_the_checks)).unwrap_err()
    };
    for (awaits_members, loader) in [(true, None), (false, Some(1))] {
        let refusal = set(UnfinishedRestore { awaits_members, loader });
        assert!(format!("{refusal:?}").contains("only a restore sets"), "{refusal:?}");
    }
    assert!(matches!(set(UnfinishedRestore::default()), ServerError::Stopped));
}
