//! Brings a request to the leader of its key's region, wherever that has gone meanwhile.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::{
    errorpb,
    kvrpcpb::{ApiVersion, Context, KeyError},
    metapb::{Peer, Region},
    pdpb,
};
use quorate_tikv_txn::memcomparable;
use tonic::transport::Channel;

use super::{Backoff, ClusterClient, grpc};
use crate::{DataSpace, Error, error::Result};

/// How many regions are remembered. Keys are visited in order, so few are in use at a time.
const RECENT_ROUTES: usize = 16;
/// The mode and the keyspace id that begin a key of API V2.
const PREFIX_BYTES: usize = 4;

/// The field with which every answer of a store begins.
#[derive(Clone, PartialEq, Message)]
struct StoreAnswer {
    #[prost(message, optional, tag = "1")]
    region_error: Option<errorpb::Error>,
}

/// A space, and the API version by which it is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) space: DataSpace,
    pub(crate) is_v2: bool,
}

impl From<DataSpace> for Scope {
    /// The whole space. In Quorate, API V1 reaches the transactional keys of all keyspaces too.
    fn from(space: DataSpace) -> Self {
        Self { space, is_v2: space == DataSpace::RawV2 }
    }
}

impl Scope {
    /// Its first key and the first behind it, which is empty for no bound.
    pub(crate) fn range(self) -> (Bytes, Bytes) {
        match (self.is_v2, self.space) {
            (false, _) => Default::default(),
            (true, DataSpace::Txn) => ("x\0\0\0".into(), "y".into()),
            (true, _) => ("r\0\0\0".into(), "s".into()),
        }
    }

    /// Whether regions are bounded by memcomparable keys.
    fn is_encoded(self) -> bool {
        self.is_v2 || self.space == DataSpace::Txn
    }

    fn region_key(self, key: &Bytes) -> Bytes {
        if self.is_encoded() { memcomparable::encode(key).into() } else { key.clone() }
    }
}

/// A region and its leader.
#[derive(Debug)]
pub(crate) struct Route {
    region: Region,
    leader: Peer,
}

impl Route {
    pub(crate) fn contains(&self, scope: Scope, key: &Bytes) -> bool {
        self.has(&scope.region_key(key))
    }

    /// Where a range that begins in the region leaves it. An empty `end` is no bound.
    pub(crate) fn clip(&self, scope: Scope, end: &Bytes) -> Result<Bytes> {
        let bound = &self.region.end_key;
        if bound.is_empty() || (!end.is_empty() && scope.region_key(end) <= *bound) {
            return Ok(end.clone());
        }
        if !scope.is_encoded() {
            return Ok(bound.clone());
        }
        let mut key = memcomparable::decode(bound).ok_or_else(|| {
            Error::Refused(format!(
                "region {} ends at the plain key \"{}\", as in a cluster of raw keys of API V1",
                self.region.id,
                bound.escape_ascii()
            ))
        })?;
        // API V2 refuses a shorter bound, and has no key between that and the padded one.
        if scope.is_v2 && key.len() < PREFIX_BYTES {
            key.resize(PREFIX_BYTES, 0);
        }
        Ok(key.into())
    }

    fn has(&self, region_key: &Bytes) -> bool {
        let Region { start_key, end_key, .. } = &self.region;
        start_key <= region_key && (end_key.is_empty() || region_key < end_key)
    }
}

/// Makes the request for a region.
type MakeRequest<'a> = &'a dyn Fn(Context, &Route) -> Result<Vec<u8>>;

impl ClusterClient {
    /// Sends an idempotent request of `tikvpb.Tikv` to the region of `key`, until its leader takes
    /// it. The answer has no region error.
    ///
    /// # Errors
    /// A store refuses the request for good, or it fails for two minutes.
    pub async fn send<Q: Message, A: Message + Default>(
        &self,
        space: DataSpace,
        method: &str,
        key: &Bytes,
        request: impl Fn(Option<Context>) -> Q,
    ) -> Result<A> {
        let request = |context, _: &Route| Ok(request(Some(context)));
        Ok(self.send_routed(space.into(), method, key, request).await?.0)
    }

    /// As [`ClusterClient::send`], for a request that depends on the region. Also returns that.
    pub(crate) async fn send_routed<Q: Message, A: Message + Default>(
        &self,
        scope: Scope,
        method: &str,
        key: &Bytes,
        request: impl Fn(Context, &Route) -> Result<Q>,
    ) -> Result<(A, Rc<Route>)> {
        let request = |context, route: &Route| Ok(request(context, route)?.encode_to_vec());
        let (answer, route) = Box::pin(self.deliver(scope, method, key, &request)).await?;
        Ok((grpc::decode(answer)?, route))
    }

    async fn deliver(
        &self,
        scope: Scope,
        method: &str,
        key: &Bytes,
        request: MakeRequest<'_>,
    ) -> Result<(Bytes, Rc<Route>)> {
        let (path, key) = (format!("/tikvpb.Tikv/{method}"), scope.region_key(key));
        let mut backoff = Backoff::new();
        loop {
            let error = match self.locate(&key).await {
                Ok(route) => match self.try_at(&route, scope, &path, request).await {
                    Ok(answer) => return Ok((answer, route)),
                    Err(error) => {
                        self.known.borrow_mut().routes.retain(|other| !Rc::ptr_eq(other, &route));
                        error
                    }
                },
                Err(error) => error,
            };
            backoff.after(error).await?;
        }
    }

