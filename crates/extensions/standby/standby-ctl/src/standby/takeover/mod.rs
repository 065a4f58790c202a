//! `standby take-over` and `standby go-back`.
//!
//! [`plan`] orders the steps, and this module carries them out.

mod addresses;
mod checks;
mod differences;
mod hook;
mod learner;
mod leases;
mod plan;
mod rehearsal;
mod source;

use std::{
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Args;
use quorate_cli_common::{CliError, flags, output};
use quorate_ctl::{
    args::{bad_arguments, coded},
    client::{channel::Channel, session::Session},
    exit,
};
use quorate_etcd_kv::standby::{
    Advance, SourceMember, StandbyCall, StandbyRecord, StandbyRequest, StandbyStatus, Takeover,
    TakeoverStage as Phase,
};
use quorate_etcd_proto::etcdserverpb::alarm_request::AlarmAction;

use self::{
    differences::Difference,
    leases::LeaseReader,
    plan::{Goal, Plan, Standby, Step},
    source::{Source, failed},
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
    /// Shell command that kills one member of the source and keeps it down; it runs for the
    /// followers and then for the leader, with `SOURCE_NAME`, `SOURCE_ID` and `SOURCE_HOST` set
    #[arg(long, value_name = "COMMAND")]
    stop_hook: Option<String>,
    /// Shell command that must succeed for every member of the source before the fence, such as a
    /// login to its host; it has the variables of --stop-hook, and also runs with --dry-run
    #[arg(long, value_name = "COMMAND")]
    check_hook: Option<String>,
    /// Take over despite these differences between the standby and its source
    #[arg(long, value_name = "DIFFERENCES", value_delimiter = ',')]
    accept: Vec<Difference>,
    /// Make the checks, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Take over from a source that is lost; its last writes may be missing
    #[arg(long)]
    force: bool,
    /// Do not require that the standby listens at the source's client addresses
    #[arg(long)]
    own_addresses: bool,
    /// Time within which the standby must reach the source's revision
    #[arg(long, default_value = "1s", value_parser = flags::duration)]
    max_lag: Duration,
    /// Minimum time that each lease has left after the take-over, so that its holder can reconnect
    #[arg(long, default_value = "5s", value_parser = flags::duration)]
    min_lease_time: Duration,
    /// Timeout for the comparison of hashes, the learner's start, the hook, and the stop of the
    /// source's members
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
    /// Timeout for the hook, and for the source's return, for which a kubelet needs minutes
    #[arg(long, default_value = "10m", value_parser = flags::duration)]
    timeout: Duration,
}

/// Makes the standby serve in its source's place, or continues to.
pub(crate) async fn take_over(session: &Session, args: TakeOverArgs) -> Result<(), CliError> {
    let goal = if args.force { Goal::Force } else { Goal::TakeOver };
    let (mut command, mut plan) = Command::begin(session, goal, args).await?;
    if command.args.dry_run {
        if let Some(check @ (Step::Check | Step::CheckLost)) = plan.next_step() {
            command.act(check).await?;
            if check == Step::CheckLost {
                command.replaced_members().await?;
            }
        }
        return Ok(output::line(format_args!("stage {:?}; nothing was changed", command.stage()))?);
    }
    command.hook = command.args.stop_hook.clone();
    if goal == Goal::Force && command.stage() == Phase::Stopping {
        say("a change that the fence let through, such as one of users, may be missing");
    }
    if plan.includes(Step::AwaitDown) && command.hook.is_none() {
        return Err(bad_arguments("give --stop-hook, which stops a member of the source"));
    }
    command.run(plan).await
}

/// Makes the source serve again, unless the standby has been written to.
pub(crate) async fn go_back(session: &Session, args: GoBackArgs) -> Result<(), CliError> {
    let timeouts = TakeOverArgs { timeout: args.timeout, ..TakeOverArgs::default() };
    let (mut command, mut plan) = Command::begin(session, Goal::GoBack, timeouts).await?;
    if command.takeover.fence == 0 {
        command.leave().await?;
        return Ok(output::line("no take-over has begun")?);
    }
    command.hook = args.start_hook;
    if command.hook.is_some() {
        plan.use_start_hook(command.stage());
    } else if plan.includes(Step::Start) {
        return Err(bad_arguments("give --start-hook, which starts a member of the source"));
    }
    if plan.includes(Step::AwaitRelease) {
        command.check_release().await?;
    }
    command.run(plan).await?;
    Ok(command.leave().await?)
}

/// One run of either verb.
struct Command<'a> {
    session: &'a Session,
    source: Source,
    args: TakeOverArgs,
    hook: Option<String>,
    /// The state that the next compare-and-set expects, and the source's members.
    takeover: Takeover,
    /// The members for which this command has run the stop hook.
    stopped: Vec<SourceMember>,
    /// The members that another cluster has replaced, which a forced take-over leaves alone.
    replaced: Vec<SourceMember>,
    /// The source's voters, as of the standby's last comparison.
    compared: Vec<SourceMember>,
    /// A peer URL of the standby, if it is a learner only for the take-over.
    learner_url: String,
    /// The learner may have been added for this take-over, and must not outlast its failure.
    has_joined: bool,
    /// A connection to the source's leader, through which the leases are read.
    leader_channel: Option<Channel>,
    leases: LeaseReader,
    /// The time at which the source was seen to have no quorum.
    quorum_lost: Instant,
}

