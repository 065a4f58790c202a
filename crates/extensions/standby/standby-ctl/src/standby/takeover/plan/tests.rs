//! Explores every interleaving of two commands, with kills, failures, lost replies and writes.

use std::collections::BTreeMap;

use super::*;

/// The commands that one history may start.
const COMMANDS: u8 = 4;

/// A change to a plan, which the exploration must detect.
type Mutation = fn(&mut Plan);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Command {
    plan: Plan,
    /// The phase and the attempt that its next compare-and-set expects.
    phase: Phase,
    fence: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct World {
    phase: Phase,
    fence: u8,
    is_written: bool,
    /// The alarms in the source, and those that the standby has applied, with one bit for each
    /// attempt.
    alarms: u8,
    applied_alarms: u8,
    /// Whether the source has acknowledged a write that the standby lacks.
    lags: bool,
    /// The same for a change of users, which the fence lets through.
    lacks_user: bool,
    /// The leader, and the member that completes its quorum.
    is_up: [bool; 2],
    commands: [Option<Command>; 2],
    started: u8,
}

impl World {
    fn new() -> Self {
        Self {
            phase: Phase::Following,
            fence: 0,
            is_written: false,
            alarms: 0,
            applied_alarms: 0,
            lags: false,
            lacks_user: false,
            is_up: [true; 2],
            commands: [None, None],
            started: 0,
        }
    }

    fn source_accepts_writes(&self) -> bool {
        self.is_up == [true; 2] && self.alarms == 0
    }

    fn has_applied(&self, fence: u8) -> bool {
        self.applied_alarms & (1 << fence) != 0
    }

    /// A number that few worlds share, and that is much cheaper to compare than a world.
    fn digest(&self) -> u128 {
        let command = |slot: usize| match &self.commands[slot] {
            Some(Command { plan, phase, fence }) => {
                (plan.steps.len() << 8) | ((*phase as usize) << 4) | usize::from(*fence)
            }
            None => 0,
        };
        let own = u64::from_le_bytes([
            self.phase as u8,
            self.fence,
            self.alarms,
            self.applied_alarms,
            self.started,
            u8::from(self.is_written),
            (u8::from(self.lags) << 1) | u8::from(self.lacks_user),
            (u8::from(self.is_up[0]) << 1) | u8::from(self.is_up[1]),
        ]);
        (u128::from(own) << 64) | ((command(0) as u128) << 32) | command(1) as u128
    }

    fn command(&self, goal: Goal) -> Result<Command, Refusal> {
        let Self { phase, fence, is_written, .. } = *self;
        let holds_fence = self.has_applied(fence);
        Ok(Command {
            plan: Plan::new(goal, Standby { phase, holds_fence, is_written })?,
            phase,
            fence,
        })
    }

    fn replicate(&mut self) {
        if self.phase != Phase::Serving && self.is_up[0] {
            (self.applied_alarms, self.lags, self.lacks_user) = (self.alarms, false, false);
        }
    }

    /// Carries `step` out; false if it fails.
    fn act(&mut self, command: &mut Command, step: Step) -> bool {
        let is_up = self.is_up == [true; 2];
        match step {
            Step::Check | Step::CheckUp | Step::FindLeader => return is_up,
            Step::RecallLeader | Step::ReadLeases => {}
            Step::StopFollowers => self.is_up[1] = false,
            Step::AwaitFollowersDown => return !self.is_up[1],
            Step::DrainLeader => return self.is_up[0] && !self.lacks_user,
            Step::CheckLost => return !is_up,
            Step::Fence | Step::Unfence if !is_up => return false,
            Step::Fence => self.alarms |= 1 << command.fence,
            Step::Unfence => self.alarms &= !(1 << command.fence),
            Step::Drain => return self.has_applied(command.fence),
            Step::Stop | Step::TryStop => self.is_up = [false; 2],
            Step::Start => self.is_up = [true; 2],
            Step::AwaitDown | Step::AwaitSilent => return self.is_up == [false; 2],
            Step::AwaitAddresses => return self.phase == Phase::Serving,
            Step::AwaitRelease => return self.phase != Phase::Serving,
            Step::Enter(_) | Step::EnterForced
                if (self.phase, self.fence) != (command.phase, command.fence) =>
            {
                return false;
            }
            Step::Enter(Phase::Returning) if self.is_written => return false,
            Step::Enter(Phase::Serving) if !self.has_applied(self.fence) => {
                return false;
            }
            Step::Enter(phase) => {
                self.fence += u8::from(phase == Phase::Fencing);
                (self.phase, command.phase, command.fence) = (phase, phase, self.fence);
            }
            Step::EnterForced => (self.phase, self.is_written) = (Phase::Serving, true),
        }
        true
    }

    fn successors(&self, slots: usize, mutate: Mutation) -> Vec<Self> {
        let mut all = Vec::new();
        let mut branch = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            if world != *self {
                all.push(world);
            }
        };
        branch(&Self::replicate);
        branch(&|world| world.lags |= world.source_accepts_writes());
        if slots == 1 {
            branch(&|world| world.lacks_user |= world.is_up == [true; 2]);
        }
        branch(&|world| world.is_written |= world.phase == Phase::Serving);
        for slot in 0..slots {
            let Some(mut command) = self.commands[slot].clone() else {
                for goal in [Goal::TakeOver, Goal::GoBack] {
                    let Ok(mut command) = self.command(goal) else { continue };
                    mutate(&mut command.plan);
                    if self.started < COMMANDS {
                        branch(&|world| {
                            world.started += 1;
                            world.commands[slot] = Some(command.clone());
                        });
                    }
                }
                continue;
            };
            branch(&|world| world.commands[slot] = None);
            let Some(step) = command.plan.next_step() else { continue };
            let plan = Plan::after_failure(step, command.phase);
            let failed = Command { plan, ..command.clone() };
            // The step fails without effect, has its effect and loses its reply, or succeeds.
            for (acts, replies) in [(false, false), (true, false), (true, true)] {
                branch(&|world| {
                    let mut command = command.clone();
                    let succeeds = acts && world.act(&mut command, step) && replies;
                    world.commands[slot] = Some(if succeeds { command } else { failed.clone() });
                });
            }
            // A hook may report success without an effect.
            if matches!(step, Step::StopFollowers | Step::Stop) {
                branch(&|world| world.commands[slot] = Some(command.clone()));
            }
            // Hooks run side by side, so one member may be stopped or started without the other.
            if matches!(step, Step::Stop | Step::Start) {
                for after in [&command, &failed] {
                    branch(&|world| {
                        world.is_up[0] = step == Step::Start;
                        world.commands[slot] = Some(after.clone());
                    });
                }
            }
        }
        all
    }

    /// Runs one command to its end, without faults.
    fn finish(&self, goal: Goal) -> Result<Self, Refusal> {
        let mut world = self.clone();
        let mut command = self.command(goal)?;
        while let Some(step) = command.plan.next_step() {
            world.replicate();
            assert!(world.act(&mut command, step), "{goal:?} fails at {step:?} from {self:?}");
        }
        Ok(world)
    }
}

