//! The readiness probe: a node answers a linearizable read, and every extension is ready.

use std::time::Duration;

use anyhow::Context;
use prost::Message;
use quorate_dial::{Connector, Target};
use quorate_etcd_client::{Call, Unary};
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use tokio::runtime::{Builder, Runtime};

use crate::extension::extensions;

/// The timeout of a probe.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);

/// A client that probes nodes.
#[derive(Debug)]
pub(super) struct Probes {
    runtime: Runtime,
    /// The number of stores in the cluster.
    stores: usize,
}

impl Probes {
    /// # Errors
    /// The runtime cannot be created.
    pub(super) fn new(stores: usize) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build().context("a runtime")?;
        Ok(Self { runtime, stores })
    }

    /// Whether the node at `endpoint` serves.
    pub(super) fn serves(&self, endpoint: &str, is_member: bool) -> bool {
        self.runtime.block_on(ask(endpoint, is_member, self.stores)).is_ok()
    }
}

async fn ask(endpoint: &str, is_member: bool, stores: usize) -> anyhow::Result<()> {
    let target = Target::parse(endpoint, None)?;
    let endpoint = target.endpoint().connect_timeout(ANSWER_WAIT_MAX).timeout(ANSWER_WAIT_MAX);
    let request = RangeRequest { key: "\0".into(), limit: 1, ..RangeRequest::default() };
    let channel = Connector::new(&target).connect(&endpoint).await?;
    if is_member {
        let request = request.encode_to_vec().into();
        Call::new(RangeRequest::PATH).unary(Box::new(channel.clone()), request).await?;
    }
    for extension in extensions() {
        extension.probe_demo(channel.clone(), stores).await?;
    }
    Ok(())
}
