//! Reads a cluster as records, with calls that both TiKV and Quorate serve.
//!
//! Transactional keys come first, so that garbage collection is held back no longer than needed.
//! Keyspaces come last, so that every key that was read belongs to a listed one.

mod ahead;
mod locks;
mod push;
mod scan;
mod space;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_tikv_client::Error as ClientError;
use quorate_tikv_proto::pdpb;
use quorate_tikv_txn::{KEY_BYTES_MAX, Patience, SnapshotReader, memcomparable};

pub use self::space::read_snapshot;
use self::{ahead::ReadAhead, space::SpaceReader};
pub(crate) use self::{locks::Resolver, scan::Scanner};
use crate::{
    ClusterClient, DataSpace, Error,
    client::{ClusterClock, POLICY, Scope},
    error::Result,
    record::Record,
};

/// The interval at which the hold on the safe point is renewed.
const HOLD_INTERVAL: Duration = Duration::from_mins(1);
/// Few enough for one call that splits and scatters.
const REGIONS_PER_CALL: i32 = 128;
/// The memcomparable form of a key of up to this many bytes sorts right after that key.
const PLAIN_BOUNDARY_BYTES: usize = 7;

/// TiKV's settings `storage.api-version` and `storage.enable-ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TikvApiVersion {
    /// Version 1 without TTLs.
    V1,
    /// Version 1 with TTLs, which has only raw keys.
    V1Ttl,
    /// Version 2, with keyspaces.
    V2,
}

/// The data that an import reads. TiKV's API does not report which kinds a cluster holds.
#[derive(Clone, Copy, Debug)]
pub struct ImportSelection {
    /// The source's API version.
    pub version: TikvApiVersion,
    /// Whether raw keys are read.
    pub raw: bool,
    /// Whether transactional keys are read.
    pub txn: bool,
}

enum Stage<'c> {
    /// Holds the next key, and the last boundary.
    Boundaries(Bytes, Bytes),
    Pairs(ReadAhead<'c, SpaceReader<'c>>),
    /// Holds the next id.
    Keyspaces(u32),
    Done,
}

pub(crate) struct ClusterReader<'c> {
    client: &'c ClusterClient,
    timestamp: u64,
    clock: ClusterClock,
    is_quorate: bool,
    /// An import treats its source's transactions as any client does.
    patience: Patience,
    has_ttls: bool,
    has_keyspaces: bool,
    /// The scopes that are still to be read.
    scopes: VecDeque<Scope>,
    /// When the hold on the safe point was last renewed, while there is one.
    held_at: Option<Instant>,
    stage: Stage<'c>,
    ready: VecDeque<Record>,
}

impl<'c> ClusterReader<'c> {
    /// Reads all that a Quorate cluster holds.
    pub(crate) async fn everything(client: &'c ClusterClient) -> Result<Self> {
        if !client.is_quorate().await? {
            return Err(Error::Refused(
                "the cluster is TiKV, not Quorate: copy its data with `quorate import`".into(),
            ));
        }
        let scopes = DataSpace::ALL.map(Scope::from).into();
        let reader = Self::begin(client, scopes, TikvApiVersion::V2, true).await?;
        Ok(Self { patience: client.backup_patience, ..reader })
    }

    /// As [`Self::everything`], but accepts an unfinished restore, whose mark is among the pairs.
    pub(crate) async fn leftovers(client: &'c ClusterClient) -> Result<Self> {
        Self::begin(client, DataSpace::ALL.map(Scope::from).into(), TikvApiVersion::V2, false).await
    }

    pub(crate) async fn selected(
        client: &'c ClusterClient,
        ImportSelection { version, raw, txn }: ImportSelection,
    ) -> Result<Self> {
        let is_quorate = client.is_quorate().await?;
        let is_v2 = version == TikvApiVersion::V2;
        if raw && txn && !is_v2 && !is_quorate {
            let why = "under API version 1, TiKV holds raw or transactional keys, and not both";
            return Err(Error::Refused(why.into()));
        }
        let is_selected = |space: &DataSpace| match space {
            DataSpace::Txn => txn,
            DataSpace::RawV1 | DataSpace::RawV1Lock | DataSpace::RawV1Write => raw && !is_v2,
            DataSpace::RawV2 => raw && is_v2,
        };
        let spaces = DataSpace::ALL.into_iter().filter(is_selected);
        let scopes = spaces.map(|space| Scope { space, is_v2 }).collect();
        Self::begin(client, scopes, version, is_quorate).await
    }

