//! The stores' part of `quorate demo`.

use anyhow::ensure;
use http::uri::PathAndQuery;
use quorate_tikv_proto::pdpb::GetMembersResponse;
use tonic::{Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

/// A first transaction, which a demo with stores prints.
pub(crate) const SNIPPET: &str = r#"
# Python, after `pip install tikv-client`:
from tikv_client import TransactionClient
client = TransactionClient.connect(["ENDPOINT"])
txn = client.begin()
txn.put(b"hello", b"world")
txn.commit()
print(client.snapshot(client.current_timestamp(), pessimistic=False).get(b"hello"))
"#;

/// Fails until placement knows all `stores`.
pub(crate) async fn probe(channel: Channel, stores: usize) -> anyhow::Result<()> {
    if stores == 0 {
        return Ok(());
    }
    let mut client = Grpc::new(channel);
    client.ready().await?;
    let path = PathAndQuery::from_static("/pdpb.PD/GetMembers");
    let reply = client.unary(Request::new(()), path, ProstCodec::default()).await?;
    let members: GetMembersResponse = reply.into_inner();
    ensure!(members.leader.is_some() && members.members.len() >= stores, "stores are missing");
    Ok(())
}
