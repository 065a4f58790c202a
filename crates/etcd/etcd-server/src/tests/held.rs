//! A request's resources are released with its answer.

use std::sync::{Arc, atomic::AtomicU64};

use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_host::{SYSTEM_GROUP, Waiter, oneshot::Slot};
use quorate_node::Scope;
use quorate_raft::Role;
use quorate_vfs::MemoryVfs;

use crate::handle::{held_by_apply, held_by_raft};
use crate::start::Started;
use crate::testing;

/// What is held shows while it is held, and is gone with its answer.
#[test]
fn a_proposal_is_held_until_it_is_answered() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = testing::started(&vfs, &now, ServerConfig::default());
    let held = |server: &Started| {
        let all = [server.handle.held(), held_by_raft(&server.raft), held_by_apply(&server.apply)]
            .concat();
        all.into_iter().filter(|(_, count)| *count > 0).collect::<Vec<_>>()
    };
    testing::run_until(&mut server, &now, |server| {
        server.raft.view(SYSTEM_GROUP).is_some_and(|view| view.role == Role::Leader)
    });
    testing::run_until(&mut server, &now, |server| held(server).is_empty());
    let request = PutRequest { key: "k".into(), ..PutRequest::default() };
    let waiter = Waiter::Task(Slot::here());
    server.handle.0.propose(&Command::Put(request), Scope::Anywhere, Some(waiter));
    assert_eq!(held(&server), [("waiting proposals", 1), ("inputs of the Raft side", 1)]);
    testing::run_until(&mut server, &now, |server| held(server).is_empty());
}
