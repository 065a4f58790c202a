//! The stores' part of `quorate demo`.

use anyhow::ensure;
use bytes::Bytes;
use quorate_etcd_client::{Call, decode};
use quorate_tikv_proto::pdpb::GetMembersResponse;
use tonic::transport::Channel;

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
    let reply = Call::new("/pdpb.PD/GetMembers").unary(Box::new(channel), Bytes::new()).await?;
    let members: GetMembersResponse = decode(reply)?;
    ensure!(members.leader.is_some() && members.members.len() >= stores, "stores are missing");
    Ok(())
}
