//! The steps of a take-over that only look: at the standby, and at the source.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_ctl::client::session::CallError;
use quorate_etcd_kv::standby::{Comparison, Fault, SourceMember, StandbyRecord, Verdict};
use quorate_etcd_proto::etcdserverpb::AlarmRequest;
use tonic::Code;

use super::{
    Command, FORCED_REVISIONS, look, say,
    source::{Probe, Source, drop_shared_urls, failed},
    until,
};
use crate::standby::ask;

/// The comparisons that a check makes while a member's verdict is unknown. A member may lack the
/// compared revision for a moment, or be compacting.
const COMPARISONS_MAX: usize = 5;

/// The pause between them. A standby that is etcd's client learns of a compaction within a second.
const COMPARISON_PAUSE: Duration = Duration::from_millis(400);

/// A leader with a source repeats its report every 10 s. One that stays for this long is left over.
const REPORT_LIFE: Duration = Duration::from_secs(30);

const STILL_REACHES: &str = "the standby still reaches its source: stop every member there, or take \
                             over without --force from a host that reaches them";

impl Command<'_> {
    /// Checks all that can be checked before the fence, and notes the source's members. A standby
    /// that follows as a client then joins as a learner, unless this is a dry run.
    pub(super) async fn check(&mut self) -> anyhow::Result<()> {
        let own = self.session.unary(&AlarmRequest::default()).await.map_err(failed)?;
        ensure!(own.alarms.is_empty(), "the standby has an alarm: see `alarm list`, and clear it");
        let (record, _) = self.look().await?;
        if !record.is_loaded() {
            check_link(&record)?;
            bail!(
                "the standby is still loading its source's data: see `standby status`, and repeat"
            );
        }
        let mut comparison = self.agreement().await?;
        for url in drop_shared_urls(&mut listed_members(Some(&comparison))) {
            say(&format!("several members advertise {url}: see that it will lead to the standby"));
        }
        let members = self.source.members(&compared_members(Some(&comparison))).await?;
        // The hook would run for it, and a promoted standby would never stop listening.
        if let Some(SourceMember { id, .. }) = members.iter().find(|it| it.name.is_empty()) {
            bail!("the source's voter {id:x} has not started, or is a promoted standby: remove it");
        }
        self.identify_all(&members).await?;
        let learner_urls = Box::pin(self.rehearse(&members)).await?;
        self.takeover.members = members;
        if !learner_urls.is_empty() {
            check_link(&self.look().await?.0)?;
            if !self.args.dry_run {
                self.has_joined = true;
                Box::pin(self.join(&learner_urls)).await?;
                comparison = self.agreement().await?;
            }
        }
        self.check_lag(learner_urls.is_empty() || self.has_joined).await?;
        say(&format!("hashes agree with every voter at revision {}", comparison.revision));
        Ok(())
    }

    /// Without `has_log`, the standby knows only revisions.
    pub(super) async fn check_lag(&self, has_log: bool) -> anyhow::Result<()> {
        // The rehearsal takes time, which must not count towards --max-lag.
        let (revision, index) = self.identify_all(&self.takeover.members).await?;
        let caught_up = async || {
            let (record, status) = self.look().await?;
            let own = status.revision;
            ensure!(
                own >= revision,
                "the standby lags by more than --max-lag: revision {own} of {revision}"
            );
            if has_log { check_position(&record, index) } else { Ok(()) }
        };
        until(self.args.max_lag, caught_up).await
    }

    /// Checks that every member runs at its URLs. Returns their highest revision and index.
    pub(super) async fn identify_all(
        &self,
        members: &[SourceMember],
    ) -> anyhow::Result<(i64, u64)> {
        let mut revision = 0;
        let mut index = 0;
        for member in members {
            let name = &member.name;
            let way_out = || format!("member {name:?} cannot be checked; start it or remove it");
            let status = self.source.identify(member).await.with_context(way_out)?;
            revision = status.header.unwrap_or_default().revision.max(revision);
            index = status.raft_index.max(index);
        }
        Ok((revision, index))
    }

    async fn agreement(&self) -> anyhow::Result<Comparison> {
        let mut made = 0;
        loop {
            let way_out = "compare with the source (`standby status` shows what the standby lacks)";
            let (record, _) = look(self.session, true, self.args.timeout).await.context(way_out)?;
            ensure!(record.halt.is_empty(), "the standby has halted: {}", record.halt);
            let comparison = record.comparison.context("no hashes were compared")?;
            let with = |verdict| comparison.members.iter().find(|it| it.verdict() == verdict);
            if let Some(member) = with(Verdict::Differs) {
                bail!("the hash of member {:?} differs: see `standby status`", member.name);
            }
            let Some(member) = with(Verdict::Unknown) else { return Ok(comparison) };
            made += 1;
            let name = &member.name;
            let note = &member.note;
            ensure!(
                made < COMPARISONS_MAX,
                "member {name:?} gives no hash ({note}); start it or remove it"
            );
            tokio::time::sleep(COMPARISON_PAUSE).await;
        }
    }

    /// The members at whose client URL another cluster answers. Their hosts run something else now,
    /// which no hook may stop.
    pub(super) async fn replaced_members(&self) -> anyhow::Result<Vec<SourceMember>> {
        let mut replaced = Vec::new();
        for member in &self.takeover.members {
            let mut answers = Vec::new();
            for (url, probe) in self.source.probe(member).await {
                if probe == Probe::Accepts && member.client_urls.iter().any(|it| it == url) {
                    answers.extend(self.source.status(url).await.map(|(_, is_source)| is_source));
                }
            }
            if answers.contains(&false) && !answers.contains(&true) {
                let name = &member.name;
                ensure!(
                    self.args.own_addresses,
                    "another cluster answers at the address of the source's member {name:?}, so the \
                     standby cannot listen there: move that cluster, or add --own-addresses"
                );
                say(&format!("another cluster answers in place of {name:?}, and is left alone"));
                replaced.push(member.clone());
            }
        }
        Ok(replaced)
    }

    pub(super) async fn check_lost(&self) -> anyhow::Result<()> {
        for url in self.client_urls() {
            let serves = matches!(self.source.status(url).await, Ok((it, true)) if it.leader != 0);
            ensure!(!serves, "the source has a leader, says {url}: take over without --force");
        }
        let (record, _) = self.look().await?;
        ensure!(record.is_loaded(), "the standby has no whole state: restore a backup instead");
        self.await_link_lost(&record).await?;
        let (record, status) = self.look().await?;
        let mut compared = record.comparison.iter().flat_map(|it| &it.members);
        if compared.any(|member| member.verdict() == Verdict::Differs) {
            say("the standby's hash differed from the source's, so earlier data may be wrong too");
        }
        if self.takeover.members.is_empty() {
            say("no member of the source is known, so none is checked or stopped");
        }
        let known = record.observation.map_or(0, |it| it.source_index);
        say(&format!(
            "every write after revision {} will be missing; the source is known to have committed \
             {} more entries, and may have committed others",
            status.revision,
            known.saturating_sub(record.position)
        ));
        say(&format!("the revision will rise by {FORCED_REVISIONS}, and history is compacted"));
        Ok(())
    }

    /// Waits until the standby's leader hears no leader of the source, which takes it some seconds
    /// to notice. It may reach a source that this host does not, or that advertises other URLs.
    async fn await_link_lost(&self, first: &StandbyRecord) -> anyhow::Result<()> {
        if follows(first, first, Duration::ZERO) {
            say("waiting up to --timeout for the standby to report its source as lost");
        }
        let began = Instant::now();
        let is_lost = async || {
            ensure!(!follows(&self.look().await?.0, first, began.elapsed()), STILL_REACHES);
            Ok(())
        };
        until(self.args.timeout, is_lost).await
    }

    /// A standby that does not follow, as when it is full, may still reach its source's members.
    pub(super) async fn check_lost_to_standby(&self) -> anyhow::Result<()> {
        check_unreached(ask(self.session, true, self.args.timeout).await.map(drop))
    }

    /// Notes the source's leader and connects to it, if there is one. Returns whether there is.
    pub(super) async fn find_leader(&mut self) -> anyhow::Result<bool> {
        let Ok((channel, status)) = self.source.connect(&self.takeover.members).await else {
            return Ok(false);
        };
        let listed = Source::list(&channel, false).await?;
        ensure!(
            listed.iter().all(|member| self.takeover.members.contains(member)),
            "the source's members have changed since they were checked: run `standby go-back`"
        );
        (self.takeover.leader, self.takeover.term) = (status.leader, status.raft_term);
        // It must be asked again when it has no quorum, and cannot log a user in.
        let reached = self.source.reach(self.leader()?).await;
        self.leader_channel = Some(reached.context("ask the source's leader")?.0);
        Ok(true)
    }

    /// Waits for the entries that the source's leader has committed. Without a quorum, it commits
    /// no new ones.
    pub(super) async fn drain_leader(&mut self) -> anyhow::Result<()> {
        self.quorum_lost = Instant::now();
        let (_, status) = self.source.reach(self.leader()?).await?;
        ensure!(status.raft_term == self.takeover.term, "it has held an election");
        let index = status.raft_index;
        let revision = status.header.unwrap_or_default().revision;
        let drained = async || {
            let (StandbyRecord { position, .. }, own) = self.look().await?;
            ensure!(position >= index, "the standby has applied {position} of {index} entries");
            ensure!(own.revision >= revision, "it has accepted writes behind the fence");
            Ok(())
        };
        until(self.session.global.command_timeout, drained).await
    }

    pub(super) async fn are_down(
        &self,
        members: &[SourceMember],
        may_be_silent: bool,
    ) -> anyhow::Result<()> {
        for member in members {
            for (url, probe) in self.source.probe(member).await {
                match probe {
                    Probe::Accepts => bail!("member {:?} still listens at {url}", member.name),
                    Probe::Silent if !may_be_silent => {
                        bail!("{url} does not answer; if its host is off, add --force")
                    }
                    Probe::Silent | Probe::Refuses => {}
                }
            }
        }
        Ok(())
    }

    /// Checks that a server that is not the source's answers at all of its client URLs, or at none.
    pub(super) async fn answers(&self, is_wanted: bool) -> anyhow::Result<()> {
        for url in self.client_urls() {
            match (self.source.status(url).await, is_wanted) {
                (Ok((_, true)), true) => bail!("the source answers at {url}"),
                (Err(error), true) => return Err(error.context("the standby does not answer")),
                (Ok((_, false)), false) => bail!("the standby still answers at {url}"),
                (Ok(_) | Err(_), _) => {}
            }
        }
        Ok(())
    }

    fn client_urls(&self) -> impl Iterator<Item = &String> {
        self.takeover.members.iter().flat_map(|member| &member.client_urls)
    }
}

