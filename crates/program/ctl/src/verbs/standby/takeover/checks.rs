//! The steps of a take-over that only look: at the standby, and at the source.

use std::time::Instant;

use anyhow::{Context, bail, ensure};
use quorate_etcd_kv::standby::{Comparison, SourceMember, StandbyRecord, Verdict};
use quorate_etcd_proto::etcdserverpb::AlarmRequest;

use super::{
    Command, FORCED_REVISIONS, addresses, look, say,
    source::{Probe, Source, failed},
    until,
};

/// The comparisons that a check makes while a member's verdict is unknown. A member may lack the
/// compared revision for a moment, or be compacting.
const COMPARISONS_MAX: usize = 5;

impl Command<'_> {
    /// Checks all that can be checked before the fence, and notes the source's members.
    pub(super) async fn check(&mut self) -> anyhow::Result<()> {
        let own = self.session.unary(&AlarmRequest::default()).await.map_err(failed)?;
        ensure!(own.alarms.is_empty(), "the standby has an alarm: see `alarm list`, and clear it");
        let comparison = self.agreement().await?;
        let members = self.source.members(&compared_members(Some(&comparison))).await?;
        // The hook would run for it, and a promoted standby would never stop listening.
        if let Some(SourceMember { id, .. }) = members.iter().find(|it| it.name.is_empty()) {
            bail!("the source's voter {id:x} has not started, or is a promoted standby: remove it");
        }
        if !self.args.own_addresses {
            addresses::check(self.session, &members).await?;
        }
        let mut revision = 0;
        for member in &members {
            let name = &member.name;
            let way_out = || format!("member {name:?} cannot be checked; start it or remove it");
            revision = self.source.identify(member).await.with_context(way_out)?.max(revision);
        }
        let caught_up = async || {
            let own = self.look().await?.1.revision;
            ensure!(
                own >= revision,
                "the standby lags by more than --max-lag: revision {own} of {revision}"
            );
            Ok(())
        };
        until(self.args.max_lag, caught_up).await?;
        say(&format!("hashes agree with every voter at revision {}", comparison.revision));
        self.takeover.members = members;
        Ok(())
    }

    async fn agreement(&self) -> anyhow::Result<Comparison> {
        let mut made = 0;
        loop {
            let (record, _) = look(self.session, true, self.args.timeout).await?;
            ensure!(record.halt.is_empty(), "the standby has halted: {}", record.halt);
            let comparison = record.comparison.context("no hashes were compared")?;
            let with = |verdict| comparison.members.iter().find(|it| it.verdict() == verdict);
            if let Some(member) = with(Verdict::Differs) {
                bail!("the hash of member {:?} differs: see `standby status`", member.name);
            }
            let Some(member) = with(Verdict::Unknown) else { return Ok(comparison) };
            made += 1;
            let (name, note) = (&member.name, &member.note);
            ensure!(
                made < COMPARISONS_MAX,
                "member {name:?} gives no hash ({note}); start it or remove it"
            );
        }
    }

    pub(super) async fn check_lost(&self) -> anyhow::Result<()> {
        for url in self.client_urls() {
            let serves = matches!(self.source.status(url).await, Ok((it, true)) if it.leader != 0);
            ensure!(!serves, "the source has a leader, says {url}: take over without --force");
        }
        let (record, status) = self.look().await?;
        ensure!(record.is_loaded(), "the standby has no whole state: restore a backup instead");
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

    /// The standby may reach a source that this host does not, or that advertises other URLs.
    pub(super) async fn check_lost_to_standby(&self) -> anyhow::Result<()> {
        ensure!(
            look(self.session, true, self.args.timeout).await.is_err(),
            "the standby still reaches its source: stop every member there, or take over without \
             --force from a host that reaches them"
        );
        Ok(())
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
        let (index, revision) = (status.raft_index, status.header.unwrap_or_default().revision);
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

/// The source's voters, as of a comparison of hashes.
fn compared_members(comparison: Option<&Comparison>) -> Vec<SourceMember> {
    let members = comparison.iter().flat_map(|it| &it.members).map(|it| SourceMember {
        id: it.id,
        name: it.name.clone(),
        client_urls: it.client_urls.clone(),
        peer_urls: Vec::new(),
    });
    members.collect()
}

/// The source's voters, as far as a standby knows them without asking.
pub(super) fn known_members(record: &StandbyRecord) -> Vec<SourceMember> {
    compared_members(record.comparison.as_ref())
}
