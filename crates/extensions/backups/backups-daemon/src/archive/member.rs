//! This member, as the archiver sees it.

use std::sync::Arc;

use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::{Census, Dating, Error, Origin, Writer};
use quorate_etcd_kv::{
    Timeline, TimelineId,
    feed::{FeedMiss, FeedPosition, FeedSlice},
};
use quorate_etcd_server::{Bug, Handle};
use quorate_tasks::Runtime;

use super::{dating::FeedDating, directory_facts::DirectoryFacts};
use crate::timeline::Cluster;
use quorate_assembly::Process;

pub(super) struct Member {
    handle: Handle,
    pub(super) cluster: Arc<Cluster>,
    facts: Arc<DirectoryFacts>,
    runtime: Runtime,
    pub(super) dating: FeedDating,
    /// An injected bug.
    infers_times: bool,
}

impl Member {
    pub(super) fn new(
        process: &Process,
        handle: Handle,
        cluster: Arc<Cluster>,
        facts: Arc<DirectoryFacts>,
    ) -> Self {
        let runtime = process.ports.runtime.clone();
        let dating = FeedDating::new(&runtime, &handle);
        let infers_times = process.config.makes(Bug::ArchiveTimesInferred);
        Self { handle, cluster, facts, runtime, dating, infers_times }
    }

    pub(super) fn bytes_after(&self, index: u64) -> usize {
        self.handle.feed().map_or(0, |feed| feed.buffer().bytes_after(index))
    }

    pub(super) fn buffer_bytes(&self) -> usize {
        self.handle.feed().map_or(0, |feed| feed.buffer().capacity_bytes())
    }
}

/// Whether the cluster has left the releases that cannot read compressed objects.
pub(super) fn compresses(handle: &Handle) -> bool {
    let level = handle.reader().feature_level();
    level.is_ok_and(|level| level >= quorate_etcd_kv::FEATURE_LEVEL_PROMISES)
}

impl Origin for Member {
    fn cluster_id(&self) -> u64 {
        self.handle.identity().cluster_id
    }

    fn directories(&self) -> Result<Vec<u64>, Error> {
        let recorded = self.handle.reader().member_directories()?;
        let others = recorded.iter().map(|it| it.directory).filter(|it| *it != self.facts.id);
        Ok(others.chain([self.facts.id]).collect())
    }

    fn writer(&self) -> Writer {
        self.facts.writer(&self.handle)
    }

    fn timeline(&self) -> Result<Option<Timeline>, Error> {
        if self.cluster.is_drill() {
            return Err(Error::Origin("this cluster is a restore drill".to_owned()));
        }
        self.cluster.current().map_err(|error| Error::Origin(format!("{error:#}")))
    }

    async fn fork(&self, of: TimelineId) -> Result<(), Error> {
        self.cluster.fork(of).await.map_err(|error| Error::Origin(format!("{error:#}")))
    }

    fn census(&self) -> Result<Census, Error> {
        Ok(self.facts.census(&self.handle))
    }

    fn regions_from(&self) -> Result<Option<u64>, Error> {
        // The feed has an entry before the state shows it, so it is asked last.
        let has_regions = self.handle.reader().has_regions()?;
        let founded = self.handle.feed().and_then(|feed| feed.buffer().stores_founded());
        Ok(founded.or(has_regions.then_some(0)))
    }

    async fn catch_up(&self) -> Result<(), Error> {
        let confirmed = self.dating.catch_up(self.handle.read_barrier()).await;
        confirmed.map_err(|error| Error::Origin(format!("catch up with the cluster: {error}")))
    }

    fn dating(&self) -> Dating {
        if self.infers_times { Dating::default() } else { self.dating.now() }
    }

    fn head(&self) -> FeedPosition {
        self.handle.feed().map_or_default(|feed| feed.buffer().head())
    }

    fn read(&self, after: FeedPosition, bytes: usize) -> Result<FeedSlice, FeedMiss> {
        self.handle.feed().ok_or(FeedMiss::Gone)?.buffer().read(after, bytes)
    }

    fn compresses(&self) -> bool {
        compresses(&self.handle)
    }

    fn random(&self) -> u32 {
        u32::try_from(self.runtime.random() >> 32).unwrap_or_default()
    }
}
