//! Each check of the screen at its limit. `quorate-cli` has a liar meet real servers.

mod certified;
mod directories;
mod members;
mod raft;
mod restore;
mod snapshot;

use bytes::{Bytes, BytesMut};
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_etcd_server::{ServerConfig, testing::Cluster};
use quorate_node::Envelope;
use quorate_raft::NodeId;

use crate::{ACCOUNT_MODE, AccountHandle};

/// These settings, in accountable mode.
fn in_mode(config: ServerConfig) -> ServerConfig {
    ServerConfig { is_accountable: true, account_mode: Some(ACCOUNT_MODE), ..config }
}

fn account(cluster: &Cluster, member: usize) -> AccountHandle {
    AccountHandle::of(&cluster.handle(member)).unwrap()
}

fn put(key: &str, value_bytes: usize) -> Command {
    let key = key.to_owned().into();
    let value = vec![7; value_bytes].into();
    Command::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn sealed(origin: NodeId, command: &Command) -> Bytes {
    let mut out = BytesMut::new();
    Envelope::begin(origin, 0, &mut out);
    out.extend_from_slice(&command.encode());
    out.freeze()
}