/// Every reachable world. The slots are interchangeable, so of two worlds that differ only in the
/// order of their commands, one stands for both.
fn reachable(slots: usize, mutate: Mutation) -> Vec<World> {
    let mut seen = BTreeMap::<u128, Vec<World>>::new();
    let mut open = vec![World::new()];
    while let Some(mut world) = open.pop() {
        if world.commands[0] < world.commands[1] {
            world.commands.swap(0, 1);
        }
        let alike = seen.entry(world.digest()).or_default();
        if !alike.contains(&world) {
            open.append(&mut world.successors(slots, mutate));
            alike.push(world);
        }
    }
    seen.into_values().flatten().collect()
}

fn breaks_safety(world: &World) -> bool {
    let source_serves = world.source_accepts_writes();
    (world.phase == Phase::Serving && (source_serves || world.lags || world.lacks_user))
        || (world.is_written && world.phase != Phase::Serving)
}

fn reads_stale(world: &World) -> bool {
    world.phase == Phase::Serving && world.is_up != [false; 2]
}

#[test]
fn concurrent_commands_never_let_both_sides_write() {
    let worlds = reachable(2, |_| ());
    assert_eq!(worlds.iter().find(|world| breaks_safety(world)), None);
    assert!(worlds.iter().any(|world| world.is_written && world.fence > 1));
}

