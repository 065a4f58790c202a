//! Writes the next increment.
//!
//! 1. Mark the journal of every store. A store that does not answer keeps its older cursor.
//! 2. Take the increment's timestamp.
//! 3. Ask all stores [where keys may have changed](super::locate). Ask the leaders of those regions
//!    for the changes since their store's cursor in the last increment.
//!    If a transaction stays open, repeat that with a timestamp below its lock.
//! 4. Store its checkpoint, then the increment with [its cursors](super::marks), and move the hold
//!    on the GC safe point.
//!
//! All that a store has listed before its mark was committed before step 3, which therefore has
//! seen it, on whichever store. So the next round may read from the new cursor of any store that
//! leads then. A leader whose journal does not reach back to its cursor sends all keys of its
//! region.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use quorate_tikv_client::{Error as ClientError, Region, physical_ms};
use quorate_tikv_proto::{
    changes::{
        ChangeScope, ChangeSection, ChangesRequest, ChangesResponse, MARK_PATH, MarkRequest,
    },
    keyspacepb::KeyspaceMeta,
    kvrpcpb::Context,
};
use quorate_tikv_txn::{ArchiveHold, Patience, SnapshotReader, memcomparable, round_end};
use tokio::time::{sleep, timeout};

use super::{
    RegionArchive,
    bundle::{BundleWriter, Manifest},
    catalog::{BASES, CHANGES, Entry, PARTS},
    checkpoint::{ArchivingMember, Checkpoint, MemberReading},
    increment::{Item, ItemWriter},
    locate::{Cursors, STORE_TIMEOUT, changed_scopes},
    marks::HeldMarks,
};
use crate::{ClusterClient, DataSpace, Error, client::is_marker, error::Result, read::Resolver};

/// The pages of changes that are read at a time. Each has about 2 MiB at most.
const CONCURRENT_PAGES: usize = 8;
/// Stores accept commit timestamps that are up to half a second ahead. The increment's timestamp
/// is this much later than the marks, so that it is above all that was committed before them.
const MARK_LEAD_MS: u64 = 510;
/// An increment is given up above this size. Rounds that copy a large cluster whole would take so
/// long that the journals overflow again.
const INCREMENT_BYTES_MAX: usize = 1 << 30;
/// The service that holds the GC safe point at the chain's end.
const SERVICE: &str = "quorate-archive";
/// The hold ends this long after the last increment.
const ARCHIVE_HOLD_SECONDS: i64 = 3600;

/// Appends increments to the archive. Two writers at once write overlapping ones, which is safe.
#[derive(Debug)]
pub struct IncrementWriter {
    archive: RegionArchive,
    /// `None`: a new chain must begin.
    tip: Option<Tip>,
    /// As this writer has last archived them.
    keyspaces: Vec<KeyspaceMeta>,
    bytes_max: usize,
    /// The base that was checked last, with its parts. Its manifest is too large to read each time.
    checked: Option<(Entry, Vec<Entry>)>,
    member: Option<Arc<dyn ArchivingMember>>,
    hold: ArchiveHold,
    marks: HeldMarks,
}

/// The observations with which a round begins.
struct RoundStart {
    /// Taken after the marks. The increment ends here, unless a lock is in its way.
    timestamp: u64,
    /// The member just before that.
    member: Option<MemberReading>,
    scopes: Vec<ChangeScope>,
    patience: Patience,
}

/// The end of a chain.
#[derive(Clone, Debug)]
struct Tip {
    chain_start: u64,
    to: u64,
    cursors: Cursors,
}

/// The result of a round.
#[derive(Clone, Debug)]
pub struct RoundOutcome {
    /// The timestamp at which the chain begins. Only a base from after it is of use.
    pub chain_start: u64,
    /// The timestamp up to which changes are archived.
    pub timestamp: u64,
    /// The size of the new objects.
    pub size_bytes: u64,
    /// The reason why this round has given up the chain and begun another, which leaves a gap.
    pub gap: Option<String>,
}

