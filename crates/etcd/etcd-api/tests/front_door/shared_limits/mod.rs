//! Walks `docs/limits.tsv`. For each limit that users share, a *filler* makes it small and reaches
//! it as [`ANN`] over many connections. Then [`BOB`] and root must get an answer of the same kind.

mod held;
mod sockets;
mod turns;

use std::{collections::BTreeSet, time::Duration};

use futures_util::{FutureExt, future::LocalBoxFuture};
use quorate_etcd_api::{Front, Limits, Settings};
use quorate_etcd_kv::{
    Command, FEATURE_LEVEL_TENANTS,
    auth::{AuthChange, ROOT},
};
use quorate_etcd_proto::{authpb::User, etcdserverpb as pb, inspect::Quota};

use crate::{
    auth::as_root,
    callers::{ANN, BOB, member_at, narrow_runtime, settings},
    server::Memory,
};

const TABLE: &str = include_str!("../../../../../../docs/limits.tsv");

/// The connections over which a filler calls.
const CONNECTIONS: usize = 40;
/// The users that must be served.
const OTHERS: [&str; 2] = [BOB, ROOT];
/// Only a user that is not served reaches this.
const DEADLINE: Duration = Duration::from_mins(1);

/// The areas of extensions, whose limits this crate cannot reach.
const EXTENSIONS: [&str; 4] = ["bft", "console", "proxy", "tikv"];

fn filler(name: &str) -> Option<LocalBoxFuture<'static, ()>> {
    Some(match name {
        "address_connections" => sockets::address_connections().boxed_local(),
        "answer_bytes" => held::answer_bytes().boxed_local(),
        "barriers" => held::barriers().boxed_local(),
        "catching_up" => held::catching_up().boxed_local(),
        "client_bytes" => sockets::client_bytes().boxed_local(),
        "connections" => sockets::connections().boxed_local(),
        "failed_logins" => held::failed_logins().boxed_local(),
        "gateway_calls" => sockets::gateway_calls().boxed_local(),
        "heavy_txns" => turns::heavy_txns().boxed_local(),
        "kept_pairs" => turns::kept_pairs().boxed_local(),
        "large_answers" => held::large_answers().boxed_local(),
        "leader_calls" => held::leader_calls().boxed_local(),
        "leases" => held::leases().boxed_local(),
        "long_readers" => turns::long_readers().boxed_local(),
        "long_reads" => turns::long_reads().boxed_local(),
        "partial_bytes" => sockets::partial_bytes().boxed_local(),
        "passwords" => turns::passwords().boxed_local(),
        "proposals" => turns::proposals().boxed_local(),
        "quota" => held::quota().boxed_local(),
        "range_streams" => held::range_streams().boxed_local(),
        "rate" => held::rate().boxed_local(),
        "readers" => turns::readers().boxed_local(),
        "slices" => turns::slices().boxed_local(),
        "watch_bytes" => held::watch_bytes().boxed_local(),
        "watchers" => held::watchers().boxed_local(),
        "write_steps" => turns::write_steps().boxed_local(),
        _ => return None,
    })
}

#[test]
fn second_user_is_served_at_each_shared_limit() {
    let mut names = BTreeSet::new();
    for row in TABLE.lines() {
        let cells: Vec<_> = row.split('\t').collect();
        match cells[cells.len() - 2].split_once(": ") {
            _ if EXTENSIONS.contains(&cells[0]) => {}
            Some(("turns" | "held", name)) => drop(names.insert(name)),
            _ => {}
        }
    }
    assert!(!names.is_empty());
    // A thread with the limit's name, so that each failure is reported, and names its limit.
    names.retain(|name| {
        let fill = || {
            let filler = filler(name).expect("a shared limit needs a filler");
            let in_time = async { tokio::time::timeout(DEADLINE, filler).await };
            narrow_runtime().block_on(in_time).expect("it is not reached, or a user is not served");
        };
        let thread = std::thread::Builder::new().name((*name).to_owned());
        std::thread::scope(|scope| thread.spawn_scoped(scope, fill).unwrap().join().is_err())
    });
    assert!(names.is_empty(), "these limits have failed: {names:?}");
}

/// A member with tenants. Each user has 100 small keys, and its name as its password.
fn member() -> Memory {
    with_tenants(member_at(FEATURE_LEVEL_TENANTS))
}

fn with_tenants(server: Memory) -> Memory {
    as_root(
        &server,
        AuthChange::QuotaSet(Quota { prefix: "any/".into(), bytes_max: 0, keys_max: 1 }),
    );
    for user in [ANN, BOB, ROOT] {
        let password = bcrypt::hash(user, 4).unwrap().into();
        let changed = User { name: user.into(), password, ..User::default() };
        as_root(&server, AuthChange::UserChangePassword(changed));
        store(&server, user, "small", 100, 1);
    }
    server
}

/// Puts `count` keys into a folder of `user`.
fn store(server: &Memory, user: &str, folder: &str, count: usize, value_bytes: usize) {
    for number in 0..count {
        let key = format!("{user}/{folder}/{number}").into();
        let value = vec![7; value_bytes].into();
        as_root(server, Command::Put(pb::PutRequest { key, value, ..<_>::default() }));
    }
}

/// With these no client loses anything by stalling, so only sharing can serve the others.
fn patient(mut limits: Limits) -> Settings {
    limits.stall_max = 10 * DEADLINE;
    limits.header_wait = 10 * DEADLINE;
    settings(limits)
}

fn front(server: &Memory, limits: Limits) -> Front {
    Front::new(server.clone(), patient(limits), <_>::default())
}

fn put(user: &str) -> pb::PutRequest {
    pb::PutRequest { key: format!("{user}/small/0").into(), ..<_>::default() }
}

/// A read of a folder of `user`.
fn list(user: &str, folder: &str) -> pb::RangeRequest {
    let key = format!("{user}/{folder}/").into();
    let range_end = format!("{user}/{folder}0").into();
    pb::RangeRequest { key, range_end, ..<_>::default() }
}

fn log_in(user: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest { name: user.into(), password: user.into() }
}

/// A watch of a folder of `user`.
fn watch(user: &str, folder: &str, start_revision: i64) -> pb::WatchRequest {
    let pb::RangeRequest { key, range_end, .. } = list(user, folder);
    let create = pb::WatchCreateRequest { key, range_end, start_revision, ..<_>::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}
