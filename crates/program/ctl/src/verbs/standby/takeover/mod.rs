//! `standby take-over` and `standby go-back`.
//!
//! [`plan`] orders the steps, and this module carries them out, through [`source`] and [`hook`].

mod hook;
mod plan;
mod source;

use std::{
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate_cli_common::{CliError, flags, output};
use quorate_etcd_kv::standby::{
    Advance, SourceMember, StandbyCall, StandbyRecord, StandbyRequest, StandbyStatus, StatusCall,
    Takeover, TakeoverStage as Phase, Verdict,
};
use quorate_etcd_proto::etcdserverpb::{LeaseCheckpoint, alarm_request::AlarmAction};

use self::{
    plan::{Goal, Plan, Standby, Step},
    source::{Probe, Source, failed},
};
use crate::{
    args::{bad_arguments, coded},
    client::session::Session,
    exit,
};

/// The pause between two looks at an awaited condition.
const POLL: Duration = Duration::from_millis(20);

/// The time that the standby has to open the source's addresses.
const ADDRESSES_WAIT: Duration = Duration::from_secs(5);

/// The revisions that a forced take-over skips: more than a source makes unnoticed.
const FORCED_REVISIONS: u64 = 1_000_000_000;

/// `standby take-over`
#[derive(Debug, Default, Args)]
pub(crate) struct TakeOverArgs {
    /// Shell command that kills one member of the source and keeps it down; it runs for all at
    /// once, with `SOURCE_NAME`, `SOURCE_ID` and `SOURCE_HOST` set
    #[arg(long, value_name = "COMMAND")]
    stop_hook: Option<String>,
    /// Make the checks, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Take over from a source that is lost; its last writes may be missing
    #[arg(long)]
    force: bool,
    /// Time within which the standby must reach the source's revision
    #[arg(long, default_value = "1s", value_parser = flags::duration)]
    max_lag: Duration,
    /// Time that every lease has left afterwards, unless its TTL is shorter
    #[arg(long, default_value = "60s", value_parser = flags::duration)]
    min_lease_time: Duration,
    /// Timeout for the comparison of hashes, the hook, and the members' end
    #[arg(long, default_value = "60s", value_parser = flags::duration)]
    timeout: Duration,
}

/// `standby go-back`
#[derive(Debug, Args)]
pub(crate) struct GoBackArgs {
    /// Shell command that starts one member of the source unless it runs; it has the variables of
    /// --stop-hook
    #[arg(long, value_name = "COMMAND")]
    start_hook: Option<String>,
    /// Timeout for the hook, and for the source's return
    #[arg(long, default_value = "60s", value_parser = flags::duration)]
    timeout: Duration,
}

/// Makes the standby serve in its source's place, or continues to.
pub(crate) async fn take_over(session: &Session, args: TakeOverArgs) -> Result<(), CliError> {
    let goal = if args.force { Goal::Force } else { Goal::TakeOver };
    let (mut command, mut plan) = Command::begin(session, goal, args).await?;
    if command.args.dry_run {
        if let Some(check @ (Step::Check | Step::CheckLost)) = plan.next_step() {
            command.act(check).await?;
        }
        return Ok(output::line(format_args!("stage {:?}; nothing was changed", command.stage()))?);
    }
    command.hook = command.args.stop_hook.take();
    if plan.includes(Step::AwaitDown) && command.hook.is_none() {
        return Err(bad_arguments("give --stop-hook, which stops a member of the source"));
    }
    command.run(plan).await
}

/// Makes the source serve again, unless the standby has been written to.
pub(crate) async fn go_back(session: &Session, args: GoBackArgs) -> Result<(), CliError> {
    let timeouts = TakeOverArgs { timeout: args.timeout, ..TakeOverArgs::default() };
    let (mut command, plan) = Command::begin(session, Goal::GoBack, timeouts).await?;
    if command.takeover.fence == 0 {
        return Ok(output::line("no take-over has begun")?);
    }
    command.hook = args.start_hook;
    if plan.includes(Step::Start) && command.hook.is_none() {
        return Err(bad_arguments("give --start-hook, which starts a member of the source"));
    }
    command.run(plan).await
}

/// One run of either verb.
struct Command<'a> {
    session: &'a Session,
    source: Source,
    args: TakeOverArgs,
    hook: Option<String>,
    /// The state that the next compare-and-set expects, and the source's members.
    takeover: Takeover,
    leases: Vec<LeaseCheckpoint>,
}

