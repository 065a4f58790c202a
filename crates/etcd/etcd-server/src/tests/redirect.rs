//! When a member sends its clients to the others.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
};

use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, ServerError},
    handle::watch::WatchSession,
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::WatchRequest;
use tokio_stream::Stream;

use super::room::{id, put, serving};
use crate::testing::Cluster;

/// Three members with client ports. The leader is the first in the list.
pub(super) fn with_ports() -> (Cluster, [usize; 3]) {
    let (cluster, members) = serving(&ServerConfig::default());
    for member in members {
        cluster.handle(member).0.redirect.has_port.store(true, Relaxed);
    }
    (cluster, members)
}

/// Asserts for so many seconds that exactly these members redirect.
fn stays(cluster: &mut Cluster, seconds: u64, expected: &[usize]) {
    for _ in 0..10 * seconds {
        cluster.pass_ms(100);
        let found: Vec<_> = (0..3).filter(|it| cluster.handle(*it).redirects()).collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn stalled_member_redirects_until_it_has_kept_up_for_a_while() {
    let (mut cluster, [leader, _, ill]) = with_ports();
    let handle = cluster.handle(ill);
    let front = Arc::new(Front::new(handle.clone(), Settings::default(), Arc::default()));
    let requests = tokio_stream::pending::<Result<WatchRequest, ServerError>>();
    let mut watch = WatchSession::new(&front, requests);
    let mut has_ended =
        || Pin::new(&mut watch).poll_next(&mut Context::from_waker(Waker::noop())).is_ready();
    cluster.hung.insert(ill);
    put(&mut cluster, leader, 1).unwrap();
    stays(&mut cluster, 1, &[]);
    cluster.run_until(|_| handle.redirects());
    stays(&mut cluster, 3, &[ill]);
    assert!(!has_ended());
    stays(&mut cluster, 5, &[ill]);
    assert!(has_ended());
    cluster.hung.clear();
    stays(&mut cluster, 2, &[ill]);
    cluster.run_until(|_| !handle.redirects());
}

#[test]
fn member_redirects_nobody_if_no_other_serves() {
    let (mut cluster, all @ [leader, ..]) = with_ports();
    cluster.hung.extend(all);
    let purge = quorate_etcd_kv::Command::Compaction(<_>::default());
    cluster.handle(leader).0.propose(&purge, quorate_node::Scope::Anywhere, None);
    cluster.handle(leader).note_call();
    cluster
        .run_until(|it| all.iter().all(|at| crate::redirect::cause(&it.handle(*at).0).is_some()));
    // The answers from before the last of them has noticed expire.
    cluster.pass_ms(2_400);
    stays(&mut cluster, 5, &[]);
}

#[test]
fn cut_off_member_redirects_unless_the_others_are_known_to_be_down() {
    let (mut cluster, [leader, other, ill]) = with_ports();
    let handle = cluster.handle(ill);
    cluster.cut.insert(ill);
    cluster.run_until(|_| handle.redirects());
    stays(&mut cluster, 3, &[ill]);
    handle.peer_gone(id(&cluster, other));
    cluster.run_until(|_| !handle.redirects());
    handle.peer_connected(id(&cluster, other));
    cluster.run_until(|_| handle.redirects());
    cluster.cut.clear();
    cluster.run_until(|_| !handle.redirects());
    put(&mut cluster, leader, 1).unwrap();
}

#[test]
fn election_and_restart_redirect_nobody() {
    let (mut cluster, [leader, follower, other]) = with_ports();
    cluster.crash(follower);
    cluster.handle(follower).0.redirect.has_port.store(true, Relaxed);
    stays(&mut cluster, 3, &[]);
    cluster.handle(leader).0.redirect.has_port.store(false, Relaxed);
    cluster.cut.insert(leader);
    stays(&mut cluster, 5, &[]);
    put(&mut cluster, other, 1).unwrap();
}
