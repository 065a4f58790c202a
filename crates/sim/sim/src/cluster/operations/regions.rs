//! Clients of TiKV's and PD's APIs, and the loss and recovery of stores.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http_body_util::Full;
use quorate_rpc::{ReplyBody, RequestBody};
use quorate_tikv_daemon::Backends;
use quorate_tikv_pd::{PdAgent, PdBug, region_meta};
use quorate_tikv_proto::kvrpcpb::{self, ApiVersion, RawGetRequest, RawPutRequest};
use quorate_tikv_region::PLACEMENT_REGION;
use quorate_tikv_txn::{KvRequest, KvResponse, memcomparable};
use serde_json::{Value, json};

use super::{Deployment, invariants::Counter, node::Running};
use crate::{
    cluster::{bugs, plan::SECOND},
    core::world::{Judge, hold},
};

fn backends(process: &Running) -> Result<&Backends> {
    crate::network::regions(&process.member)
        .and_then(|it| it.backends())
        .context("the store is not open")
}

impl Deployment {
    /// Checks that each tenant's key is kept, and that timestamps and keyspaces are new.
    pub(super) fn check_regions(&mut self) -> Result<()> {
        self.eventually(Judge::Liveness, "open all stores", |this| {
            this.members.iter().try_for_each(|it| backends(this.datacenter.process(*it)?).map(drop))
        })?;
        self.take_timestamp()?;
        for keyspace in self.expected.keyspaces.clone() {
            let is_kept = self.has_key(keyspace)?;
            hold(is_kept, Judge::History, || format!("keyspace {keyspace} has lost its key"))?;
        }
        // Each keyspace has regions of its own, which make the rest of the run slower.
        if self.expected.keyspaces.is_empty() { self.add_tenant() } else { Ok(()) }
    }

    fn take_timestamp(&mut self) -> Result<()> {
        let timestamp = self.eventually(Judge::Liveness, "get a timestamp", |this| {
            let agent = this.any_agent()?;
            Ok(this.datacenter.wait(agent.timestamp())??)
        })?;
        Ok(self.expected.allocate(Counter::Timestamp, timestamp)?)
    }

    /// Creates a keyspace, and writes its key.
    fn add_tenant(&mut self) -> Result<()> {
        let id = self.eventually(Judge::Liveness, "create a keyspace", |this| {
            let name = format!("tenant{}", this.datacenter.steps);
            let reply = this.post("v2/keyspaces", &json!({ "name": name }))?;
            reply.get("id").and_then(Value::as_u64).context("the reply has no id")
        })?;
        self.expected.allocate(Counter::KeyspaceId, id)?;
        let keyspace = u32::try_from(id)?;
        self.eventually(Judge::Liveness, "write to a keyspace", |this| {
            let reply = this.execute(keyspace, |context, key| {
                let value = "data".into();
                KvRequest::RawPut(RawPutRequest { context, key, value, ..Default::default() })
            })?;
            let KvResponse::RawPut(reply) = reply else { bail!("{reply:?}") };
            ensure!(reply.region_error.is_none() && reply.error.is_empty(), "{reply:?}");
            Ok(())
        })?;
        self.expected.keyspaces.insert(keyspace);
        Ok(())
    }

    fn has_key(&mut self, keyspace: u32) -> Result<bool> {
        self.eventually(Judge::Liveness, "read a keyspace", |this| {
            let reply = this.execute(keyspace, |context, key| {
                KvRequest::RawGet(RawGetRequest { context, key, ..Default::default() })
            })?;
            let KvResponse::RawGet(reply) = reply else { bail!("{reply:?}") };
            ensure!(reply.region_error.is_none() && reply.error.is_empty(), "{reply:?}");
            Ok(!reply.not_found)
        })
    }