impl<'a> Command<'a> {
    async fn begin(
        session: &'a Session,
        goal: Goal,
        args: TakeOverArgs,
    ) -> anyhow::Result<(Self, Plan)> {
        let (record, status) = look(session, false, session.global.command_timeout).await?;
        let mut takeover = record.takeover.clone().unwrap_or_default();
        let phase = takeover.stage();
        let is_written = record.is_written;
        let source = Source::new(session, record.source_id);
        let mut holds_fence = record.holds_fence();
        // A standby that has ceased to follow does not learn that its fence was cleared.
        if holds_fence && goal != Goal::GoBack && matches!(phase, Phase::Stopping | Phase::Drained)
        {
            holds_fence = !source.has_left_fence(&takeover, status.revision).await;
        }
        let plan = Plan::new(goal, Standby { phase, holds_fence, is_written })?;
        if phase == Phase::Following && goal != Goal::GoBack {
            takeover.members = checks::known_members(&record);
        }
        let command = Self {
            session,
            source,
            args,
            hook: None,
            takeover,
            stopped: Vec::new(),
            replaced: Vec::new(),
            compared: checks::known_members(&record),
            learner_url: status.learner_url,
            has_joined: goal == Goal::TakeOver && phase != Phase::Following,
            leader_channel: None,
            leases: LeaseReader::default(),
            quorum_lost: Instant::now(),
        };
        Ok((command, plan))
    }

    fn stage(&self) -> Phase {
        self.takeover.stage()
    }

    async fn run(&mut self, mut plan: Plan) -> Result<(), CliError> {
        while let Some(step) = plan.next_step() {
            let Err(error) = self.act(step).await else { continue };
            let mut undo = Plan::after_failure(step, self.stage());
            while let Some(step) = undo.next_step() {
                let Err(error) = self.act(step).await else { continue };
                if step != Step::CheckUp {
                    output::complain(format_args!(
                        "the fence may still be raised: {error:#}. If the standby is down, run \
                         `alarm disarm` at the source"
                    ));
                }
                break;
            }
            if self.stage() == Phase::Following && self.is_overtaken().await {
                let state = "Another take-over may have begun or ended: see `standby status` \
                             before you start or stop any member";
                return Err(coded(1, format!("{error:#}. {state}")));
            }
            if self.has_joined
                && self.stage() == Phase::Following
                && let Err(error) = self.leave().await
            {
                output::complain(format_args!("{error:#}"));
            }
            let (code, state) = match (step, self.stage()) {
                (Step::AwaitAddresses, _) => (
                    exit::UNKNOWN,
                    "This cluster has taken over. Correct its --listen-takeover-urls, send clients \
                     to its own addresses, or run `standby go-back`",
                ),
                (Step::DrainLeader, Phase::Stopping) => (
                    1,
                    "Neither side is serving: run `standby go-back`. --force goes on, and may lose \
                     what the fence let through, such as a last change of users",
                ),
                (Step::Enter(Phase::Returning), Phase::Serving) => {
                    (1, "See `standby status`, and repeat this command")
                }
                (
                    Step::StopFollowers | Step::AwaitFollowersDown | Step::Stop | Step::AwaitDown,
                    Phase::Following,
                ) => (
                    1,
                    "The standby has not taken over. If the hook still stops a member of the \
                     source, run `standby go-back --start-hook COMMAND`",
                ),
                (_, Phase::Following) => (1, "The standby has not taken over"),
                (_, Phase::Returning) => (1, "Neither side may be serving: run `standby go-back`"),
                _ => (
                    1,
                    "Neither side may be serving: repeat this command, or run `standby go-back`",
                ),
            };
            return Err(coded(code, format!("{error:#}. {state}")));
        }
        Ok(())
    }

    /// Whether the standby has left the stage that this command last saw.
    async fn is_overtaken(&self) -> bool {
        let stage =
            self.look().await.map(|(record, _)| record.takeover.unwrap_or_default().stage());
        stage.is_ok_and(|stage| stage != self.stage())
    }

