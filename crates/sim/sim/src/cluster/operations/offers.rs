//! The archive's invariant: every restore point that a listing offers holds what clients had been
//! told by then, and a promised restore point that is not offered is a finding.
//!
//! Only a harmed object excuses a restore that fails. Nothing excuses one that gives other data.

use std::{collections::BTreeSet, ops::RangeInclusive};

use anyhow::{Context, Result, ensure};
use quorate_engine::MemoryEngine;
use quorate_etcd_archive::{Catalog, Goal, RestorableTimes, Restore, histories};
use quorate_etcd_kv::Reader;
use quorate_etcd_proto::etcdserverpb::RangeRequest;

use super::{Deployment, disasters::download, flags::ARCHIVE};
use crate::{
    cluster::{
        plan::{MS, SECOND},
        ports::WALL_ZERO_MS,
    },
    core::world::{Judge, Violation, hold},
};

/// The member that archives a write may apply it this much later than the one that answers.
const APPLY_LAG_MS: i64 = 250;
/// A member that is cut off for longer notices it, and records that its times are unknown.
const UNNOTICED_ISOLATION_NS: u64 = 2 * SECOND;
/// Clocks that differ by more are not just skewed.
const SKEW_MS_MAX: i64 = 10_000;
/// Skewed clocks may make the retention this much shorter.
const RETENTION_SLACK_NS: u64 = 6 * SECOND;
/// The time in which the leader reads all objects back, with the pause between two passes.
const READ_BACK_NS: u64 = 300 * SECOND;
/// The pause between two looks at the findings.
const LOOK_NS: u64 = 3 * SECOND;
/// The pause between two examinations of a harmed archive that has a retention.
const EXPIRY_NS: u64 = 15 * SECOND;
/// The findings that report a loss.
const LOSS_CODES: [&str; 2] = ["archive-lost", "archive-damaged"];
/// The share of the writes whose revision a check restores, in a million.
const RESTORED_SHARE: u32 = 100_000;

/// An acknowledged write of a new key. Its times are the datacenter's.
#[derive(Debug)]
pub(super) struct ToldWrite {
    pub(super) key: String,
    /// The highest revision that clients knew before its first attempt.
    pub(super) after: i64,
    pub(super) revision: i64,
    pub(super) begun_ns: u64,
    pub(super) told_ns: u64,
}

/// The facts against which the archive is checked.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) writes: Vec<ToldWrite>,
    /// The times in which a member was cut off.
    pub(super) isolations: Vec<RangeInclusive<u64>>,
    /// The errors that any member's clock has had, beside none.
    pub(super) clock_errors_ms: BTreeSet<i64>,
    /// The harm that was done to an object.
    pub(super) harm: Option<String>,
    /// The revisions of the writes that a listing has offered.
    offered: BTreeSet<i64>,
}

fn milliseconds(ns: u64) -> i64 {
    (ns / MS).cast_signed()
}

impl Told {
    fn check_state(&self, state: &Reader, revision: i64) -> Result<()> {
        ensure!(state.revision() == revision, "it has revision {}", state.revision());
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let pairs = state.range(&all)?.kvs;
        for ToldWrite { key, after, revision: told, .. } in &self.writes {
            // An attempt without an answer may have taken effect too, earlier or later.
            let is_right = match pairs.iter().find(|it| it.key == *key) {
                Some(pair) => {
                    let is_current = *told > revision || pair.mod_revision >= *told;
                    pair.value == *key && pair.create_revision > *after && is_current
                }
                None => *told > revision,
            };
            ensure!(is_right, "it is wrong about {key:?}, which was written at revision {told}");
        }
        Ok(())
    }

    /// The latest time that the archive may give a write.
    fn dated_by_ms(&self, write: &ToldWrite) -> i64 {
        // A follower learns of a commit after the client does.
        let is_missed = |cut: &&RangeInclusive<u64>| {
            milliseconds(*cut.start()) <= milliseconds(write.told_ns) + APPLY_LAG_MS
        };
        let healed_ns = self.isolations.iter().filter(is_missed).map(|cut| *cut.end()).max();
        let latest_ns = write.told_ns + UNNOTICED_ISOLATION_NS;
        milliseconds(healed_ns.unwrap_or(0).clamp(write.told_ns, latest_ns)) + APPLY_LAG_MS
    }

    /// The revisions that the cluster may have had when any of its clocks showed `time_ms`.
    ///
    /// A clock that is far off from one process to the next looks like an outage, so the archive
    /// gives all times in between the state of that instant. Any true state is then allowed.
    fn revisions_at(&self, time_ms: u64) -> RangeInclusive<i64> {
        let shown_ms = time_ms.cast_signed() - WALL_ZERO_MS.cast_signed();
        let behind_ms = self.clock_errors_ms.first().map_or(0, |it| *it.min(&0));
        let ahead_ms = self.clock_errors_ms.last().map_or(0, |it| *it.max(&0));
        if ahead_ms - behind_ms > SKEW_MS_MAX {
            return 0..=i64::MAX;
        }
        let first = shown_ms - ahead_ms;
        let last = shown_ms - behind_ms;
        let told = self.writes.iter().rfind(|it| self.dated_by_ms(it) < first);
        let later = self.writes.iter().find(|it| milliseconds(it.begun_ns) > last);
        told.map_or(0, |it| it.revision)..=later.map_or(i64::MAX, |it| it.revision - 1)
    }

