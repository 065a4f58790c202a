//! Tests of the state machine, of snapshots, and of whole members on a network in memory.

mod allowance;
mod cluster;
mod level;
mod machine;
mod recovery;
mod revocations;
mod signed_clients;
mod signed_machine;
mod snapshots;

use std::sync::Arc;

use bytes::Bytes;
use quorate_bft as bft;
use quorate_engine::{Engine, MemoryEngine};
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::PutRequest;

use crate::{
    members::Listing,
    request::Request,
    state::{BlockOutput, Layers, Machine, StateDigest},
};

fn empty_machine() -> Machine {
    let layers = Layers::new(MemoryEngine::new().view().unwrap(), StateDigest::default());
    Machine::open(layers, Arc::default()).unwrap()
}

/// A machine at the feature level.
fn finalized(mut machine: Machine) -> Machine {
    let member = Listing::default().into_member(1, b"key");
    machine.enter_epoch(&crate::members::finalized(&[member]));
    machine
}

fn request(command: &Command) -> Request {
    Request::Command(command.encode())
}

fn put(key: &str, value: impl Into<Bytes>, lease: i64) -> Request {
    let key = key.to_owned().into();
    let value = value.into();
    request(&Command::Put(PutRequest { key, value, lease, ..PutRequest::default() }))
}

/// Applies a block with one batch of `origin`, as that member.
fn apply(machine: &mut Machine, origin: u64, time_ms: u64, requests: &[Request]) -> BlockOutput {
    let requests = requests.iter().map(|request| request.encode(1)).collect();
    let batches = vec![bft::Batch { origin, own: true, requests }];
    let block = bft::Commit { height: 1, time_ms, batches, next_members: None };
    machine.apply(&block, 4, |_| usize::MAX).unwrap()
}
