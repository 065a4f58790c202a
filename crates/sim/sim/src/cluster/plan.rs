//! The plan that a seed determines up front: the world's size, its faults, and its workload.
//!
//! Swarm testing: each seed leaves kinds of faults out, so that the others come more often and meet
//! in other ways.

use std::collections::BTreeSet;

use quorate_etcd_api::Limits;
use quorate_etcd_kv::{COMMAND_VERSION, StoreLimits};
use quorate_etcd_server::LowerLimits;

use super::{bugs, focus::Focus, lasting::Illness, volume::DiskPlan};
use crate::{core::Options, rng::Rng};

/// One millisecond, in nanoseconds.
pub(super) const MS: u64 = 1_000_000;
/// One second, in nanoseconds.
pub(super) const SECOND: u64 = 1_000 * MS;

/// The most bytes that the reply to a write may return. Some requests ask for more.
const WRITE_READS_BYTES_MAX: u64 = 16 << 10;

/// The state's quota in bytes, with and without compaction. The data fits, but the file outgrows
/// its bound while a client reads an old view.
const QUOTA_BYTES: (u64, u64) = (300 << 10, 2 << 20);

/// The most renewals of a short-lived lease, and of one that a client holds for its lifetime.
const RENEWALS_MAX: u64 = 4;
const RENEWALS_OF_HOLDER_MAX: u64 = 200;

/// The default duration of the safety phase, in seconds.
const SECONDS: u64 = 60;

/// Everything a run needs.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// Whether the run has an [operator's acts](super::operations).
    pub(super) operates: bool,
    /// Whether it has the cluster under faults that the remaining fields describe.
    pub(super) injects_faults: bool,
    /// The number of initial members.
    pub(super) members: usize,
    /// The number of members that join later, each replacing another.
    pub(super) joins: usize,
    /// Whether the first of them is a witness.
    pub(super) has_witness: bool,
    /// The most groups at a time besides the key space.
    pub(super) groups: usize,
    /// The duration of the safety phase.
    pub(super) safety_ns: u64,
    pub(super) network: NetworkPlan,
    pub(super) disk: DiskPlan,
    /// The mean time between faults.
    pub(super) fault_every_ns: u64,
    /// The kinds of faults to draw from. A repeated kind is more likely.
    pub(super) faults: Vec<InjectedFault>,
    /// The faults that do not happen, by their number in the run.
    pub(super) skipped: BTreeSet<u64>,
    /// The heartbeat interval, and the minimum election timeout.
    pub(super) heartbeat_ns: u64,
    pub(super) election_ns: u64,
    /// The maximum drift of a member's clock, in ppm.
    pub(super) drift_ppm: u64,
    /// The applied entries that trigger a log compaction, and the entries that it retains.
    pub(super) snapshot_count: u64,
    pub(super) catchup_entries: u64,
    /// The most committed bytes that may wait for a state machine.
    pub(super) apply_bytes_max: u64,
    pub(super) store_limits: StoreLimits,
    pub(super) memtable_bytes: usize,
    /// The feature level to which the cluster rises when it is bootstrapped.
    pub(super) initial_level: u8,
    /// The time it takes to install a received snapshot.
    pub(super) install_ns: u64,
    /// The longest time that a background job waits to run.
    pub(super) job_delay_ns: u64,
    /// Limits that are lowered so that the run hits them.
    pub(super) lower_limits: Option<LowerLimits>,
    /// The size of a WAL segment, in bytes.
    pub(super) segment_bytes: u64,
    /// The chance that an apply side yields between publishing two things, in ppm.
    pub(super) turn_ppm: u32,
    /// The interval between checkpoints of long leases' remaining TTL.
    pub(super) lease_checkpoint_seconds: u64,
    /// Whether leaders serve reads locally under a read lease.
    pub(super) read_leases: bool,
    pub(super) absurd_adviser: bool,
    /// Whether members shorten the election timeout while heartbeats arrive regularly.
    pub(super) adaptive_timeout: bool,
    /// Whether idle groups hibernate.
    pub(super) quiesces: bool,
    pub(super) load: Load,
    /// The limits on clients' requests. In a share of the seeds they are low enough to be reached.
    pub(super) limits: Limits,
    /// The state's quota, in bytes.
    pub(super) quota_bytes: u64,
    /// The subject that the seed concentrates on.
    pub(super) focus: Option<Focus>,
    /// The [lasting faults](super::lasting), of which a cluster gets as many as it can spare
    /// members. Empty in a run without that phase.
    pub(super) illnesses: Vec<Illness>,
    /// The number of the injected bug; 0 for none.
    pub(super) mutant: u16,
}

