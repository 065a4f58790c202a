//! A blocking client of one member.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use quorate_dial::{Connector, Target};
use quorate_etcd_client::{Call, Unary, decode};
use quorate_etcd_proto::{
    etcdserverpb::{PutRequest, RangeRequest},
    inspect::{RaftRequest, RaftResponse},
};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

/// The timeout of a call that must succeed.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Client {
    runtime: Arc<Runtime>,
    channel: Channel,
    timeout: Duration,
}

impl Client {
    pub(crate) fn new(runtime: &Arc<Runtime>, endpoint: &str) -> Result<Self> {
        let _entered = runtime.enter();
        let target = Target::parse(endpoint, None)?;
        let channel = Connector::new(&target).connect_lazy(&target.endpoint());
        Ok(Self { runtime: Arc::clone(runtime), channel, timeout: CALL_TIMEOUT })
    }

    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    pub(crate) fn call<Q: Unary>(&self, request: &Q) -> Result<Q::Response> {
        Ok(decode(self.call_encoded(Q::PATH, request.encode_to_vec())?)?)
    }

    fn call_encoded(&self, path: &'static str, request: Vec<u8>) -> Result<Bytes> {
        let call = Call::new(path).unary(Box::new(self.channel.clone()), request.into());
        let answer =
            self.runtime.block_on(async { tokio::time::timeout(self.timeout, call).await });
        let answer = answer.ok().with_context(|| format!("no answer within {:?}", self.timeout))?;
        answer.map_err(|status| anyhow!("{}", status.message()))
    }

    pub(crate) fn put(&self, key: &str, value: &str) -> Result<()> {
        self.call(&put_request(key, value)).map(drop)
    }

    /// Reads linearizably. A missing key has an empty value.
    pub(crate) fn get(&self, key: &str) -> Result<String> {
        let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        let value = self.call(&request)?.kvs.pop().unwrap_or_default().value;
        Ok(String::from_utf8_lossy(&value).into_owned())
    }

    /// The keys below `prefix` in this member's own copy, in order.
    pub(crate) fn own_keys(&self, prefix: &str) -> Result<Vec<Bytes>> {
        let request = RangeRequest {
            key: prefix.to_owned().into(),
            range_end: format!("{prefix}~").into(),
            serializable: true,
            keys_only: true,
            ..RangeRequest::default()
        };
        Ok(self.call(&request)?.kvs.into_iter().map(|it| it.key).collect())
    }

    pub(crate) fn raft(&self) -> Result<RaftResponse> {
        self.call(&RaftRequest::default())
    }
}

pub(crate) fn put_request(key: &str, value: &str) -> PutRequest {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    PutRequest { key, value, ..PutRequest::default() }
}