    /// The times at which a wrong date of a write would show, by every clock.
    fn telling_times(&self) -> BTreeSet<u64> {
        let edges = self
            .writes
            .iter()
            .flat_map(|it| [milliseconds(it.begun_ns) - 1, self.dated_by_ms(it) + 1]);
        let errors = || self.clock_errors_ms.iter().chain([&0]);
        let shown = edges.flat_map(|edge_ms| errors().map(move |error_ms| edge_ms + error_ms));
        shown.map(|it| WALL_ZERO_MS.saturating_add_signed(it)).collect()
    }
}

impl Deployment {
    /// Checks an archive whose objects are unharmed.
    pub(super) fn check_offers(&mut self) -> Result<()> {
        self.examine_offers(RESTORED_SHARE).map_err(|error| {
            let other = |error| Violation::new(Judge::Protection, format!("{error:#}"));
            error.downcast::<Violation>().unwrap_or_else(other).into()
        })
    }

    /// Waits until the harm is a finding, or has expired. It may also concern no restore point.
    pub(super) fn await_report_of_harm(&mut self) -> Result<()> {
        let deadline = self.datacenter.now() + READ_BACK_NS;
        while let Err(error) = self.examine_offers(1_000_000) {
            if error.is::<Violation>() {
                return Err(error);
            }
            // Without a retention the harm stays, so another examination would find the same.
            let stays = self.flags.retention_ns().is_none();
            let until = if stays { deadline } else { self.datacenter.now() + EXPIRY_NS };
            while self.datacenter.now() < until {
                if self.reports_loss() {
                    return Ok(());
                }
                self.datacenter.pass(LOOK_NS)?;
            }
            hold(self.datacenter.now() < deadline, Judge::Protection, || {
                format!("no finding reports that {:?}: {error:#}", self.told.harm)
            })?;
        }
        Ok(())
    }

    fn reports_loss(&self) -> bool {
        let running = self.members.iter().filter_map(|it| self.datacenter.process(*it).ok());
        let reports = running.map(|it| it.member.process.metrics.subsystems.examine());
        reports.flat_map(|report| report.findings).any(|it| LOSS_CODES.contains(&it.code.as_str()))
    }

    /// A wrong state is a [`Violation`]. Any other error is a restore that failed.
    fn examine_offers(&mut self, restored_share: u32) -> Result<()> {
        let target = self.datacenter.network.archive(ARCHIVE);
        let mut ranges = Vec::new();
        let mut failure = None;
        for history in histories(&*target)? {
            let catalog = Catalog::read(&*target, &history)?;
            let stretches = catalog.stretches().into_iter().filter(|it| it.is_restorable);
            let own: Vec<_> = stretches.map(|it| it.from.revision..=it.to.revision).collect();
            let mut revisions: BTreeSet<_> =
                self.told.writes.iter().map(|it| it.revision).collect();
            revisions.retain(|revision| {
                own.iter().any(|it| it.contains(revision)) && self.rng.chance(restored_share)
            });
            revisions.extend(own.iter().flat_map(|it| [*it.start(), *it.end()]));
            let offers = RestorableTimes::read(&*target, &catalog)?.times();
            let mut times = self.told.telling_times();
            times.retain(|time_ms| offers.iter().any(|it| it.contains(time_ms)));
            times.extend(offers.iter().flat_map(|it| [*it.start(), *it.end()]));
            let goals = revisions.into_iter().map(Goal::Revision);
            for goal in goals.chain(times.into_iter().map(Goal::Time)) {
                match self.check_goal(&catalog, goal) {
                    Err(error) if error.is::<Violation>() => return Err(error),
                    Err(error) => failure = Some(error.context(format!("{goal:?} of {history}"))),
                    Ok(()) => {}
                }
            }
            ranges.extend(own);
        }
        failure.map_or(Ok(()), Err).context("an offered moment does not restore")?;
        self.check_retained(&ranges)
    }

    /// A time is always planned, and sometimes restored: most lead to the same few indexes.
    fn check_goal(&mut self, catalog: &Catalog, goal: Goal) -> Result<()> {
        let target = self.datacenter.network.archive(ARCHIVE);
        let mut plan = Restore::plan(&*target, None, catalog, goal)?;
        let revision = plan.restore_point().revision;
        let allowed = match goal {
            Goal::Time(time_ms) => self.told.revisions_at(time_ms),
            Goal::Revision(revision) => revision..=revision,
            Goal::Latest => 0..=i64::MAX,
        };
        hold(allowed.contains(&revision), Judge::History, || {
            format!("{goal:?} of {} is revision {revision}, not {allowed:?}", catalog.history())
        })?;
        if matches!(goal, Goal::Time(_)) && !self.rng.chance(RESTORED_SHARE / 4) {
            return Ok(());
        }
        let mut store = download(&mut plan)?.load(Box::new(MemoryEngine::new()))?;
        plan.replay(&mut store, &mut |_| {})?;
        self.told.check_state(&store.reader(), revision).map_err(|error| {
            Violation::new(Judge::History, format!("{goal:?} is restored, but {error}")).into()
        })
    }

    /// Checks that the writes which were offered once still are, unless they have aged out.
    fn check_retained(&mut self, ranges: &[RangeInclusive<i64>]) -> Result<()> {
        let now = self.datacenter.now();
        let retention_ns = self.flags.retention_ns();
        let Told { writes, offered, .. } = &mut self.told;
        for ToldWrite { revision, begun_ns, .. } in writes.iter() {
            let has_aged = retention_ns.is_some_and(|it| now - begun_ns + RETENTION_SLACK_NS > it);
            if ranges.iter().any(|it| it.contains(revision)) {
                offered.insert(*revision);
            } else {
                ensure!(has_aged || !offered.contains(revision), "revision {revision} is lost");
            }
        }
        Ok(())
    }
}
