//! Authentication where members crash and act by themselves.

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, ROOT},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{AuthUserGrantRoleRequest, LeaseGrantRequest},
};

use crate::testing::Cluster;

/// A cluster with one lease of two seconds, and its leader.
pub(super) fn guarded() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    for command in [
        Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 2 }),
        AuthChange::UserAdd(User { name: ROOT.into(), ..User::default() }).into(),
        AuthChange::UserGrantRole(AuthUserGrantRoleRequest {
            user: ROOT.into(),
            role: ROOT.into(),
        })
        .into(),
        AuthChange::Enable(true).into(),
    ] {
        cluster.propose(leader, &command).unwrap();
    }
    (cluster, leader)
}

#[test]
fn member_that_starts_alone_still_checks_callers() {
    let (mut cluster, leader) = guarded();
    cluster.crash_all();
    assert!(cluster.handle(leader).reader().access(None).is_err());
}

#[test]
fn leases_end_while_authentication_is_on() {
    let (mut cluster, leader) = guarded();
    assert!(cluster.handle(leader).reader().lease(1).unwrap().is_some());
    cluster.run_until(|cluster| cluster.handle(leader).reader().lease(1).unwrap().is_none());
}