/// The network's behaviour.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkPlan {
    /// The minimum delay of a message.
    pub(super) delay_least_ns: u64,
    /// The mean additional delay.
    pub(super) delay_more_ns: u64,
    /// The bandwidth of a link in each direction; `None` for unlimited.
    pub(super) bytes_per_second: Option<u64>,
    /// The share of messages that are lost, in ppm.
    pub(super) lost_ppm: u32,
    /// The share of messages that are duplicated, in ppm.
    pub(super) twice_ppm: u32,
    /// The share of frames with a flipped bit, in ppm. With `None`, messages are not encoded at
    /// all.
    pub(super) damaged_ppm: Option<u32>,
    /// Whether a message may overtake an earlier one of its lane.
    pub(super) overtakes: bool,
}

/// The workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// The number of clients that read and write keys.
    pub(super) clients: usize,
    /// The number of watchers.
    pub(super) watchers: usize,
    /// The number of clients that slowly stream the whole state.
    pub(super) slow_readers: usize,
    /// The number of clients that hold leases.
    pub(super) lessees: usize,
    /// The most renewals of one lease.
    pub(super) renewals_max: u64,
    /// The number of clients that append to lists.
    pub(super) appenders: usize,
    /// The number of clients whose small requests make members read and write a lot.
    pub(super) askers_of_much: usize,
    /// Whether a client turns authentication on. All others then call as root.
    pub(super) has_warden: bool,
    /// Whether a client sets, changes and removes the quotas of the others' prefixes.
    pub(super) has_landlord: bool,
    /// The mean time between an answer and the next request.
    pub(super) pause_ns: u64,
    /// The number of keys.
    pub(super) keys: u64,
    /// Whether history is compacted now and then.
    pub(super) compacts: bool,
    /// Whether members are asked to defragment now and then.
    pub(super) defragments: bool,
    /// Whether each client asks once for the newest feature level, at some time.
    pub(super) finalizes: bool,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedFault {
    /// A process dies between two steps.
    Crash,
    /// The power fails at a disk call shortly afterwards, perhaps while the member restarts.
    PowerOff,
    /// All processes die at once.
    CrashAll,
    /// A process is paused for a while.
    Pause,
    /// One member is partitioned from the others.
    Isolate,
    /// The members are partitioned into two sides.
    Split,
    /// One member's outgoing messages are dropped.
    OneWay,
    /// All links are cut except those to and from one member.
    Bridge,
    /// A disk becomes much slower.
    SlowDisk,
    /// A member's state machine makes no progress; the rest of it goes on.
    ApplyHangs,
    /// The leader is isolated, and its state machine stalls. If another member is already stalled,
    /// that one may well lead next without having applied what happened in between.
    Depose,
    /// A disk hangs: writes complete only when it resumes.
    DiskHangs,
    /// A sync fails.
    SyncFails,
    /// A disk is full.
    DiskFull,
    /// A bit flips in a file of a member that is down. It must refuse to start, or show the same
    /// state.
    BitFlip,
    /// A disk is lost. Its member restarts with an empty one, and must count towards no quorum.
    Wipe,
    /// A member receives an impossibly high term.
    WildTerm,
    /// The leader receives proposals that no member can apply.
    BadProposal,
    /// For a while, each snapshot is preceded by a copy with a wrong last index.
    Mislabel,
    /// All connections of a member are reset, and the messages in flight on them are lost.
    Reset,
    /// A client stores what looks like the headers of the log, for segments that are still to come.
    Forge,
    /// One member is isolated with many proposals that change nothing. If it leads, its log gets a
    /// long tail that is never committed.
    Strand,
    /// The power fails at a disk call during the next snapshot install, at any member.
    InstallCut,
    /// Acknowledgements reach the leader with a growing delay, and then it is isolated. Only with a
    /// focus.
    LateAnswers,
    /// A member stops applying, and is cut off until it needs a snapshot. Only with a focus.
    LagThenIsolate,
}