#[test]
fn after_any_kill_one_command_leaves_exactly_one_side_serving() {
    for world in reachable(1, |_| ()) {
        assert!(!breaks_safety(&world) && !reads_stale(&world), "{world:?}");
        match world.finish(Goal::GoBack) {
            Ok(back) => assert!(back.source_accepts_writes() && back.phase == Phase::Following),
            Err(refusal) => assert!(refusal == Refusal::Written && world.is_written),
        }
        match world.finish(Goal::TakeOver) {
            Ok(over) => assert!(over.phase == Phase::Serving && !reads_stale(&over) && !over.lags),
            Err(refusal) => {
                assert_eq!((refusal, world.phase), (Refusal::Returning, Phase::Returning));
            }
        }
    }
}

#[test]
fn exploration_detects_wrong_orders() {
    let unfence_first = |plan: &mut Plan| {
        if plan.includes(Step::Start) {
            plan.steps.extend([Step::Start, Step::Unfence]);
            plan.steps.rotate_right(2);
        }
    };
    assert!(reachable(1, unfence_first).iter().any(breaks_safety));
    let trust_the_hook = |plan: &mut Plan| plan.steps.retain(|step| *step != Step::AwaitDown);
    assert!(reachable(1, trust_the_hook).iter().any(reads_stale));
    let trust_the_fence = |plan: &mut Plan| plan.steps.retain(|step| *step != Step::DrainLeader);
    assert!(reachable(1, trust_the_fence).iter().any(breaks_safety));
    let keep_the_quorum =
        |plan: &mut Plan| plan.steps.retain(|step| *step != Step::AwaitFollowersDown);
    assert!(reachable(1, keep_the_quorum).iter().any(breaks_safety));
}

#[test]
fn force_raises_the_revision_unless_the_standby_has_every_write() {
    for mut world in reachable(1, |_| ()).into_iter().filter(|it| it.phase != Phase::Serving) {
        world.is_up[1] = false;
        let forced = world.finish(Goal::Force).unwrap();
        assert!(forced.phase == Phase::Serving && !reads_stale(&forced), "{world:?}");
        let has_every_write = matches!(world.phase, Phase::Stopping | Phase::Drained);
        assert_eq!(forced.is_written, !has_every_write, "{world:?}");
        assert!(forced.is_written || !forced.lags, "{world:?}");
    }
}

#[test]
fn failure_lifts_the_fence_unless_a_member_has_stopped() {
    for failing in [&FENCING[..], &STOPPING, &DRAINED].concat() {
        let mut world = World::new();
        let mut command = world.command(Goal::TakeOver).unwrap();
        while let Some(step) = command.plan.next_step().filter(|step| *step != failing) {
            world.replicate();
            assert!(world.act(&mut command, step));
        }
        let before = world.clone();
        let mut undo = Plan::after_failure(failing, command.phase);
        while undo.next_step().is_some_and(|step| world.act(&mut command, step)) {}
        if before.is_up == [true; 2] {
            assert!(
                world.source_accepts_writes() && world.phase == Phase::Following,
                "{failing:?}"
            );
        } else {
            assert_eq!(world, before, "{failing:?}");
        }
    }
}

#[test]
fn going_back_starts_a_member_that_stopped_after_the_fence_was_lifted() {
    let mut world = World { fence: 1, is_up: [true, false], ..World::new() };
    let mut command = world.command(Goal::GoBack).unwrap();
    assert!(!command.plan.includes(Step::Start), "without a hook, it only clears the fence");
    command.plan.use_start_hook(world.phase);
    while let Some(step) = command.plan.next_step() {
        assert!(world.act(&mut command, step), "{step:?}");
    }
    assert!(world.source_accepts_writes());
}

#[test]
fn cleared_fence_stops_the_take_over_before_the_hook() {
    let standby = Standby { phase: Phase::Stopping, holds_fence: false, is_written: false };
    assert_eq!(Plan::new(Goal::TakeOver, standby), Err(Refusal::FenceLifted));
    assert!(Plan::new(Goal::Force, standby).unwrap().includes(Step::EnterForced));
}