impl IncrementWriter {
    /// Continues the chain that follows the newest base, if there is one.
    ///
    /// # Errors
    /// The target's.
    pub fn resume(archive: RegionArchive) -> Result<Self> {
        let newest = archive.entries(CHANGES, archive.newest_base()?.unwrap_or(0))?.pop();
        let newest = if newest.is_some() { newest } else { archive.entries(CHANGES, 0)?.pop() };
        let tip = match newest.map(|entry| archive.manifest(&entry.name(CHANGES))).transpose() {
            Err(error @ Error::Object { .. }) => {
                tracing::warn!(%error, "the regions' archive goes on after a gap");
                None
            }
            manifest => manifest?.map(|Manifest { chain_start, to, cursors, .. }| {
                let cursors = cursors.into_iter().map(|it| (it.store_id, it)).collect();
                Tip { chain_start, to, cursors }
            }),
        };
        Ok(Self {
            archive,
            tip,
            keyspaces: Vec::new(),
            bytes_max: INCREMENT_BYTES_MAX,
            checked: None,
            member: None,
            hold: ArchiveHold::default(),
            marks: HeldMarks::default(),
        })
    }

    /// Records for each increment where `member` was.
    #[must_use]
    pub fn beside(self, member: Arc<dyn ArchivingMember>) -> Self {
        Self { member: Some(member), ..self }
    }

