//! The catalog: the small part of placement's state of which every store keeps a copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_tikv_region::{StoreId, codec};
use serde::{Deserialize, Serialize};

use super::{SchedulerSettings, ZoneRule};

/// The most stores on record, including removed ones.
const STORE_RECORDS_MAX: usize = 1_024;
/// The size of an encoded [`StoreInfo`].
const STORE_INFO_BYTES_MAX: usize = 8 << 10;
/// The most services that may hold the safe point back.
const SERVICE_SAFE_POINTS_MAX: usize = 1_024;
/// The length of a service's name.
const SERVICE_NAME_BYTES_MAX: usize = 256;

/// PD's name for the service that runs garbage collection.
pub const GC_WORKER: &[u8] = b"gc_worker";

/// A store's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreInfo {
    /// The store.
    pub id: StoreId,
    /// Its member's id in etcd's API.
    pub member_id: u64,
    /// Its member's name.
    pub name: String,
    /// The URLs for clients. The first is the store's address.
    pub client_urls: Vec<String>,
    /// The URLs for other members.
    pub peer_urls: Vec<String>,
    /// Its labels.
    pub labels: Vec<(String, String)>,
    /// Quorate's version.
    pub version: String,
}

/// A store's stage of removal. A new variant goes last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreStage {
    /// It takes replicas.
    #[default]
    Serving,
    /// Its replicas are moving to other stores. It can return to serving.
    Draining,
    /// It was drained, and never takes a replica again.
    Retired,
}

impl StoreStage {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Draining => "draining",
            Self::Retired => "retired",
        }
    }
}

/// A store on record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// Its latest description of itself.
    pub info: StoreInfo,
    /// Whether it has left the cluster.
    pub is_removed: bool,
    /// Whether it is being drained.
    pub stage: StoreStage,
}

/// Stores, safe points and settings. Every copy is committed, so the higher revision is the later
/// one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementCatalog {
    /// Rises with each change.
    pub revision: u64,
    /// The stores.
    pub stores: BTreeMap<StoreId, StoreRecord>,
    /// The safe points.
    pub gc: SafePoints,
    /// The scheduler's settings.
    pub scheduler: SchedulerSettings,
    /// The ranges that are tied to zones, in the order of their keys.
    pub rules: Vec<ZoneRule>,
}

impl PlacementCatalog {
    /// A store's stage. One that is not on record yet is serving.
    pub fn stage(&self, store: StoreId) -> StoreStage {
        self.stores.get(&store).map_or(StoreStage::Serving, |record| record.stage)
    }

    /// Counting here, in the log's order, keeps two drains from each relying on the other's store.
    pub(super) fn set_stage(
        &mut self,
        store: StoreId,
        stage: StoreStage,
        replicas: usize,
    ) -> Result<(), String> {
        let serves = |it: &&StoreRecord| !it.is_removed && it.stage == StoreStage::Serving;
        let others = self.stores.values().filter(serves).filter(|it| it.info.id != store).count();
        let record = self.stores.get_mut(&store);
        let record = record.filter(|it| !it.is_removed || it.stage == StoreStage::Retired);
        let record = record.ok_or_else(|| format!("store {store} not found"))?;
        match (record.stage, stage) {
            (StoreStage::Retired, StoreStage::Serving) => {
                return Err(format!("store {store} is retired, which can't be taken back"));
            }
            (StoreStage::Retired, _) => {}
            (StoreStage::Serving, StoreStage::Retired) => {
                return Err(format!("store {store} is not being drained"));
            }
            (StoreStage::Serving, StoreStage::Draining) if others < replicas => {
                return Err(format!(
                    "too few stores: each region needs {replicas}, and {others} would be left"
                ));
            }
            (StoreStage::Serving | StoreStage::Draining, _) => record.stage = stage,
        }
        Ok(())
    }

    pub(super) fn put_store(&mut self, info: StoreInfo) -> Result<(), String> {
        if codec::encode(&info).len() > STORE_INFO_BYTES_MAX {
            return Err(format!("a store's URLs and labels exceed {STORE_INFO_BYTES_MAX} bytes"));
        }
        let stage = self.stage(info.id);
        self.stores.insert(info.id, StoreRecord { info, is_removed: false, stage });
        if self.stores.len() > STORE_RECORDS_MAX {
            let oldest = self.stores.values().find(|it| it.is_removed).map(|it| it.info.id);
            let full = || format!("a cluster has at most {STORE_RECORDS_MAX} stores");
            self.stores.remove(&oldest.ok_or_else(full)?);
        }
        Ok(())
    }
}

/// A service's claim on old versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSafePoint {
    /// The oldest timestamp at which it reads.
    pub point: u64,
    /// The Unix time at which the claim ends.
    pub expires_s: u64,
}

/// Garbage collection's two steps. `collectable <= announced <=` every live service's point, and
/// neither ever falls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafePoints {
    /// Transactions that started below it are over, and their locks are being resolved.
    pub announced: u64,
    /// No region has a lock below it, so no lock needs an older version to learn its outcome.
    pub collectable: u64,
    /// Whether a client has taken over the advancing of `announced`.
    pub is_managed: bool,
    /// The services' claims, by name.
    pub services: BTreeMap<Bytes, ServiceSafePoint>,
}

impl SafePoints {
    /// The live claim with the lowest point.
    pub fn lowest_service(&self, now_s: u64) -> Option<(&Bytes, &ServiceSafePoint)> {
        let live = self.services.iter().filter(|(_, claim)| claim.expires_s > now_s);
        live.min_by_key(|(_, claim)| claim.point)
    }

    /// The announced point that would result from announcing `point`.
    pub fn allowed(&self, point: u64, now_s: u64) -> u64 {
        let limit = self.lowest_service(now_s).map_or(u64::MAX, |(_, claim)| claim.point);
        point.min(limit).max(self.announced)
    }

    pub(super) fn announce(&mut self, point: u64, is_by_client: bool, now_s: u64) {
        self.is_managed |= is_by_client;
        if is_by_client || !self.is_managed {
            self.services.retain(|_, claim| claim.expires_s > now_s);
            self.announced = self.allowed(point, now_s);
        }
    }

    /// The collector's claim goes too, since it usually never expires.
    pub(super) fn resume(&mut self) {
        self.is_managed = false;
        self.services.remove(GC_WORKER);
    }

    /// Announces `point` whatever the services claim. Each sees its raised point in its next reply.
    pub(super) fn skip_to(&mut self, point: u64) {
        self.announced = self.announced.max(point);
        for claim in self.services.values_mut() {
            claim.point = claim.point.max(point);
        }
    }

    /// A claim below the announced point is ignored, as in PD: the service sees the higher point in
    /// its reply.
    pub(super) fn set_service(
        &mut self,
        service: Bytes,
        claim: ServiceSafePoint,
        now_s: u64,
    ) -> Result<(), String> {
        if !(1..=SERVICE_NAME_BYTES_MAX).contains(&service.len()) {
            return Err(format!("a service's id has 1 to {SERVICE_NAME_BYTES_MAX} bytes"));
        }
        self.is_managed |= service == GC_WORKER;
        if claim.point >= self.announced || claim.expires_s <= now_s {
            self.services.insert(service, claim);
        }
        self.services.retain(|_, claim| claim.expires_s > now_s);
        if self.services.len() > SERVICE_SAFE_POINTS_MAX {
            return Err(format!("at most {SERVICE_SAFE_POINTS_MAX} services hold a safe point"));
        }
        Ok(())
    }
}