impl InjectedFault {
    const ALL: [Self; 23] = [
        Self::Crash,
        Self::PowerOff,
        Self::CrashAll,
        Self::Pause,
        Self::Isolate,
        Self::Split,
        Self::OneWay,
        Self::Bridge,
        Self::SlowDisk,
        Self::ApplyHangs,
        Self::DiskHangs,
        Self::SyncFails,
        Self::DiskFull,
        Self::BitFlip,
        Self::Wipe,
        Self::WildTerm,
        Self::BadProposal,
        Self::Mislabel,
        Self::Reset,
        Self::Forge,
        Self::Strand,
        Self::InstallCut,
        Self::Depose,
    ];
}

impl Plan {
    /// Whether the members are far apart.
    pub(super) fn is_far(&self) -> bool {
        self.network.delay_least_ns > 20 * MS
    }

    /// Whether the members are far apart and can still carry the workload. They cannot with very
    /// low limits, or if they spend most of their time installing snapshots.
    pub(super) fn is_far_and_able(&self) -> bool {
        let waits = self.limits.proposal_bytes_max == 1 || self.install_ns >= SECOND;
        self.is_far() && self.lower_limits.is_none() && !waits
    }

    /// Draws a plan from `seed`, except for the values that `options` fix.
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::fork(seed, 0x0f11);
        let members = options.voters.unwrap_or_else(|| if rng.chance(150_000) { 5 } else { 3 });
        let faults = InjectedFault::ALL.into_iter().filter(|_| rng.chance(500_000)).collect();
        let load = Load {
            slow_readers: Rng::fork(seed, 0xda_3d1e).position(3),
            defragments: options.mutant == 0 && Rng::fork(seed, 0xde_f4a9).chance(250_000),
            has_warden: Rng::fork(seed, 0xa0_7b).chance(200_000),
            askers_of_much: usize::from(Rng::fork(seed, 0x1a_49e).chance(200_000)),
            renewals_max: one_of(
                &mut Rng::fork(seed, 0x1ea5e),
                &[RENEWALS_MAX, RENEWALS_MAX, RENEWALS_OF_HOLDER_MAX],
            ),
            ..Self::load(&mut rng, options.rate)
        };
        let far = Far::draw(&mut Rng::fork(seed, 0xfa2));
        let mut plan = Self {
            seed,
            operates: Self::operates(seed, options),
            injects_faults: !bugs::OF_OPERATIONS.contains(&options.mutant),
            members,
            joins: Self::joins(&mut Rng::fork(seed, 0x10_1257), options.mutant),
            has_witness: members >= 3 && Rng::fork(seed, 0x717).chance(400_000),
            groups: Self::groups(&mut Rng::fork(seed, 0x96_0b5), options.mutant),
            safety_ns: options.seconds.unwrap_or(SECONDS) * SECOND,
            network: NetworkPlan {
                damaged_ppm: Self::damage(&mut Rng::fork(seed, 0xf4a3e)),
                ..far.network(Self::network(&mut rng))
            },
            disk: DiskPlan {
                sync_least_ns: 50_000,
                sync_more_ns: one_of(&mut rng, &[200_000, MS, 5 * MS, 20 * MS]),
                overlaps: false,
            }
            .or_volume(seed, options.mutant),
            fault_every_ns: one_of(&mut rng, &[1, 2, 5, 10]) * SECOND,
            faults,
            skipped: BTreeSet::new(),
            heartbeat_ns: far.heartbeat_ns,
            election_ns: far.election_ns,
            drift_ppm: one_of(&mut rng, &[0, 100, 500, 20_000]),
            snapshot_count: one_of(&mut rng, &[3, 20, 60, 200, 10_000]),
            catchup_entries: one_of(&mut rng, &[0, 5, 20, 100]),
            apply_bytes_max: one_of(&mut rng, &[100, 1_000, 64 << 20]),
            memtable_bytes: Self::memtable_bytes(&mut Rng::fork(seed, 0x3e3_7ab1e)),
            store_limits: super::store_limits::draw(&mut Rng::fork(seed, 0x4b_b17e)),
            install_ns: one_of(&mut Rng::fork(seed, 0x1257), &[0, 0, 300 * MS, 4 * SECOND]),
            job_delay_ns: one_of(&mut rng, &[MS, 100 * MS, 15 * SECOND]),
            lower_limits: Self::lower_limits(&mut Rng::fork(seed, 0x10_3e8)),
            segment_bytes: one_of(&mut Rng::fork(seed, 0x5e6), &[16 << 10, 64 << 10, 64 << 10]),
            turn_ppm: u32::try_from(one_of(&mut rng, &[0, 0, 100_000, 500_000])).unwrap_or(0),
            lease_checkpoint_seconds: one_of(&mut rng, &[1, 2, 300]),
            adaptive_timeout: Rng::fork(seed, 0xada9).chance(700_000),
            quiesces: Rng::fork(seed, 0x5_1ee9).chance(300_000),
            absurd_adviser: options.absurd_adviser,
            read_leases: options.mutant == 0 && Rng::fork(seed, 0x1e_a5e5).chance(300_000),
            load,
            limits: Self::limits(&mut rng),
            initial_level: COMMAND_VERSION,
            quota_bytes: 0,
            focus: None,
            illnesses: Vec::new(),
            mutant: options.mutant,
        };
        if options.mutant >= bugs::FIRST && bugs::focus(options.mutant).is_none() {
            plan.aim();
        }
        if matches!(options.mutant, bugs::OF_INSTALLS | bugs::OF_REPLACED_STATES) {
            plan.aim_at_installs();
        }
        if options.mutant == bugs::OF_LEADERSHIPS {
            plan.aim_at_leaderships();
        }
        if options.mutant == bugs::OF_FORWARDS {
            plan.aim_at_forwards();
        }
        plan.faults = bugs::faults(options.mutant).unwrap_or(plan.faults);
        plan.concentrate();
        plan.choose_levels();
        // Compactions keep the recounts short.
        let may_have_quotas = options.mutant == 0 && plan.load.compacts && !plan.is_far();
        plan.load.has_landlord = may_have_quotas && Rng::fork(seed, 0x9_07a5).chance(500_000);
        if plan.is_far() {
            // Distant members can carry little load besides the key space.
            (plan.groups, plan.joins) = (0, 0);
        }
        if plan.joins > 0 {
            plan.groups = 0;
            plan.faults.retain(|fault| *fault != InjectedFault::Wipe);
        }
        let (compacted, kept) = QUOTA_BYTES;
        plan.quota_bytes = if plan.load.compacts { compacted } else { kept };
        if options.seconds.is_none() && plan.draws_lasting_faults() {
            plan.add_lasting_faults();
        }
        plan
    }

    /// The number of members over the whole run.
    pub(super) fn everybody(&self) -> usize {
        self.members + self.joins
    }

    /// A quarter of the seeds have an operator's acts, unless the run's duration is given.
    fn operates(seed: u64, options: &Options) -> bool {
        match options.mutant {
            0 => options.seconds.is_none() && Rng::fork(seed, 0x09e7).chance(250_000),
            mutant => bugs::OF_OPERATIONS.contains(&mutant),
        }
    }

    /// Draws the number of joins: none in most seeds, and none with an injected bug.
    fn joins(rng: &mut Rng, mutant: u16) -> usize {
        if mutant == 0 && rng.chance(250_000) { 1 + rng.position(2) } else { 0 }
    }

    /// Draws the number of groups: none in half of the seeds, and none with most injected bugs.
    fn groups(rng: &mut Rng, mutant: u16) -> usize {
        match mutant {
            0 if rng.chance(500_000) => 1 + rng.position(7),
            bugs::OF_GROUPS => 3,
            _ => 0,
        }
    }

    /// For a planted bug: a world in which leadership moves, leases matter and snapshots are sent,
    /// so that few seeds are needed.
    fn aim(&mut self) {
        self.faults = vec![InjectedFault::Isolate, InjectedFault::Pause, InjectedFault::Crash];
        if (230..240).contains(&self.mutant) {
            self.faults.extend([InjectedFault::ApplyHangs, InjectedFault::DiskHangs]);
        }
        self.faults.extend(bugs::further_fault(self.mutant));
        if self.mutant == bugs::OF_OVERLAPS {
            self.disk.sync_least_ns = 40 * MS;
            self.load.pause_ns = 50 * MS;
        }
        if self.mutant == 231 {
            self.install_ns = 4 * SECOND;
        }
        self.fault_every_ns = 2 * SECOND;
        (self.snapshot_count, self.catchup_entries) = (20, 5);
        self.job_delay_ns = 5 * SECOND;
        if self.mutant == bugs::UNCHECKED_FRAMES {
            self.network.damaged_ppm = Some(3_000);
        }
        self.lease_checkpoint_seconds = 1;
        // Large requests expose only their own bug.
        self.load.askers_of_much = 0;
        self.load.has_warden = false;
        if self.mutant == bugs::OF_READS {
            self.load.askers_of_much = 2;
            self.store_limits.run_bytes_max = 2_000;
            self.limits = Limits { write_reads_bytes_max: u64::MAX, ..usual_limits() };
        }
        // Slow readers expose only their own bugs.
        let slow_readers = match self.mutant {
            bugs::OF_VIEWS | bugs::OF_REPLACED_STATES => 3,
            _ => 0,
        };
        let pause_ns = self.load.pause_ns / 2;
        let load = Load { lessees: 3, renewals_max: RENEWALS_MAX, compacts: true, ..self.load };
        self.load = Load { slow_readers, pause_ns, ..load };
    }

    /// For a planted bug of installs: leaders are cut off with a tail, and are soon so far behind
    /// that they need a snapshot which ends within it.
    fn aim_at_installs(&mut self) {
        (self.snapshot_count, self.catchup_entries) = (3, 0);
        self.job_delay_ns = MS;
        (self.limits, self.lower_limits) = (usual_limits(), None);
    }

    /// For a planted bug of leaders that led before: leases are renewed for long, by one leader
    /// after the other.
    fn aim_at_leaderships(&mut self) {
        self.load.renewals_max = RENEWALS_OF_HOLDER_MAX;
        (self.limits, self.lower_limits) = (usual_limits(), None);
    }

    /// For a planted bug of forwarded proposals: their size limit is reached before their count
    /// limit, and they queue at a busy leader.
    fn aim_at_forwards(&mut self) {
        let drawn = Self::drawn_limits(&mut Rng::fork(self.seed, 0x10_3e8));
        self.lower_limits = Some(LowerLimits {
            proposals_max: 20,
            inbox_max: 20,
            inbox_bytes_max: 100,
            unwritten_bytes_max: 1_000,
            uncommitted_entries_max: 4,
            ..drawn
        });
    }

    fn memtable_bytes(rng: &mut Rng) -> usize {
        usize::try_from(one_of(rng, &[2_000, 20_000, 4 << 20, 4 << 20])).unwrap_or(1)
    }

    /// Draws the clients' limits, which in half of the seeds are low enough to be reached.
    fn limits(rng: &mut Rng) -> Limits {
        let usual = usual_limits();
        if rng.chance(500_000) {
            return usual;
        }
        let slice_steps = usize::try_from(one_of(rng, &[1, 3, 20])).unwrap_or(1);
        // One proposal at a time.
        let proposal_bytes_max = 1;
        let proposal_bytes_of_client_max = 1;
        Limits {
            slice_steps,
            long_reads_max: 1,
            proposal_bytes_max,
            proposal_bytes_of_client_max,
            ..usual
        }
    }

    /// Draws lowered limits, in a share of the seeds.
    fn lower_limits(rng: &mut Rng) -> Option<LowerLimits> {
        let drawn = Self::drawn_limits(rng);
        let is_lowered = rng.chance(250_000);
        let inbox_bytes_max = one_of(rng, &[100, 1_000, 64 << 20]);
        let unwritten_bytes_max = 10 * inbox_bytes_max;
        is_lowered.then_some(LowerLimits { inbox_bytes_max, unwritten_bytes_max, ..drawn })
    }

    /// Draws all lowered limits except the per-member byte limits.
    pub(super) fn drawn_limits(rng: &mut Rng) -> LowerLimits {
        let mut size = |of: &[u64]| usize::try_from(one_of(rng, of)).unwrap_or(1);
        LowerLimits {
            append_entries_max: size(&[1, 2, 8]) as u64,
            append_bytes_max: size(&[50, 400, 4_000]) as u64,
            inflight_appends_max: size(&[1, 2, 4]),
            uncommitted_entries_max: size(&[4, 10, 40]) as u64,
            proposals_max: size(&[2, 5, 20]),
            reads_max: size(&[1, 3, 20]),
            batch_entries_max: size(&[1, 3, 20]),
            inbox_max: size(&[1, 4, 20]),
            inbox_bytes_max: u64::MAX,
            unwritten_bytes_max: u64::MAX,
            cache_bytes_max: size(&[0, 200, 4_000]) as u64,
            watch_revisions_max: size(&[1, 8, 64]),
            watch_pull_bytes_max: size(&[1, 200, 4_000]),
            snapshot_chunk_bytes: size(&[100, 1_000, 10_000]),
        }
    }

    /// Enables frames only in a share of the seeds, because they dominate the cost of a run.
    fn damage(rng: &mut Rng) -> Option<u32> {
        let ppm = one_of(rng, &[0, 300, 3_000, 30_000]);
        rng.chance(150_000).then_some(u32::try_from(ppm).unwrap_or(0))
    }

    fn network(rng: &mut Rng) -> NetworkPlan {
        NetworkPlan {
            delay_least_ns: one_of(rng, &[20_000, 100_000, MS]),
            bytes_per_second: None,
            delay_more_ns: one_of(rng, &[50_000, 500_000, 5 * MS, 30 * MS]),
            lost_ppm: u32::try_from(one_of(rng, &[0, 0, 5_000, 50_000, 150_000])).unwrap_or(0),
            twice_ppm: u32::try_from(one_of(rng, &[0, 0, 10_000, 100_000])).unwrap_or(0),
            damaged_ppm: None,
            overtakes: rng.chance(300_000),
        }
    }

    /// Draws the workload. `rate` is the total of the key clients' requests per second.
    fn load(rng: &mut Rng, rate: Option<u64>) -> Load {
        let clients = rng.within(2, 4);
        let rate = rate.unwrap_or_else(|| one_of(rng, &[3, 6, 12])).max(1);
        Load {
            clients: usize::try_from(clients).unwrap_or(2),
            watchers: rng.position(3),
            slow_readers: 0,
            askers_of_much: 0,
            has_warden: false,
            has_landlord: false,
            defragments: false,
            finalizes: false,
            lessees: rng.position(4),
            renewals_max: RENEWALS_MAX,
            appenders: rng.position(3),
            pause_ns: SECOND * clients / rate,
            keys: one_of(rng, &[2, 5, 12]),
            compacts: rng.chance(500_000),
        }
    }
}

