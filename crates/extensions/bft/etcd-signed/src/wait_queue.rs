//! etcd's lock and election services, run by the client, since a member cannot write for it.
//!
//! Each waiter has a leased key under the queue's name, and the oldest key is the holder. The keys
//! are those of etcd's `client/v3/concurrency`, so both kinds of waiter can share a queue.

use bytes::Bytes;
use quorate_etcd_api::{backend::ServerError, handle::WAITER_LEASE_SECONDS};
use quorate_etcd_proto::{
    etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        watch_create_request::FilterType,
        watch_request::RequestUnion,
    },
    mvccpb::KeyValue,
    v3electionpb as election, v3lockpb as lock,
};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::Status;

use crate::{calls::decode, client::Client};

type Header = Option<pb::ResponseHeader>;

fn revision(header: Header) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// A request for the queue's oldest key, or its newest.
fn one_of(name: &[u8], order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

impl Client {
    pub(crate) async fn lock(
        &self,
        request: lock::LockRequest,
    ) -> Result<lock::LockResponse, Status> {
        let (header, own) = self.acquire(request.name, request.lease, Bytes::new()).await?;
        Ok(lock::LockResponse { header, key: own.key, create_revision: own.create_revision })
    }

    pub(crate) async fn unlock(
        &self,
        request: lock::UnlockRequest,
    ) -> Result<lock::UnlockResponse, Status> {
        decode(
            self.delete(pb::DeleteRangeRequest { key: request.key, ..Default::default() }).await?,
        )
        .map(|deleted: pb::DeleteRangeResponse| lock::UnlockResponse { header: deleted.header })
    }

    pub(crate) async fn campaign(
        &self,
        request: election::CampaignRequest,
    ) -> Result<election::CampaignResponse, Status> {
        let election::CampaignRequest { name, lease, value } = request;
        let (header, own) = self.acquire(name.clone(), lease, value).await?;
        let key = own.key;
        let rev = own.create_revision;
        let lease = own.lease;
        let leader = Some(election::LeaderKey { name, key, rev, lease });
        Ok(election::CampaignResponse { header, leader })
    }

    pub(crate) async fn proclaim(
        &self,
        request: election::ProclaimRequest,
    ) -> Result<election::ProclaimResponse, Status> {
        let election::LeaderKey { key, rev, lease, .. } =
            request.leader.ok_or(ServerError::NoLeaderKey)?;
        let value = request.value;
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let answer = self.if_created_at(key, rev, Request::RequestPut(put), None).await?;
        if !answer.succeeded {
            return Err(ServerError::NotElected.into());
        }
        Ok(election::ProclaimResponse { header: answer.header })
    }

    pub(crate) async fn leader(
        &self,
        request: &election::LeaderRequest,
    ) -> Result<election::LeaderResponse, Status> {
        let (header, first) = self.first(one_of(&request.name, SortOrder::Ascend)).await?;
        Ok(election::LeaderResponse { header, kv: Some(first.ok_or(ServerError::NobodyElected)?) })
    }

    pub(crate) async fn resign(
        &self,
        request: election::ResignRequest,
    ) -> Result<election::ResignResponse, Status> {
        let election::LeaderKey { key, rev, .. } =
            request.leader.ok_or(ServerError::NoLeaderKey)?;
        Ok(election::ResignResponse { header: self.leave(key, rev).await? })
    }

    /// Streams the leader and later ones, with their values. A slow reader skips to the latest.
    pub(crate) fn observe(
        &self,
        request: &election::LeaderRequest,
    ) -> impl Stream<Item = Result<election::LeaderResponse, Status>> + use<> {
        let client = self.clone();
        let (sender, leaders) = mpsc::channel(1);
        let oldest = one_of(&request.name, SortOrder::Ascend);
        tokio::spawn(async move {
            let follow = async {
                let mut seen = None;
                loop {
                    let (header, kv) = client.first(oldest.clone()).await?;
                    if kv.is_some() && kv != seen {
                        seen.clone_from(&kv);
                        drop(sender.send(Ok(election::LeaderResponse { header, kv })).await);
                    }
                    let key = oldest.key.clone();
                    let range_end = oldest.range_end.clone();
                    let queue = pb::WatchCreateRequest { key, range_end, ..Default::default() };
                    client.changed_after(header, queue).await?;
                }
            };
            let ended: Result<(), Status> = tokio::select! {
                () = sender.closed() => return,
                ended = follow => ended,
            };
            if let Err(error) = ended {
                drop(sender.send(Err(error)).await);
            }
        });
        ReceiverStream::new(leaders)
    }

    /// Joins a queue and waits to be its head. A task does it, so that a key that this call has
    /// created leaves the queue when the caller gives up.
    async fn acquire(
        &self,
        name: Bytes,
        mut lease: i64,
        value: Bytes,
    ) -> Result<(Header, KeyValue), Status> {
        if lease == 0 {
            let granted =
                self.grant(pb::LeaseGrantRequest { ttl: WAITER_LEASE_SECONDS, id: 0 }).await?;
            lease = decode::<pb::LeaseGrantResponse>(granted)?.id;
        }
        let client = self.clone();
        let (mut answerer, answer) = oneshot::channel();
        tokio::spawn(async move {
            let key = Bytes::from([&name, format!("/{lease:x}").as_bytes()].concat());
            let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
            let put = Request::RequestPut(put);
            let joined = match client.if_created_at(key.clone(), 0, put.clone(), Some(put)).await {
                Ok(joined) => joined,
                Err(error) => return drop(answerer.send(Err(error))),
            };
            let written = revision(joined.header);
            let held = tokio::select! {
                () = answerer.closed() => Err(ServerError::Stopped.into()),
                held = client.wait_for_head(&name, &key, written) => held,
            };
            let is_held = held.is_ok();
            if answerer.send(held).is_err() || !is_held {
                // The key's lease removes it if this fails.
                drop(client.leave(key, written).await);
            }
        });
        answer.await.unwrap_or_else(|_| Err(ServerError::Stopped.into()))
    }

    async fn wait_for_head(
        &self,
        name: &[u8],
        key: &Bytes,
        written: i64,
    ) -> Result<(Header, KeyValue), Status> {
        let own = || async {
            let (header, own) =
                self.first(pb::RangeRequest { key: key.clone(), ..Default::default() }).await?;
            let own = own.filter(|own| own.mod_revision == written);
            Ok::<_, Status>((header, own.ok_or(ServerError::SessionExpired)?))
        };
        let max_create_revision = own().await?.1.create_revision - 1;
        let ahead = pb::RangeRequest { max_create_revision, ..one_of(name, SortOrder::Descend) };
        while let (header, Some(KeyValue { key, .. })) = self.first(ahead.clone()).await? {
            let filters = vec![FilterType::Noput.into()];
            let deletion = pb::WatchCreateRequest { key, filters, ..Default::default() };
            self.changed_after(header, deletion).await?;
        }
        own().await
    }

    async fn first(&self, request: pb::RangeRequest) -> Result<(Header, Option<KeyValue>), Status> {
        let found: pb::RangeResponse = decode(self.range(request).await?)?;
        Ok((found.header, found.kvs.into_iter().next()))
    }

    /// Waits for an event after the revision of `header`, or until the watch is canceled.
    async fn changed_after(
        &self,
        header: Header,
        watched: pb::WatchCreateRequest,
    ) -> Result<(), Status> {
        let create = pb::WatchCreateRequest { start_revision: revision(header) + 1, ..watched };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut responses = self.watch(tokio_stream::once(Ok(request)));
        while responses.try_next().await?.is_some_and(|it| it.events.is_empty() && !it.canceled) {}
        Ok(())
    }

    async fn leave(&self, key: Bytes, created: i64) -> Result<Header, Status> {
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let delete = Request::RequestDeleteRange(delete);
        Ok(self.if_created_at(key, created, delete, None).await?.header)
    }

    async fn if_created_at(
        &self,
        key: Bytes,
        created: i64,
        success: Request,
        failure: Option<Request>,
    ) -> Result<pb::TxnResponse, Status> {
        let compare = pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key,
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(created)),
        };
        let operation = |request| pb::RequestOp { request: Some(request) };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![operation(success)],
            failure: failure.into_iter().map(operation).collect(),
        };
        decode(self.txn(txn).await?)
    }
}