/// Fails with the standby's own reason if it does not follow.
pub(super) fn check_link(record: &StandbyRecord) -> anyhow::Result<()> {
    ensure!(record.halt.is_empty(), "the standby has halted: {}", record.halt);
    match record.observation.as_ref().filter(|it| it.fault() != Fault::None) {
        Some(seen) => bail!("the standby does not follow its source: {}", seen.fault_text),
        None => Ok(()),
    }
}

/// The revision of an idle source does not show that the standby has ceased to follow.
fn check_position(record: &StandbyRecord, index: u64) -> anyhow::Result<()> {
    let position = record.position;
    ensure!(
        position >= index,
        "the standby lags by more than --max-lag: entry {position} of {index}; see `standby status`"
    );
    Ok(())
}

/// Whether `record`, read `waited` after `first`, has a current report without a fault. No wall
/// clock decides that, since the members' may differ.
fn follows(record: &StandbyRecord, first: &StandbyRecord, waited: Duration) -> bool {
    let is_current = record.observation != first.observation || waited < REPORT_LIFE;
    let has_fault = record.observation.as_ref().is_some_and(|it| it.fault() != Fault::None);
    is_current && !has_fault && record.halt.is_empty()
}

/// Only the standby's own refusal to compare counts: a live source that hashes slowly times out.
fn check_unreached(compared: Result<(), CallError>) -> anyhow::Result<()> {
    let Err(error) = compared else { bail!(STILL_REACHES) };
    ensure!(
        error.status.is_some_and(|status| status.code() == Code::FailedPrecondition),
        "the standby has not confirmed that its source is lost ({}): try a longer --timeout",
        error.text
    );
    Ok(())
}