    /// Loses a minority of the members, which holds the majority of placement's replicas. Of five
    /// members a replica survives that lags; of three, none.
    pub(super) fn lose_placement(&mut self) -> Result<()> {
        let first = self.rng.position(self.members.len());
        self.members.rotate_left(first);
        let lost = self.members.len() / 2;
        let holders: Vec<_> = self.members.iter().copied().take(2 * lost - 1).collect();
        let store = |it: &usize| Ok(backends(self.datacenter.process(*it)?)?.store.store());
        let stores = holders.iter().map(store).collect::<Result<Vec<_>>>()?;
        let transfer = json!({
            "name": "transfer-region",
            "region_id": PLACEMENT_REGION,
            "to_store_ids": stores,
        });
        self.eventually(Judge::Liveness, "move placement", |this| {
            this.post("v1/config", &json!({ "halt-scheduling": "true" }))?;
            this.post("v1/operators?force=true", &transfer)
        })?;
        let lagging = holders.get(lost).copied();
        if let Some(lagging) = lagging {
            self.datacenter.crash(lagging);
        }
        self.add_tenant()?;
        self.take_timestamp()?;
        for member in self.members.drain(..lost) {
            self.datacenter.crash(member);
        }
        self.is_degraded = true;
        lagging.map_or(Ok(()), |lagging| self.datacenter.start(lagging))?;
        self.recover_stores()
    }

    /// Runs `store recover --yes`.
    pub(super) fn recover_stores(&mut self) -> Result<()> {
        self.eventually(Judge::Recovery, "recover the stores", |this| {
            this.datacenter.pass(SECOND / 2)?;
            // A survivor whose store is still closed would be given up too.
            for member in &this.members {
                backends(this.datacenter.process(*member)?)?;
            }
            let reply = this.post("v1/quorate/recovery", &Value::Null)?;
            ensure!(reply.get("state") == Some(&json!("whole")), "{reply}");
            Ok(())
        })?;
        // Writes that only lost stores had are gone. The id of any data that is left stays taken.
        for keyspace in std::mem::take(&mut self.expected.keyspaces) {
            if self.has_key(keyspace)? {
                self.expected.keyspaces.insert(keyspace);
            }
        }
        let last = self.expected.keyspaces.last().copied().unwrap_or(0);
        self.expected.floors.insert(Counter::KeyspaceId, last.into());
        self.add_tenant()
    }

    fn any_agent(&mut self) -> Result<Arc<PdAgent>> {
        let agent = Arc::clone(&backends(self.any_process()?)?.agent);
        if self.flags.mutant == bugs::RECOVERY_IGNORES_DATA {
            agent.inject(PdBug::RecoveryIgnoresData);
        }
        Ok(agent)
    }

    /// Calls one of PD's HTTP routes.
    fn post(&mut self, route: &str, body: &Value) -> Result<Value> {
        let agent = self.any_agent()?;
        let body = RequestBody::new(Full::new(Bytes::from(body.to_string())));
        let request = http::Request::post(format!("/pd/api/{route}")).body(body)?;
        let response = self.datacenter.wait(Box::pin(agent.serve_http(request)))?;
        let ReplyBody::Plain(text) = response.body() else { bail!("the reply has no body") };
        let reply: Value = serde_json::from_slice(text)?;
        ensure!(response.status().is_success(), "{route}: {reply}");
        Ok(reply)
    }

    /// Sends a request for the one key of a keyspace to the leader of its region.
    fn execute(
        &mut self,
        keyspace: u32,
        request: impl FnOnce(Option<kvrpcpb::Context>, Bytes) -> KvRequest,
    ) -> Result<KvResponse> {
        let [_, high, middle, low] = keyspace.to_be_bytes();
        let key = Bytes::from(vec![b'r', high, middle, low, b'k']);
        let agent = self.any_agent()?;
        let route = self.datacenter.wait(agent.locate(&memcomparable::encode(&key)))?;
        let (region, leader) = route.context("the key has no region")?;
        let region = region_meta(&region);
        let context = kvrpcpb::Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: region.peers.into_iter().find(|peer| peer.store_id == u64::from(leader.0)),
            api_version: ApiVersion::V2.into(),
            ..Default::default()
        };
        let open = |it: &usize| self.datacenter.process(*it).and_then(backends).ok();
        let store = self.members.iter().filter_map(open).find(|it| it.store.store() == leader);
        let api = Arc::clone(&store.context("the region's leader does not answer")?.regions);
        let reply =
            self.datacenter.wait(Box::pin(api.execute(request(Some(context), key), None)))?;
        reply.ok().context("the outcome is unknown")
    }
}
