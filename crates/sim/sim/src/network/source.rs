//! A standby's calls, passed to the handlers of its source without gRPC.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use anyhow::{bail, ensure};
use bytes::Bytes;
use futures_util::{TryStreamExt, future};
use prost::Message;
use quorate_dial::grpc::CallError;
use quorate_etcd_api::{
    backend::Backend,
    handle::{cluster, feed, maintenance, snapshot, standby},
};
use quorate_etcd_kv::{
    feed::{FEED_READ_PATH, FeedRequest},
    standby::STANDBY_PATH,
};
use quorate_etcd_proto::etcdserverpb::SnapshotRequest;
use quorate_etcd_standby::{SourceCall, SourceChannel, SourceDialer};
use quorate_host::dial_address;
use quorate_rpc::Status;

use super::{MemoryDialer, REFUSED, Served, serve};
use quorate_assembly::BoxFuture;

/// The bytes of gRPC's length prefix.
const PREFIX_BYTES: usize = 5;

#[derive(Debug)]
struct MemoryChannel(Weak<Served>);

impl SourceDialer for MemoryDialer {
    fn connect(&self, url: &str) -> BoxFuture<'static, anyhow::Result<Arc<dyn SourceChannel>>> {
        let member = self.member(dial_address(url));
        Box::pin(async {
            ensure!(member.strong_count() > 0, REFUSED);
            Ok(Arc::new(MemoryChannel(member)) as _)
        })
    }
}

impl SourceChannel for MemoryChannel {
    fn with_token(&self, _: String) -> anyhow::Result<Arc<dyn SourceChannel>> {
        bail!("calls in memory carry no token")
    }

    fn unary(
        &self,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let reply = serve(&self.0, |member| async move { answer(&member, path, &request).await });
        Box::pin(async { received(reply.await).map(Bytes::from) })
    }

    fn snapshot(&self) -> BoxFuture<'static, Result<Box<dyn SourceCall>, CallError>> {
        let pieces = serve(&self.0, |member| async move {
            let pieces = snapshot::snapshot(&member.front, SnapshotRequest {}).await?;
            Ok(pieces.map_ok(|piece| piece.blob).try_collect::<Vec<_>>().await?)
        });
        Box::pin(async { Ok(Box::new(Pieces(received(pieces.await)?.into_iter())) as _) })
    }
}

struct Pieces(std::vec::IntoIter<Bytes>);

impl SourceCall for Pieces {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(future::ready(self.0.next().ok_or(CallError::Incomplete("a response"))))
    }
}

fn received<T>(reply: Option<Result<T, Status>>) -> Result<T, CallError> {
    let reply = reply.unwrap_or_else(|| Err(Status::unavailable(REFUSED)));
    reply.map_err(|it| CallError::Status { code: it.code(), message: it.message().to_owned() })
}

fn decode<M: Message + Default>(request: &[u8]) -> Result<M, Status> {
    let message = M::decode(request.get(PREFIX_BYTES..).unwrap_or_default());
    message.map_err(|error| Status::internal(error.to_string()))
}

async fn answer(member: &Served, path: &str, request: &[u8]) -> Result<Vec<u8>, Status> {
    let front = &member.front;
    member.handle.ready().await?;
    Ok(match path {
        "/etcdserverpb.Maintenance/Status" => {
            maintenance::status(front, decode(request)?)?.encode_to_vec()
        }
        "/etcdserverpb.Maintenance/HashKV" => {
            maintenance::hash_kv(front, decode(request)?).await?.encode_to_vec()
        }
        "/etcdserverpb.Cluster/MemberList" => {
            cluster::member_list(front, decode(request)?).await?.encode_to_vec()
        }
        STANDBY_PATH => standby::call(front, decode(request)?).await?.encode_to_vec(),
        FEED_READ_PATH => {
            let FeedRequest { after, wait_ms } = decode(request)?;
            // The handler would wait on the system's clock.
            let news = async {
                while after.is_some_and(|it| member.handle.status().applied_index <= it.index) {
                    member.runtime.sleep(Duration::ZERO).await;
                }
            };
            let _ = member.runtime.timeout(Duration::from_millis(wait_ms.into()), news).await;
            feed::read(front, FeedRequest { after, wait_ms: 0 }).await?.encode_to_vec()
        }
        _ => return Err(Status::unimplemented(path)),
    })
}