    async fn begin(
        client: &'c ClusterClient,
        scopes: VecDeque<Scope>,
        version: TikvApiVersion,
        is_quorate: bool,
    ) -> Result<Self> {
        // Checked before the timestamp is taken: a restore that ends in between would be partial at
        // it.
        refuse_unfinished(client, is_quorate).await?;
        let timestamp = client.pd().timestamp().await?;
        let mut reader = Self {
            client,
            timestamp,
            clock: ClusterClock::at(timestamp),
            is_quorate,
            patience: Patience::Client,
            has_ttls: is_quorate || version != TikvApiVersion::V1,
            has_keyspaces: version == TikvApiVersion::V2,
            scopes,
            held_at: None,
            stage: Stage::Boundaries(Bytes::new(), Bytes::new()),
            ready: VecDeque::new(),
        };
        if reader.scopes.iter().any(|scope| scope.space == DataSpace::Txn) {
            reader.hold().await?;
        }
        Ok(reader)
    }

    pub(crate) fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// The keyspaces that the cluster has now.
    pub(crate) async fn keyspace_names(&self) -> Result<BTreeMap<u32, String>> {
        if self.has_keyspaces { keyspace_names(self.client).await } else { Ok(BTreeMap::new()) }
    }

    /// The next record; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Record>> {
        loop {
            if self.held_at.is_some_and(|at| at.elapsed() >= HOLD_INTERVAL) {
                self.hold().await?;
            }
            if !self.ready.is_empty() || matches!(self.stage, Stage::Done) {
                return Ok(self.ready.pop_front());
            }
            self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Boundaries(start, last) => Box::pin(self.boundaries(start, last)).await?,
                Stage::Pairs(reader) => Box::pin(self.pairs(reader)).await?,
                Stage::Keyspaces(start_id) => Box::pin(self.keyspaces(start_id)).await?,
                Stage::Done => Stage::Done,
            };
        }
    }

    async fn boundaries(&mut self, start_key: Bytes, mut last: Bytes) -> Result<Stage<'c>> {
        let header = self.client.pd().header();
        let limit = REGIONS_PER_CALL;
        let request = pdpb::ScanRegionsRequest { header, start_key, limit, end_key: Bytes::new() };
        let mut backoff = POLICY.backoff();
        let (regions, end) = loop {
            let pdpb::ScanRegionsResponse { region_metas, .. } =
                self.client.pd().call("/pdpb.PD/ScanRegions", &request).await?;
            match region_metas.last().map(|region| region.end_key.clone()) {
                Some(end) if end.is_empty() || end > request.start_key => {
                    break (region_metas, end);
                }
                _ => backoff.after(ClientError::Unavailable("PD lists no region".into())).await?,
            }
        };
        // Only Quorate keeps other keys beside raw ones of API V1.
        if !self.is_quorate
            && let Some(region) = regions.iter().find(|it| contradicts(&it.end_key, &self.scopes))
            && !self.client.is_quorate().await?
        {
            return Err(Error::Refused(format!(
                "region {} is bounded by the plain key \"{}\", as in a cluster of raw keys of API \
                 V1: check --mode and --api-version",
                region.id,
                region.end_key.escape_ascii()
            )));
        }
        let mut boundaries = Vec::new();
        for region in regions.iter().filter(|region| !region.end_key.is_empty()) {
            let boundary = boundary_near(&region.end_key);
            if boundary > last {
                last = boundary.clone();
                boundaries.push(boundary);
            }
        }
        self.ready.extend((!boundaries.is_empty()).then_some(Record::Boundaries(boundaries)));
        Ok(if end.is_empty() { self.next_scope() } else { Stage::Boundaries(end, last) })
    }

    async fn pairs(&mut self, mut reader: ReadAhead<'c, SpaceReader<'c>>) -> Result<Stage<'c>> {
        // Many empty or locked regions in a row must not keep the hold from being renewed.
        let Ok(next) = tokio::time::timeout(HOLD_INTERVAL, reader.next()).await else {
            return Ok(Stage::Pairs(reader));
        };
        if let Some(record) = next? {
            self.ready.push_back(record);
            return Ok(Stage::Pairs(reader));
        }
        if reader.source.scope.space == DataSpace::Txn {
            // TiKV serves reads below the safe point, so only this shows that none was.
            self.hold().await?;
            self.client.release_safe_point().await;
            self.held_at = None;
        }
        Ok(self.next_scope())
    }

    async fn keyspaces(&mut self, start_id: u32) -> Result<Stage<'c>> {
        let listed =
            if self.has_keyspaces { self.client.keyspaces(start_id).await? } else { Some(vec![]) };
        let listed = listed.unwrap_or_else(|| {
            tracing::warn!("this PD cannot list keyspaces: their keys are copied without names");
            Vec::new()
        });
        let Some(next_id) = listed.last().and_then(|last| last.id.checked_add(1)) else {
            refuse_unfinished(self.client, self.is_quorate).await?;
            return Ok(Stage::Done);
        };
        self.ready.extend(listed.into_iter().map(Record::Keyspace));
        Ok(Stage::Keyspaces(next_id))
    }

    fn next_scope(&mut self) -> Stage<'c> {
        self.scopes.pop_front().map_or(Stage::Keyspaces(0), |scope| {
            let Self { client, timestamp, patience, clock, has_ttls, .. } = *self;
            let reader = SnapshotReader { timestamp, patience };
            let source = SpaceReader { client, scope, reader, clock, has_ttls };
            Stage::Pairs(ReadAhead::new(source, scope.range(), client.pace.concurrency))
        })
    }

    async fn hold(&mut self) -> Result<()> {
        self.held_at = Some(Instant::now());
        let hold = Box::pin(self.client.hold_safe_point(self.timestamp));
        if let Stage::Pairs(reader) = &mut self.stage {
            reader.beside(hold).await
        } else {
            hold.await
        }
    }
}