    async fn try_at(
        &self,
        route: &Route,
        scope: Scope,
        path: &str,
        request: MakeRequest<'_>,
    ) -> Result<Bytes> {
        let (region_id, store) = (route.region.id, route.leader.store_id);
        let context = Context {
            region_id,
            region_epoch: route.region.region_epoch,
            peer: Some(route.leader),
            api_version: if scope.is_v2 { ApiVersion::V2 } else { ApiVersion::V1 }.into(),
            ..Context::default()
        };
        let request = request(context, route)?.into();
        let forget_store = || drop(self.known.borrow_mut().stores.remove(&store));
        let answer = grpc::call(self.store(store).await?, path, request).await;
        let answer = answer.inspect_err(|_| forget_store())?;
        let Some(error) = grpc::decode::<StoreAnswer>(answer.clone())?.region_error else {
            return Ok(answer);
        };
        if error.store_not_match.is_some() {
            forget_store();
        }
        let why = if error.disk_full.is_some() { "its disk is full" } else { &error.message };
        let why = format!("region {region_id} at store {store}: {why}");
        let is_lasting = error.raft_entry_too_large.is_some() || error.disk_full.is_some();
        Err(if is_lasting { Error::Refused(why) } else { Error::Unavailable(why) })
    }

    async fn locate(&self, region_key: &Bytes) -> Result<Rc<Route>> {
        let known = self.known.borrow().routes.iter().find(|it| it.has(region_key)).cloned();
        if let Some(route) = known {
            return Ok(route);
        }
        let request =
            pdpb::GetRegionRequest { header: self.header(), region_key: region_key.clone() };
        let answer = self.ask_pd_once("/pdpb.PD/GetRegion", request.encode_to_vec().into()).await?;
        let pdpb::GetRegionResponse { region, leader, .. } = grpc::decode(answer)?;
        let route = region.zip(leader).map(|(region, leader)| Route { region, leader });
        let route = route.filter(|route| route.leader.store_id != 0 && route.has(region_key));
        let route = Rc::new(route.ok_or_else(|| {
            Error::Unavailable(format!("PD knows no leader for \"{}\"", region_key.escape_ascii()))
        })?);
        let routes = &mut self.known.borrow_mut().routes;
        routes.retain(|other| other.region.id != route.region.id);
        routes.push_front(Rc::clone(&route));
        routes.truncate(RECENT_ROUTES);
        Ok(route)
    }

    async fn store(&self, store_id: u64) -> Result<Channel> {
        let known = self.known.borrow().stores.get(&store_id).cloned();
        if let Some(channel) = known {
            return Ok(channel);
        }
        let request = pdpb::GetStoreRequest { header: self.header(), store_id };
        let answer = self.ask_pd_once("/pdpb.PD/GetStore", request.encode_to_vec().into()).await?;
        let store = grpc::decode::<pdpb::GetStoreResponse>(answer)?.store;
        let store = store.ok_or_else(|| Error::Unavailable(format!("no store {store_id}")))?;
        let url = self.url_of(&store.address);
        let channel = self.dialer.dial(&url).await.map_err(Error::Unavailable)?;
        Ok(self.known.borrow_mut().stores.entry(store_id).or_insert(channel).clone())
    }
}

/// Fails if the `error` of a raw answer is set.
pub(crate) fn accepted(error: &str) -> Result<()> {
    if error.is_empty() { Ok(()) } else { Err(Error::Refused(format!("a store refuses: {error}"))) }
}

/// The error of a transactional answer that the caller has no remedy for.
pub(crate) fn refusal(error: &KeyError) -> Error {
    match (error.abort.as_str(), error.retryable.as_str()) {
        ("", "") => Error::Refused(format!("a store refuses: {error:?}")),
        (abort, retryable) => Error::Refused(format!("a store refuses: {abort}{retryable}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clipped(space: DataSpace, bound: Vec<u8>) -> Result<Bytes> {
        let region = Region { end_key: bound.into(), ..Region::default() };
        let scope = Scope::from(space);
        Route { region, leader: Peer::default() }.clip(scope, &scope.range().1)
    }

    #[test]
    fn range_ends_at_a_key_that_its_api_version_takes() {
        let encode = memcomparable::encode;
        assert_eq!(clipped(DataSpace::Txn, encode(b"m")).unwrap(), "m");
        assert_eq!(clipped(DataSpace::RawV1, encode(b"m")).unwrap(), encode(b"m"));
        assert_eq!(clipped(DataSpace::RawV2, encode(b"ra")).unwrap(), "ra\0\0");
        assert_eq!(clipped(DataSpace::RawV2, encode(b"sa")).unwrap(), "s");
        assert_eq!(clipped(DataSpace::RawV2, Vec::new()).unwrap(), "s");
        let error = clipped(DataSpace::Txn, b"m".to_vec()).unwrap_err();
        assert!(error.to_string().contains("raw keys of API V1"));
    }
}