impl<'a> Command<'a> {
    async fn begin(
        session: &'a Session,
        goal: Goal,
        args: TakeOverArgs,
    ) -> anyhow::Result<(Self, Plan)> {
        let (record, _) = look(session, false, session.global.command_timeout).await?;
        let mut takeover = record.takeover.clone().unwrap_or_default();
        let (phase, is_written) = (takeover.stage(), record.is_written);
        let plan =
            Plan::new(goal, Standby { phase, holds_fence: record.holds_fence(), is_written })?;
        if phase == Phase::Following && goal != Goal::GoBack {
            takeover.members = compared_members(&record);
        }
        let source = Source::new(session, record.source_id);
        Ok((Self { session, source, args, hook: None, takeover, leases: Vec::new() }, plan))
    }

    fn stage(&self) -> Phase {
        self.takeover.stage()
    }

    async fn run(&mut self, mut plan: Plan) -> Result<(), CliError> {
        while let Some(step) = plan.next_step() {
            let Err(error) = self.act(step).await else { continue };
            let mut undo = Plan::after_failure(step);
            while let Some(step) = undo.next_step() {
                if let Err(error) = self.act(step).await {
                    output::complain(format_args!("the fence may still be raised: {error:#}"));
                    break;
                }
            }
            let (code, state) = match (step, self.stage()) {
                (Step::AwaitAddresses, _) => (
                    exit::UNKNOWN,
                    "This cluster has taken over. Start its members with --listen-takeover-urls, \
                     send clients to its own addresses, or run `standby go-back`",
                ),
                (_, Phase::Following) => (1, "The standby has not taken over"),
                _ => (
                    1,
                    "Neither side may be serving: repeat this command, or run `standby go-back`",
                ),
            };
            return Err(coded(code, format!("{error:#}. {state}")));
        }
        Ok(())
    }

    async fn act(&mut self, step: Step) -> anyhow::Result<()> {
        let Takeover { members, fence, .. } = &self.takeover;
        let (source, timeout) = (&self.source, self.args.timeout);
        match step {
            Step::Check => self.check().await?,
            Step::CheckLost => self.check_lost().await?,
            Step::Enter(stage) => self.enter(stage, 0).await?,
            Step::EnterForced => self.enter(Phase::Serving, FORCED_REVISIONS).await?,
            Step::Fence => {
                source.alarm(members, AlarmAction::Activate, *fence).await?;
                say("fenced the source's writes");
            }
            Step::Drain => {
                let drained = async || {
                    let (record, status) = self.look().await?;
                    ensure!(record.holds_fence(), "the fence has not reached the standby");
                    Ok(status.revision)
                };
                let revision = until(self.session.global.command_timeout, drained).await?;
                say(&format!("applied every write, up to revision {revision}"));
            }
            Step::ReadLeases => {
                let (leases, all) = source.leases(members, self.args.min_lease_time).await?;
                say(&format!("read the remaining time of {} of {all} leases", leases.len()));
                self.leases = leases;
            }
            Step::Stop | Step::Start => {
                let flag = if step == Step::Stop { "--stop-hook" } else { "--start-hook" };
                if let Some(script) = &self.hook {
                    hook::run(flag, script, members, timeout).await?;
                    say(&format!("ran {flag}"));
                }
            }
            Step::AwaitDown | Step::AwaitSilent => {
                until(timeout, async || self.is_down(step == Step::AwaitSilent).await).await?;
                say("no member of the source accepts connections");
            }
            Step::AwaitAddresses => {
                until(ADDRESSES_WAIT, async || self.answers(true).await).await?;
                say("serving at the source's client addresses");
            }
            Step::AwaitRelease => until(timeout, async || self.answers(false).await).await?,
            Step::Unfence => {
                let clear = async || source.alarm(members, AlarmAction::Deactivate, *fence).await;
                until(timeout, clear).await?;
                say("the source accepts writes");
            }
        }
        Ok(())
    }