/// The default limits, made independent of the machine.
pub(super) fn usual_limits() -> Limits {
    Limits { slices_at_once: 1, write_reads_bytes_max: WRITE_READS_BYTES_MAX, ..Limits::default() }
}

/// The distance between the members, and the operator's timeouts for it.
struct Far {
    /// The minimum delay of a message, if the members are far apart.
    delay_ns: Option<u64>,
    bytes_per_second: Option<u64>,
    heartbeat_ns: u64,
    election_ns: u64,
}

impl Far {
    /// In one seed of ten, a message takes up to a quarter of a second. Half of the operators keep
    /// the default timeouts; the others set the heartbeat interval to a round trip and the election
    /// timeout to ten (etcd, "Tuning").
    fn draw(rng: &mut Rng) -> Self {
        let heartbeat_ns = 100 * MS;
        let election_ns = SECOND;
        let near = Self { delay_ns: None, bytes_per_second: None, heartbeat_ns, election_ns };
        if !rng.chance(100_000) {
            return near;
        }
        let delay_ns = rng.within(50 * MS, 250 * MS);
        let slow = one_of(rng, &[10_000, 40_000, 200_000]);
        let bytes_per_second = rng.chance(600_000).then_some(slow);
        let far = Self { delay_ns: Some(delay_ns), bytes_per_second, ..near };
        if delay_ns > 150 * MS || rng.chance(500_000) {
            return far;
        }
        Self { heartbeat_ns: 2 * delay_ns, election_ns: 20 * delay_ns, ..far }
    }

    fn network(&self, near: NetworkPlan) -> NetworkPlan {
        match self.delay_ns {
            Some(delay_least_ns) => {
                NetworkPlan { delay_least_ns, bytes_per_second: self.bytes_per_second, ..near }
            }
            None => near,
        }
    }
}

pub(super) fn one_of(rng: &mut Rng, of: &[u64]) -> u64 {
    rng.pick(of).copied().unwrap_or_default()
}
