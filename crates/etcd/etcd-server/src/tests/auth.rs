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

#[test]
fn initial_auth_is_on_before_any_member_serves() {
    let config = ServerConfig { has_initial_auth: true, ..ServerConfig::default() };
    let all_serve = |cluster: &Cluster| {
        let serving = (0..3).map(|number| cluster.handle(number)).filter(crate::Handle::serves);
        serving.inspect(|it| assert!(it.has_auth())).count() == 3
    };
    // A power cut after each of the changes leaves the rest to the next start.
    for revision in 1..=3 {
        let mut cluster = Cluster::new(3, &config);
        cluster.run_until(|cluster| {
            all_serve(cluster) || cluster.handle(0).reader().auth().revision() >= revision
        });
        cluster.crash_all();
        cluster.run_until(all_serve);

        let leader = cluster.leader();
        cluster.propose(leader, &AuthChange::Enable(false).into()).unwrap();
        cluster.crash_all();
        cluster.run_until(|cluster| (0..3).all(|number| cluster.handle(number).serves()));
        assert!(!cluster.handle(leader).reader().auth().is_enabled());
    }
}