    async fn act(&mut self, step: Step) -> anyhow::Result<()> {
        if step == Step::TryStop {
            self.replaced = self.replaced_members().await?;
        }
        let Takeover { mut members, fence, leader, .. } = self.takeover.clone();
        members.retain(|member| !self.replaced.contains(member));
        let followers: Vec<_> = members.iter().filter(|it| it.id != leader).cloned().collect();
        let timeout = self.args.timeout;
        match step {
            Step::Check => self.check().await?,
            Step::CheckUp => _ = self.identify_all(&members).await?,
            Step::CheckLost => self.check_lost().await?,
            Step::Enter(stage) => self.enter(stage, 0).await?,
            Step::EnterForced => {
                self.check_lost_to_standby().await?;
                self.enter(Phase::Serving, FORCED_REVISIONS).await?;
            }
            Step::Fence => {
                self.source.alarm(&members, AlarmAction::Activate, fence).await?;
                say("fenced the source's writes");
            }
            Step::Drain => self.drain().await?,
            Step::FindLeader => ensure!(self.find_leader().await?, "the source has no leader"),
            Step::RecallLeader => _ = self.find_leader().await?,
            Step::ReadLeases => {
                if let Some(channel) = self.leader_channel.take() {
                    self.leases = LeaseReader::start(channel).await;
                }
            }
            Step::StopFollowers => self.stop(followers).await?,
            Step::AwaitFollowersDown if followers.is_empty() => {}
            Step::AwaitFollowersDown => {
                until(timeout, async || self.are_down(&followers, false).await).await?;
                say("stopped the source's followers");
            }
            Step::DrainLeader => self.drain_leader().await.context("ask the source's leader")?,
            Step::Stop => self.stop(members).await?,
            Step::TryStop => {
                if let Err(error) = self.stop(members).await {
                    output::complain(format_args!("{error:#}"));
                }
            }
            Step::AwaitDown | Step::AwaitSilent => {
                let may_be_silent = step == Step::AwaitSilent;
                until(timeout, async || self.are_down(&members, may_be_silent).await).await?;
                say("no member of the source accepts connections");
            }
            Step::AwaitAddresses if self.args.own_addresses => {}
            Step::AwaitAddresses => {
                until(ADDRESSES_WAIT, async || self.answers(true).await).await?;
                say("serving at the source's client addresses");
            }
            Step::AwaitRelease => until(timeout, async || self.answers(false).await).await?,
            Step::Start => {
                let script = self.hook.as_deref().context("give --start-hook")?;
                hook::run("--start-hook", script, &members, timeout).await?;
                say("ran --start-hook");
            }
            Step::Unfence => {
                let clear =
                    async || self.source.alarm(&members, AlarmAction::Deactivate, fence).await;
                until(timeout, clear).await?;
                say("the source accepts writes");
                for member in &members {
                    if self.source.identify(member).await.is_err() {
                        let name = &member.name;
                        output::complain(format_args!(
                            "the source's member {name:?} does not answer yet: check that it starts"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn leader(&self) -> anyhow::Result<&SourceMember> {
        let Takeover { members, leader, .. } = &self.takeover;
        members.iter().find(|member| member.id == *leader).context("it is not a known member")
    }

    async fn drain(&self) -> anyhow::Result<()> {
        let drained = async || {
            let (record, status) = self.look().await?;
            ensure!(record.holds_fence(), "the fence has not reached the standby");
            Ok(status.revision)
        };
        let revision = until(self.session.global.command_timeout, drained).await?;
        say(&format!("applied every write, up to revision {revision}"));
        Ok(())
    }

    async fn stop(&mut self, mut members: Vec<SourceMember>) -> anyhow::Result<()> {
        members.retain(|member| !self.stopped.contains(member));
        if let Some(script) = &self.hook {
            hook::run("--stop-hook", script, &members, self.args.timeout).await?;
        }
        self.stopped.extend(members);
        Ok(())
    }

    async fn look(&self) -> anyhow::Result<(StandbyRecord, StandbyStatus)> {
        look(self.session, false, self.session.global.command_timeout).await
    }

    async fn enter(&mut self, stage: Phase, raise_revision: u64) -> anyhow::Result<()> {
        let Takeover { stage: from_stage, fence: from_fence, .. } = self.takeover;
        let mut to = Takeover { stage: stage.into(), ..self.takeover.clone() };
        if stage == Phase::Fencing || to.fence == 0 {
            to.fence = RandomState::new().hash_one(from_fence) | 1;
        }
        let mut leases = Vec::new();
        if stage == Phase::Serving {
            let reader = std::mem::take(&mut self.leases);
            leases = reader.checkpoints(self.quorum_lost, self.args.min_lease_time);
        }
        let carried = leases.len();
        let advance = Advance { from_stage, from_fence, to: to.clone(), leases, raise_revision };
        let request = StandbyRequest { call: Some(StandbyCall::Advance(advance)) };
        let entered = self.session.unary(&request).await.map_err(failed);
        entered.with_context(|| format!("enter the stage {stage:?}"))?;
        self.takeover = to;
        say(&format!("stage {stage:?}"));
        if carried > 0 {
            say(&format!("leases that keep their remaining time: {carried}; others restart"));
        }
        Ok(())
    }
}

async fn look(
    session: &Session,
    compare: bool,
    timeout: Duration,
) -> anyhow::Result<(StandbyRecord, StandbyStatus)> {
    let mut status = super::ask(session, compare, timeout).await.map_err(failed)?;
    let way_out = "--endpoints must name a standby; a new one may not have reached its source yet: \
                   see `standby status`";
    Ok((status.record.take().context(way_out)?, status))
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