/// The source's voters with all their client URLs, as of a comparison of hashes.
fn listed_members(comparison: Option<&Comparison>) -> Vec<SourceMember> {
    let members = comparison.iter().flat_map(|it| &it.members).map(|it| SourceMember {
        id: it.id,
        name: it.name.clone(),
        client_urls: it.client_urls.clone(),
        peer_urls: Vec::new(),
    });
    members.collect()
}

/// The same, with only the URLs of their own.
fn compared_members(comparison: Option<&Comparison>) -> Vec<SourceMember> {
    let mut members = listed_members(comparison);
    drop_shared_urls(&mut members);
    members
}

/// The source's voters, as far as a standby knows them without asking.
pub(super) fn known_members(record: &StandbyRecord) -> Vec<SourceMember> {
    compared_members(record.comparison.as_ref())
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::standby::Observation;
    use tonic::Status;

    use super::*;

    fn reported(time_ms: u64, fault: Fault) -> StandbyRecord {
        let seen = Observation { time_ms, fault: fault.into(), ..Observation::default() };
        StandbyRecord { position: 8, observation: Some(seen), ..StandbyRecord::default() }
    }

    #[test]
    fn standby_needs_the_entries_that_change_no_revision() {
        let record = reported(1, Fault::None);
        assert_eq!([8, 9].map(|index| check_position(&record, index).is_ok()), [true, false]);
    }

    #[test]
    fn source_is_not_lost_while_the_standby_reports_no_fault() {
        let first = reported(5, Fault::None);
        assert!(follows(&first, &first, Duration::ZERO));
        assert!(follows(&reported(1, Fault::None), &first, REPORT_LIFE));
        assert!(!follows(&first, &first, REPORT_LIFE));
        assert!(!follows(&reported(6, Fault::Unreachable), &first, Duration::ZERO));
        let halted = StandbyRecord { halt: "why".into(), ..first.clone() };
        assert!(!follows(&halted, &first, Duration::ZERO));
    }

    #[test]
    fn unanswered_comparison_does_not_show_that_the_source_is_lost() {
        let passes = |status| {
            let error = CallError { status, ..CallError::unanswered(String::new()) };
            check_unreached(Err(error)).is_ok()
        };
        assert!(passes(Some(Status::failed_precondition(""))));
        assert!(!passes(Some(Status::deadline_exceeded(""))));
        assert!(!passes(None));
        assert!(check_unreached(Ok(())).is_err());
    }
}