    async fn look(&self) -> anyhow::Result<(StandbyRecord, StandbyStatus)> {
        look(self.session, false, self.session.global.command_timeout).await
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        let (record, _) = look(self.session, true, self.args.timeout).await?;
        ensure!(record.halt.is_empty(), "the standby has halted: {}", record.halt);
        let members = self.source.members(&compared_members(&record)).await?;
        let comparison = record.comparison.context("no hashes were compared")?;
        let mut revision = 0;
        for member in &members {
            let name = &member.name;
            let way_out = || format!("member {name:?} cannot be checked; start it or remove it");
            revision = self.source.identify(member).await.with_context(way_out)?.max(revision);
        }
        for member in &comparison.members {
            let (name, verdict) = (&member.name, member.verdict());
            ensure!(
                verdict == Verdict::Agrees,
                "the hash of member {name:?} does not agree ({verdict:?}): see `standby status`"
            );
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
        let count = comparison.members.len();
        say(&format!("hashes agree with {count} members at revision {}", comparison.revision));
        self.takeover.members = members;
        Ok(())
    }

    async fn check_lost(&self) -> anyhow::Result<()> {
        for url in self.takeover.members.iter().flat_map(|member| &member.client_urls) {
            let serves = matches!(self.source.status(url).await, Ok((it, true)) if it.leader != 0);
            ensure!(!serves, "the source has a leader, says {url}: take over without --force");
        }
        let (record, status) = self.look().await?;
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

    async fn enter(&mut self, stage: Phase, raise_revision: u64) -> anyhow::Result<()> {
        let Takeover { stage: from_stage, fence: from_fence, .. } = self.takeover;
        let mut to = Takeover { stage: stage.into(), ..self.takeover.clone() };
        if stage == Phase::Fencing || to.fence == 0 {
            to.fence = RandomState::new().hash_one(from_fence) | 1;
        }
        let leases = if stage == Phase::Serving { self.leases.clone() } else { Vec::new() };
        let advance = Advance { from_stage, from_fence, to: to.clone(), leases, raise_revision };
        let request = StandbyRequest { call: Some(StandbyCall::Advance(advance)) };
        let entered = self.session.unary(&request).await.map_err(failed);
        entered.with_context(|| format!("enter the stage {stage:?}"))?;
        self.takeover = to;
        say(&format!("stage {stage:?}"));
        Ok(())
    }

    async fn is_down(&self, may_be_silent: bool) -> anyhow::Result<()> {
        for member in &self.takeover.members {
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
    async fn answers(&self, is_wanted: bool) -> anyhow::Result<()> {
        for url in self.takeover.members.iter().flat_map(|member| &member.client_urls) {
            let answers = matches!(self.source.status(url).await, Ok((_, false)));
            ensure!(answers || !is_wanted, "the standby does not answer at {url}");
            ensure!(!answers || is_wanted, "the standby still answers at {url}");
        }
        Ok(())
    }
}

async fn look(
    session: &Session,
    compare: bool,
    timeout: Duration,
) -> anyhow::Result<(StandbyRecord, StandbyStatus)> {
    let request = StandbyRequest { call: Some(StandbyCall::Status(StatusCall { compare })) };
    let channel = session.connect().await.map_err(failed)?;
    let mut status = channel.unary_within(timeout, &request).await.map_err(failed)?;
    Ok((status.record.take().context("--endpoints must name a standby")?, status))
}

/// The source's voters, as of the last comparison of hashes.
fn compared_members(record: &StandbyRecord) -> Vec<SourceMember> {
    let compared = record.comparison.iter().flat_map(|comparison| &comparison.members);
    let members = compared.map(|it| SourceMember {
        id: it.id,
        name: it.name.clone(),
        client_urls: it.client_urls.clone(),
        peer_urls: Vec::new(),
    });
    members.collect()
}

/// Repeats `attempt` until it succeeds, or returns its last error after `timeout`.
async fn until<T>(
    timeout: Duration,
    attempt: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < timeout => tokio::time::sleep(POLL).await,
            outcome => return outcome,
        }
    }
}

/// Reports a step. A closed terminal must not leave the source fenced.
fn say(text: &str) {
    let _ = output::line(text);
}