async fn refuse_unfinished(client: &ClusterClient, is_quorate: bool) -> Result<()> {
    let found = if is_quorate { client.unfinished_restore().await? } else { None };
    found.map_or(Ok(()), |restore| Err(Error::Unfinished(restore)))
}

/// The names of a cluster's keyspaces, by id.
pub(crate) async fn keyspace_names(client: &ClusterClient) -> Result<BTreeMap<u32, String>> {
    let mut names = BTreeMap::new();
    let mut next_id = Some(0);
    while let Some(start_id) = next_id {
        let listed = client.keyspaces(start_id).await?.unwrap_or_default();
        next_id = listed.last().and_then(|last| last.id.checked_add(1));
        names.extend(listed.into_iter().map(|keyspace| (keyspace.id, keyspace.name)));
    }
    Ok(names)
}

/// Whether `bound` is plain, although TiKV encodes the bounds of one of the `scopes`.
fn contradicts(bound: &[u8], scopes: &VecDeque<Scope>) -> bool {
    !bound.is_empty()
        && memcomparable::decode(memcomparable::without_suffix(bound)).is_none()
        && scopes.iter().any(|scope| scope.is_v2 || scope.space == DataSpace::Txn)
}

/// A boundary near `bound` that a cluster of any feature level accepts. The regions of API V1's raw
/// keys have plain bounds.
pub(crate) fn boundary_near(bound: &[u8]) -> Bytes {
    let (mut key, length) = match memcomparable::decode(bound) {
        Some(key) => (key, KEY_BYTES_MAX),
        None => (bound.to_vec(), PLAIN_BOUNDARY_BYTES),
    };
    key.truncate(length);
    memcomparable::encode(&key).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_bound_fits_only_raw_keys_of_api_v1() {
        let versioned = [memcomparable::encode(b"user42"), vec![7; 8]].concat();
        for space in [DataSpace::Txn, DataSpace::RawV1, DataSpace::RawV2] {
            let scopes = VecDeque::from([Scope { space, is_v2: space == DataSpace::RawV2 }]);
            assert_eq!(contradicts(b"user42", &scopes), space != DataSpace::RawV1);
            assert!(!contradicts(b"", &scopes) && !contradicts(&versioned, &scopes));
        }
    }

    #[test]
    fn plain_boundary_becomes_memcomparable() {
        let encoded = memcomparable::encode(b"longer than eight");
        assert_eq!(boundary_near(&encoded), encoded);
        assert_eq!(boundary_near(b"user424242"), memcomparable::encode(b"user424"));
    }
}
