//! The readiness probe: a node answers a linearizable read, and placement knows all stores.

use std::time::Duration;

use anyhow::{Context, ensure};
use http::uri::PathAndQuery;
use quorate_dial::{Connector, Target};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, grpc::kv_client::KvClient};
use quorate_tikv_proto::pdpb;
use tokio::runtime::{Builder, Runtime};
use tonic::{Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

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
    let channel = endpoint.connect_with_connector(Connector::new(&target)).await?;
    if is_member {
        KvClient::new(channel.clone()).range(request).await?;
    }
    if stores > 0 {
        let members: pdpb::GetMembersResponse = call(&channel, "/pdpb.PD/GetMembers").await?;
        ensure!(members.leader.is_some() && members.members.len() >= stores, "stores are missing");
    }
    Ok(())
}

/// Calls a method with an empty request.
async fn call<A: prost::Message + Default + 'static>(
    channel: &Channel,
    path: &'static str,
) -> anyhow::Result<A> {
    let (mut client, path) = (Grpc::new(channel.clone()), PathAndQuery::from_static(path));
    client.ready().await?;
    Ok(client.unary(Request::new(()), path, ProstCodec::default()).await?.into_inner())
}
