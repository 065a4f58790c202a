//! Lists of a server that clients can make long.

use std::{
    pin::pin,
    sync::{Arc, mpsc},
    task::{Context, Waker},
};

use quorate_etcd_api::{
    Limits,
    backend::{Backend, ServerError},
};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_host::Waiter;
use quorate_node::Scope;

use crate::handle::held_by_apply;
use crate::maintenance::corruption;
use crate::messages::Answer;
use crate::shared::server_error;
use crate::testing::{self, Cluster};

#[test]
fn abandoned_purge_waiters_are_dropped() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    let handle = cluster.handle(0);
    for _ in 0..100 {
        assert!(pin!(handle.purged(9)).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    cluster.pass_ms(10);
    assert!(matches!(held_by_apply(&cluster.members[0].apply)[..], [(_, 1..=4)]));
}

#[test]
fn writes_are_refused_while_much_is_not_applied() {
    let limits = Limits { apply_lag_max: 5, ..Limits::default() };
    let mut cluster = Cluster::new(1, &ServerConfig { limits, ..ServerConfig::default() });
    cluster.leader();
    let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    cluster.propose(0, &put).unwrap();
    cluster.hung.insert(0);
    let (answer, answers) = mpsc::channel();
    for answer in vec![answer; 10] {
        let waiter = Waiter::Call(Box::new(move |it| drop(answer.send(it))));
        cluster.handle(0).0.propose(&put, Scope::Anywhere, Some(waiter));
        cluster.pass_ms(20);
    }
    assert!(matches!(
        answers.try_recv().unwrap().map_err(server_error),
        Err(ServerError::TooManyRequests)
    ));
    cluster.hung.clear();
    cluster.pass_ms(20);
    cluster.propose(0, &put).unwrap();
}

#[test]
fn only_so_many_hashes_are_made_for_other_members() {
    let jobs = Arc::new(testing::Later::default());
    let server = testing::started_with_jobs(&Arc::default(), &Arc::default(), &jobs);
    let (answer, answers) = mpsc::channel();
    for answer in vec![answer; 5] {
        corruption::hash(&server.handle.0, 1, move |it| drop(answer.send(it)));
    }
    assert!(answers.try_iter().eq([Answer::TryAgain]));
}