    /// Lowers the size above which an increment is given up.
    #[doc(hidden)]
    pub fn limit_to(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    /// Whether the target lists the base of the timestamp `base` with its parts, and all increments
    /// from there up to `timestamp`.
    ///
    /// # Errors
    /// The target's.
    pub fn is_complete(&mut self, base: u64, timestamp: u64) -> Result<bool> {
        let Some(base) = self.archive.base_leading_to(base, timestamp)? else { return Ok(false) };
        if self.checked.as_ref().is_none_or(|(checked, _)| *checked != base) {
            let Manifest { stamp, parts, .. } = match self.archive.manifest(&base.name(BASES)) {
                Err(Error::Object { .. }) => return Ok(false),
                manifest => manifest?,
            };
            let parts = (0..parts.len() as u64).map(|other| Entry { timestamp: stamp, other });
            self.checked = Some((base, parts.collect()));
        }
        let parts = self.checked.as_ref().map_or(&[][..], |(_, parts)| parts);
        let Some(first) = parts.first() else { return Ok(true) };
        Ok(self.archive.entries(PARTS, first.timestamp)?.starts_with(parts))
    }

    /// Archives the changes up to now or up to the oldest open lock, or begins a chain.
    ///
    /// # Errors
    /// The cluster or the target fails. The next round covers this one's changes.
    pub async fn round(&mut self, cluster: &ClusterClient) -> Result<RoundOutcome> {
        let mut gap = None;
        if let Some(tip) = self.tip.clone() {
            match Box::pin(self.append(cluster, Some(&tip))).await {
                Err(
                    error @ (Error::Collected { .. } | Error::TooManyChanges(_) | Error::Restoring),
                ) => {
                    gap = Some(error.to_string());
                }
                outcome => return outcome,
            }
        }
        Ok(RoundOutcome { gap, ..Box::pin(self.append(cluster, None)).await? })
    }

    /// The first increment of a chain covers no time, and only records the cursors.
    async fn append(&mut self, cluster: &ClusterClient, tip: Option<&Tip>) -> Result<RoundOutcome> {
        let cursors = mark(cluster, tip.map(|tip| &tip.cursors)).await?;
        let (timestamp, member) = timestamp_after_marks(cluster, || self.reading()).await?;
        let mut start =
            RoundStart { timestamp, member, scopes: Vec::new(), patience: Patience::Stopping };
        self.marks.push(timestamp, cursors.clone());
        let Some(tip) = tip else {
            return Box::pin(self.write(cluster, None, &start, timestamp)).await;
        };
        // The first increment has read nothing, so a prewrite from before the journals began may
        // still be in flight.
        let older = if tip.to == tip.chain_start { &Cursors::default() } else { &tip.cursors };
        start.scopes = changed_scopes(cluster, older, &cursors, tip.to..timestamp).await?;
        if !member.is_some_and(|it| it.is_stopping) {
            start.patience = self.hold.begin_round(tip.to, timestamp);
        }
        let mut end = Some(timestamp);
        while let Some(to) = end {
            match Box::pin(self.write(cluster, Some(tip), &start, to)).await {
                Err(Error::Held { earliest_commit, gc_life_time_ms }) => {
                    self.hold.set_gc_life_time(gc_life_time_ms);
                    end = round_end(tip.to, earliest_commit.min(to));
                }
                outcome => return outcome,
            }
        }
        Ok(RoundOutcome {
            chain_start: tip.chain_start,
            timestamp: tip.to,
            size_bytes: 0,
            gap: None,
        })
    }

    /// Reads and stores the increment that ends at `to`.
    async fn write(
        &mut self,
        cluster: &ClusterClient,
        tip: Option<&Tip>,
        start: &RoundStart,
        to: u64,
    ) -> Result<RoundOutcome> {
        let (chain_start, from) = tip.map_or((to, to), |tip| (tip.chain_start, tip.to));
        let entry = Entry { timestamp: to, other: from };
        let archive = self.archive.clone();
        // Two attempts may end below the same lock, and must not share the names of their parts.
        let stamp = if to == start.timestamp { to } else { cluster.pd().timestamp().await? };
        let mut bundle = BundleWriter::new(&archive, stamp);
        let mut out = bundle.encoder()?;
        let mut items = ItemWriter::begin(&mut out, entry)?;
        let mut keyspaces = Vec::new();
        let mut has_states = true;
        if let Some(tip) = tip {
            let reader = SnapshotReader { timestamp: to, patience: start.patience };
            has_states = self.copy_changes(cluster, tip, reader, &start.scopes, &mut items).await?;
            keyspaces = all_keyspaces(cluster).await?;
        }
        for keyspace in keyspaces.iter().filter(|_| keyspaces != self.keyspaces) {
            items.push(&Item::Keyspace(keyspace.clone()))?;
        }
        items.finish()?;
        out.finish()?;
        let sealed = cluster.pd().timestamp().await?;
        let cursors = self.marks.take_until(to).or_else(|| Some(tip?.cursors.clone()));
        let cursors = cursors.unwrap_or_default();
        let listed = cursors.values().copied().collect();
        if let Some((begun, now)) = start.member.zip(self.reading()) {
            let member = MemberReading { is_stopping: begun.is_stopping, ..now };
            let held_ms = physical_ms(start.timestamp) - physical_ms(to);
            let begun_ms = begun.wall_ms.saturating_sub(held_ms);
            archive.record(&Checkpoint { to, sealed, begun_ms, member, has_states, held_ms })?;
        }
        let manifest = Manifest { to, sealed, chain_start, cursors: listed, ..Manifest::default() };
        let size_bytes = bundle.commit(&entry.name(CHANGES), manifest)?;
        (self.tip, self.keyspaces) = (Some(Tip { chain_start, to, cursors }), keyspaces);
        cluster.claim_for(SERVICE.into(), to, ARCHIVE_HOLD_SECONDS).await?;
        Ok(RoundOutcome { chain_start, timestamp: to, size_bytes, gap: None })
    }

    fn reading(&self) -> Option<MemberReading> {
        self.member.as_ref().map(|member| member.reading())
    }

    /// Returns whether there was anything but versions.
    async fn copy_changes(
        &self,
        cluster: &ClusterClient,
        tip: &Tip,
        reader: SnapshotReader,
        scopes: &[ChangeScope],
        items: &mut ItemWriter<'_>,
    ) -> Result<bool> {
        let mut scopes: Vec<_> = scopes.iter().map(|scope| (scope.clone(), false)).collect();
        let mut bytes = 0;
        let mut has_states = false;
        // Scopes do not overlap, and the rest of a page is read after it. So the sections of one
        // key keep their order.
        let mut reads = FuturesUnordered::new();
        loop {
            while reads.len() < CONCURRENT_PAGES
                && let Some((scope, is_settled)) = scopes.pop()
            {
                reads.push(read_page(cluster, tip, reader, scope, is_settled));
            }
            let Some((page, rest)) = reads.next().await.transpose()? else { return Ok(has_states) };
            if page.sections.iter().any(has_marker) {
                return Err(Error::Restoring);
            }
            for section in page.sections {
                has_states |= section.replaced.is_some()
                    || section.changes.iter().any(|change| change.commit_ts == 0);
                bytes += items.push(&Item::Section(section))?;
            }
            if bytes > self.bytes_max {
                return Err(Error::TooManyChanges(self.bytes_max));
            }
            scopes.extend(rest);
        }
    }
}

/// The chain ends when a restore sets or removes its marker, and no base is taken in between. So no
/// restore point has only a part of a restore's keys.
fn has_marker(section: &ChangeSection) -> bool {
    let space = DataSpace::ALL.get(section.space as usize);
    space.is_some_and(|space| section.changes.iter().any(|it| is_marker(*space, &it.key)))
}

/// Repeats the read until no lock blocks it. Also returns the scopes that remain, each with whether
/// its locks are [settled](Resolver::is_settled).
async fn read_page(
    cluster: &ClusterClient,
    tip: &Tip,
    reader: SnapshotReader,
    mut scope: ChangeScope,
    is_settled: bool,
) -> Result<(ChangesResponse, Vec<(ChangeScope, bool)>)> {
    let mut resolver = Resolver::new(cluster.router(DataSpace::Txn), reader);
    let mut rest = vec![];
    resolver.is_settled = is_settled;
    loop {
        let request = |context: Option<Context>, _: &Region| {
            let store_id = context.as_ref().and_then(|it| it.peer).map_or(0, |peer| peer.store_id);
            ChangesRequest {
                context: context.map(|context| resolver.context(context)),
                scope: Some(scope.clone()),
                cursor: tip.cursors.get(&store_id).copied(),
                from_ts: tip.to,
                to_ts: reader.timestamp,
            }
        };
        // This router takes keys as they are, and a scope has region keys.
        let mut page = match cluster.router(DataSpace::RawV1).send(&scope.start, request).await {
            Err(error @ ClientError::Unimplemented(_)) => return Err(Error::EarlierStore(error)),
            answer => answer?.0,
        };
        if page.passed_safe_point != 0 {
            return Err(Error::Collected { timestamp: tip.to, safe_point: page.passed_safe_point });
        }
        let Some(last) = page.locks.last() else {
            rest.extend(page.rest.drain(..).map(|scope| (scope, resolver.is_settled)));
            return Ok((page, rest));
        };
        let after_last = || memcomparable::encode(&[&last.key[..], &[0]].concat()).into();
        let end = page.locks_end.unwrap_or_else(after_last);
        if !end.is_empty() && (scope.end.is_empty() || end < scope.end) {
            rest.push((ChangeScope { start: end.clone(), resume_ts: 0, ..scope.clone() }, false));
            scope.end = end;
        }
        Box::pin(resolver.resolve(page.locks)).await?;
        if let Some(earliest_commit) = resolver.yields_at {
            return Err(Error::Held { earliest_commit, gc_life_time_ms: page.gc_life_time_ms });
        }
    }
}

/// A cursor for each store: a new one, or else the one in `older`.
async fn mark(cluster: &ClusterClient, older: Option<&Cursors>) -> Result<Cursors> {
    let mark = async |store_id: u64| {
        let keep = older.and_then(|older| older.get(&store_id)).copied();
        let router = cluster.router(DataSpace::RawV1);
        let request = MarkRequest { keep };
        let answer = timeout(STORE_TIMEOUT, router.call_store(store_id, MARK_PATH, &request)).await;
        Some((store_id, answer.ok().and_then(Result::ok).or(keep)?))
    };
    let stores = cluster.stores().await?;
    Ok(join_all(stores.iter().map(|store| mark(store.id))).await.into_iter().flatten().collect())
}

/// Also returns what `read` gave just before the timestamp was taken.
async fn timestamp_after_marks<T>(
    cluster: &ClusterClient,
    read: impl Fn() -> T,
) -> Result<(u64, T)> {
    let mut now = cluster.pd().timestamp().await?;
    let due_ms = physical_ms(now) + MARK_LEAD_MS;
    loop {
        sleep(Duration::from_millis(due_ms - physical_ms(now))).await;
        let before = read();
        now = cluster.pd().timestamp().await?;
        if physical_ms(now) >= due_ms {
            return Ok((now, before));
        }
    }
}

async fn all_keyspaces(cluster: &ClusterClient) -> Result<Vec<KeyspaceMeta>> {
    let mut all = Vec::new();
    let mut next_id = Some(0);
    while let Some(start_id) = next_id {
        let listed = cluster.keyspaces(start_id).await?.unwrap_or_default();
        next_id = listed.last().and_then(|last| last.id.checked_add(1));
        all.extend(listed);
    }
    Ok(all)
}
