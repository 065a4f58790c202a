//! The run of a cluster whose archive's target is faulty, while members crash and clocks are wrong.

use std::time::Duration;

use crate::network::BucketFault;
use anyhow::{Context, Result, ensure};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::{Catalog, retention_record::RetentionRecord};

use super::{Act, Deployment, flags::ARCHIVE, invariants::Counter};
use crate::{cluster::plan::SECOND, core::world::Judge, rng::Rng};

/// The short retention, which a run outlasts.
const RETENTION: Duration = Duration::from_secs(15);
/// The events during one spell of faults.
const EVENTS: usize = 3;
/// An object with another byte here has a later format, which is no damage.
const VERSION_OFFSET: usize = 8;
const DAY_MS: i64 = 86_400_000;
/// The errors that a run's clocks may have: none, a skew, or also a wrong day.
const CLOCK_ERRORS_MS: [&[i64]; 4] = [&[0], &[0], &[0, -1000, 1000], &[0, 1000, -DAY_MS, DAY_MS]];
const FAULTS: [BucketFault; 4] =
    [BucketFault::Refused, BucketFault::AnswerLost, BucketFault::Hangs, BucketFault::DeleteDenied];

impl Deployment {
    pub(super) fn run_on_faulty_target(&mut self) -> Result<()> {
        let retention = if self.rng.chance(500_000) { RETENTION } else { Duration::MAX };
        self.flags.archive_briskly(retention);
        self.clock_errors_ms = self.rng.pick(&CLOCK_ERRORS_MS).copied().unwrap_or_default();
        self.bootstrap()?;
        self.perform(Act::FailTarget)?;
        if self.rng.chance(250_000) {
            self.perform(Act::RestoreArchive)?;
        }
        self.perform(Act::FailTarget)?;
        // A restore may have chosen a level without promises.
        self.perform(Act::Finalize)?;
        self.perform(Act::HarmObject)
    }

    pub(super) fn fail_target(&mut self) -> Result<()> {
        let kinds: Vec<_> = FAULTS.into_iter().filter(|_| self.rng.chance(600_000)).collect();
        let rate = self.rng.pick(&[30_000, 100_000, 300_000, 1_000_000]).copied().unwrap_or(0);
        let mut rng = Rng::new(self.rng.draw());
        let draw = move || rng.pick(&kinds).copied().filter(|_| rng.chance(rate));
        self.datacenter.network.set_archive_faults(ARCHIVE, Some(Box::new(draw)));
        for _ in 0..EVENTS {
            self.write()?;
            match self.rng.below(5) {
                0 | 1 => self.crash_members()?,
                2 if self.members.len() >= 3 => self.isolate_member()?,
                3 => self.compact()?,
                _ => self.restart_member()?,
            }
            self.write()?;
            self.datacenter.pass(self.rng.below(4 * SECOND))?;
            self.check_offers()?;
        }
        self.datacenter.network.set_archive_faults(ARCHIVE, None);
        self.current_archive()?;
        self.check_offers()
    }

    fn crash_members(&mut self) -> Result<()> {
        let mut victims = self.members.clone();
        victims.retain(|_| self.rng.chance(800_000));
        for victim in &victims {
            self.datacenter.crash(*victim);
        }
        for victim in victims {
            self.datacenter.pass(self.rng.below(2 * SECOND))?;
            self.set_clock(victim)?;
            self.datacenter.start(victim)?;
        }
        Ok(())
    }

    /// The member still reaches the target.
    fn isolate_member(&mut self) -> Result<()> {
        let victim = self.any_member()?;
        let cut_ns = self.datacenter.now();
        self.datacenter.isolate(victim)?;
        self.write()?;
        self.datacenter.pass(self.rng.below(2 * SECOND))?;
        self.datacenter.node(victim)?.is_isolated = false;
        self.told.isolations.push(cut_ns..=self.datacenter.now());
        Ok(())
    }

    fn restart_member(&mut self) -> Result<()> {
        let member = self.any_member()?;
        self.set_clock(member)?;
        self.restart(member, self.flags.clone())
    }

    /// It takes effect at the member's next start.
    fn set_clock(&mut self, member: usize) -> Result<()> {
        let error_ms = self.rng.pick(self.clock_errors_ms).copied().unwrap_or(0);
        self.datacenter.node(member)?.clock_error_ms = error_ms;
        self.told.clock_errors_ms.insert(error_ms);
        Ok(())
    }

    /// Removes or damages one object, once the cluster has promised all that it has archived.
    pub(super) fn harm_object(&mut self) -> Result<()> {
        let history = self.eventually(Judge::Protection, "promise the archive", Self::promised)?;
        self.check_offers()?;
        let target = self.datacenter.network.archive(ARCHIVE);
        let folder = self.rng.pick(&["bases", "parts", "changes", "changes"]).unwrap_or(&"");
        let prefix = format!("{history}/{folder}/");
        let mut names = Vec::<String>::new();
        loop {
            let page = target.list(&prefix, names.last().map_or("", String::as_str))?;
            names.extend(page.names);
            if !page.is_truncated {
                break;
            }
        }
        let name = self.rng.pick(&names).context("the history lacks a kind of object")?;
        let mut content = target.get(name)?.context("a listed object is missing")?.to_vec();
        let place = self.rng.position(content.len());
        let place = if place == VERSION_OFFSET { 0 } else { place };
        if let Some(byte) = content.get_mut(place).filter(|_| self.rng.chance(500_000)) {
            *byte ^= 0x40;
            target.put(name, content.into())?;
            self.told.harm = Some(format!("byte {place} of {name} was changed"));
        } else {
            target.delete(name)?;
            self.told.harm = Some(format!("{name} was removed"));
        }
        // An idle cluster does not extend its retention record, and the object may be beyond its
        // end.
        self.write()?;
        self.await_report_of_harm()
    }

    /// The cluster's history, once it has promised the last write and all ranges that it keeps.
    fn promised(&mut self) -> Result<String> {
        let retention_record = RetentionRecord::read(&self.any_process()?.handle().reader())?;
        let history = retention_record.history().context("it names no history")?;
        let covers = |index: u64, revision: i64| {
            let mut promised = retention_record.keys.promised.iter();
            promised.any(|it| it.from.position <= index && it.to.revision >= revision)
        };
        let revision = self.expected.floor(Counter::Revision).cast_signed();
        ensure!(covers(u64::MAX, revision), "{retention_record:?} lacks revision {revision}");
        if self.flags.retention_ns().is_none() {
            let catalog = Catalog::read(&*self.datacenter.network.archive(ARCHIVE), history)?;
            for range in catalog.stretches().iter().filter(|it| it.is_restorable) {
                ensure!(
                    covers(range.from.index, range.to.revision),
                    "{retention_record:?} lacks {range:?}"
                );
            }
        }
        Ok(history.to_owned())
    }
}
