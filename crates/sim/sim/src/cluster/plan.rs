//! What one seed decides beforehand: how large the world is, how bad, and what its clients do.
//!
//! Swarm testing: each seed leaves kinds of faults out, so that the others come more often and meet in other ways.

use std::collections::BTreeSet;

use quorate_etcd_api::Limits;
use quorate_etcd_kv::StoreLimits;
use quorate_etcd_server::LowerLimits;

use super::{bugs, focus::Focus};
use crate::{core::Options, rng::Rng};

/// One millisecond, in nanoseconds.
pub(super) const MS: u64 = 1_000_000;
/// One second, in nanoseconds.
pub(super) const SECOND: u64 = 1_000 * MS;

/// What the answer to a write may tell, in bytes: some ask for more.
const WRITE_READS_BYTES_MAX: u64 = 16 << 10;

/// What a state may hold, in bytes, where history is compacted and where it is not: more than it does, and so little that its
/// file grows past its bound while somebody reads an old state.
const QUOTA_BYTES: (u64, u64) = (300 << 10, 2 << 20);

/// How often clients renew a lease that ends soon, and one that they hold for as long as they live, at most.
const RENEWALS_MAX: u64 = 4;
const RENEWALS_OF_HOLDER_MAX: u64 = 200;

/// How long the safety phase is when nothing else is said, in seconds.
const SECONDS: u64 = 60;

/// Everything a run needs.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// How many members.
    pub(super) members: usize,
    /// How many members come later, each in the place of another one.
    pub(super) joins: usize,
    /// Whether the first of them is a witness.
    pub(super) has_witness: bool,
    /// How many further groups there may be at a time, beside the key space.
    pub(super) groups: usize,
    /// How long the safety phase is.
    pub(super) safety_ns: u64,
    pub(super) network: NetworkPlan,
    pub(super) disk: DiskPlan,
    /// The mean time between faults.
    pub(super) fault_every_ns: u64,
    /// The kinds of faults that happen, each as often as it stands here.
    pub(super) faults: Vec<InjectedFault>,
    /// The faults that do not happen, by their number in the run.
    pub(super) skipped: BTreeSet<u64>,
    /// How often a leader gives a sign of life, and how long a follower waits for one at least.
    pub(super) heartbeat_ns: u64,
    pub(super) election_ns: u64,
    /// How far a member's clock may run from the world's, in millionths.
    pub(super) drift_ppm: u64,
    /// How many applied entries pile up before the log is cut, and how many stay.
    pub(super) snapshot_count: u64,
    pub(super) catchup_entries: u64,
    /// How much committed content may wait for a state machine, in bytes.
    pub(super) apply_bytes_max: u64,
    pub(super) store_limits: StoreLimits,
    pub(super) memtable_bytes: usize,
    /// Whether the cluster rises to feature level 4 when it is founded.
    pub(super) begins_migrated: bool,
    /// How long it takes until the state is a snapshot that has arrived.
    pub(super) install_ns: u64,
    /// How long work beside may wait for its turn, at most.
    pub(super) job_delay_ns: u64,
    /// Limits that are lowered to where they are hit.
    pub(super) lower_limits: Option<LowerLimits>,
    /// How long segments of the log are, in bytes.
    pub(super) segment_bytes: u64,
    /// How many of a million places between two things that an apply side makes visible give others a turn.
    pub(super) turn_ppm: u32,
    /// How often the time that is left of long leases is noted.
    pub(super) lease_checkpoint_seconds: u64,
    /// Whether leaders answer reads alone while they surely lead.
    pub(super) read_leases: bool,
    pub(super) absurd_adviser: bool,
    /// Whether members wait for less than an election timeout while leaders are seldom silent.
    pub(super) adaptive_timeout: bool,
    /// Whether groups in which nothing happens fall silent.
    pub(super) quiesces: bool,
    pub(super) load: Load,
    /// How much clients may take of a member: in a share of the seeds so little that they reach it.
    pub(super) limits: Limits,
    /// What the state may hold, in bytes.
    pub(super) quota_bytes: u64,
    /// What the seed concentrates on.
    pub(super) focus: Option<Focus>,
    /// A bug that is switched on, by its number; 0: none.
    pub(super) mutant: u16,
}

/// How messages travel.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkPlan {
    /// The least time that a message takes.
    pub(super) delay_least_ns: u64,
    /// The mean of what comes on top.
    pub(super) delay_more_ns: u64,
    /// How much content passes in one direction of a link in a second, in bytes; `None`: any.
    pub(super) bytes_per_second: Option<u64>,
    /// How many of a million are lost.
    pub(super) lost_ppm: u32,
    /// How many of a million arrive twice.
    pub(super) twice_ppm: u32,
    /// How many of a million become a frame on the way in which a bit flips; `None`: messages pass as values.
    pub(super) damaged_ppm: Option<u32>,
    /// Whether a message may overtake an earlier one of its lane.
    pub(super) overtakes: bool,
}

/// How long a disk takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskPlan {
    /// The least time for one sync.
    pub(super) sync_least_ns: u64,
    /// The mean of what comes on top.
    pub(super) sync_more_ns: u64,
}

/// What clients do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// How many ask for keys.
    pub(super) clients: usize,
    /// How many watch.
    pub(super) watchers: usize,
    /// How many take the whole state as a stream, in their own time.
    pub(super) slow_readers: usize,
    /// How many hold leases.
    pub(super) lessees: usize,
    /// How often one lease is renewed, at most.
    pub(super) renewals_max: u64,
    /// How many append to lists.
    pub(super) appenders: usize,
    /// How many make members read and write much with requests of a few bytes.
    pub(super) askers_of_much: usize,
    /// Whether somebody turns authentication on. All others call as root then.
    pub(super) has_warden: bool,
    /// The mean time between an answer and the next request.
    pub(super) pause_ns: u64,
    /// How many keys there are.
    pub(super) keys: u64,
    /// Whether history is compacted now and then.
    pub(super) compacts: bool,
    /// Whether members are asked to defragment now and then.
    pub(super) defragments: bool,
    /// Whether each client asks once for feature level 4, at some time.
    pub(super) finalizes: bool,
}

/// What can go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedFault {
    /// A process dies between two steps.
    Crash,
    /// The power goes at some call of the disk a little later, perhaps while the member starts again.
    PowerOff,
    /// All processes die at once.
    CrashAll,
    /// A process stands still and goes on.
    Pause,
    /// One member can't talk to the others.
    Isolate,
    /// Two sides, between which nothing passes.
    Split,
    /// Nothing passes in one direction.
    OneWay,
    /// Everybody reaches one member, and nobody anybody else.
    Bridge,
    /// A disk takes much longer.
    SlowDisk,
    /// A member's state machine makes no progress; the rest of it goes on.
    ApplyHangs,
    /// Whoever leads is cut off, with a state machine that makes no progress. Where there is such a member already, it may well
    /// lead next, and knows nothing of what the others did in between.
    Depose,
    /// A disk hangs: what is written is done only when it goes on.
    DiskHangs,
    /// A sync fails.
    SyncFails,
    /// A disk is full.
    DiskFull,
    /// A bit flips in a file of a member that is down: it must refuse it, or show the same state.
    BitFlip,
    /// A disk is lost with all that was on it: its member starts again with an empty one, and must count nowhere.
    Wipe,
    /// A member hears of a term that nobody can have reached.
    WildTerm,
    /// The leader is sent proposals that nobody can apply.
    BadProposal,
    /// For a while, snapshots that are sent come with another one that tells a wrong end.
    Mislabel,
    /// All connections of a member break, and what is under way on them is lost.
    Reset,
    /// A client stores what looks like the headers of the log, for segments that are still to come.
    Forge,
    /// One member can't talk to the others, and its clients leave it many proposals that change nothing: where it leads, a long
    /// tail that is never committed.
    Strand,
    /// The power goes at some call of the disk while the next snapshot is installed, at whichever member.
    InstallCut,
    /// Acknowledgements reach the leader ever later, and then it is cut off. Only with a focus.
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

    /// Whether the members carry, from afar, what these clients ask for: with limits that low they don't, nor while their states
    /// are snapshots being installed for most of the time.
    pub(super) fn is_far_and_able(&self) -> bool {
        let waits = self.limits.proposal_bytes_max == 1 || self.install_ns >= SECOND;
        self.is_far() && self.lower_limits.is_none() && !waits
    }

    /// What `seed` decides, but for what `options` say.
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
            },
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
            store_limits: Self::store_limits(&mut Rng::fork(seed, 0x4b_b17e)),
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
            begins_migrated: false,
            quota_bytes: 0,
            focus: None,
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
        plan.choose_engine();
        if plan.is_far() {
            // Members far apart carry little beside the key space.
            (plan.groups, plan.joins) = (0, 0);
        }
        if plan.joins > 0 {
            plan.groups = 0;
            plan.faults.retain(|fault| *fault != InjectedFault::Wipe);
        }
        let (compacted, kept) = QUOTA_BYTES;
        plan.quota_bytes = if plan.load.compacts { compacted } else { kept };
        plan
    }

    /// All members that there ever are.
    pub(super) fn everybody(&self) -> usize {
        self.members + self.joins
    }

    /// None in most of the seeds, and where a bug is hunted.
    fn joins(rng: &mut Rng, mutant: u16) -> usize {
        if mutant == 0 && rng.chance(250_000) { 1 + rng.position(2) } else { 0 }
    }

    /// None in half of the seeds, and where a bug is hunted.
    fn groups(rng: &mut Rng, mutant: u16) -> usize {
        match mutant {
            0 if rng.chance(500_000) => 1 + rng.position(7),
            bugs::OF_GROUPS => 3,
            _ => 0,
        }
    }

    /// For a planted bug: a world in which leadership moves, leases matter and snapshots are sent, so that few seeds are needed.
    fn aim(&mut self) {
        self.faults = vec![InjectedFault::Isolate, InjectedFault::Pause, InjectedFault::Crash];
        if (230..240).contains(&self.mutant) {
            self.faults.extend([InjectedFault::ApplyHangs, InjectedFault::DiskHangs]);
        }
        self.faults.extend(bugs::further_fault(self.mutant));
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
        // Whoever asks for much shows nothing else, either.
        self.load.askers_of_much = 0;
        self.load.has_warden = false;
        if self.mutant == bugs::OF_READS {
            self.load.askers_of_much = 2;
            self.store_limits.run_bytes_max = 2_000;
            self.limits = Limits { write_reads_bytes_max: u64::MAX, ..usual_limits() };
        }
        // A client in no hurry shows nothing else.
        let slow_readers = match self.mutant {
            bugs::OF_VIEWS | bugs::OF_REPLACED_STATES => 3,
            _ => 0,
        };
        let pause_ns = self.load.pause_ns / 2;
        let load = Load { lessees: 3, renewals_max: RENEWALS_MAX, compacts: true, ..self.load };
        self.load = Load { slow_readers, pause_ns, ..load };
    }

    /// For a planted bug of installs: leaders are cut off with a tail, and are soon so far behind that they need a snapshot which
    /// ends within it.
    fn aim_at_installs(&mut self) {
        (self.snapshot_count, self.catchup_entries) = (3, 0);
        self.job_delay_ns = MS;
        (self.limits, self.lower_limits) = (usual_limits(), None);
    }

    /// For a planted bug of leaders that led before: leases are renewed for long, by one leader after the other.
    fn aim_at_leaderships(&mut self) {
        self.load.renewals_max = RENEWALS_OF_HOLDER_MAX;
        (self.limits, self.lower_limits) = (usual_limits(), None);
    }

    /// For a planted bug of forwarded proposals: they are taken in any number, but not of any size, and wait for a leader that has
    /// enough on its hands.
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

    fn store_limits(rng: &mut Rng) -> StoreLimits {
        let mut size = |of: &[u64]| usize::try_from(one_of(rng, of)).unwrap_or(1);
        StoreLimits {
            run_bytes_max: size(&[1, 2_000, 8 << 20]),
            listed_deletions_max: size(&[0, 2, 20_000]),
            count_span_steps: size(&[1, 3, 256]),
            count_bytes_max: size(&[400, 8 << 20]),
        }
    }

    fn memtable_bytes(rng: &mut Rng) -> usize {
        usize::try_from(one_of(rng, &[2_000, 20_000, 4 << 20, 4 << 20])).unwrap_or(1)
    }

    /// In half of the seeds so little that clients reach it.
    fn limits(rng: &mut Rng) -> Limits {
        let usual = usual_limits();
        if rng.chance(500_000) {
            return usual;
        }
        let slice_steps = usize::try_from(one_of(rng, &[1, 3, 20])).unwrap_or(1);
        // One proposal at a time.
        let (proposal_bytes_max, proposal_bytes_of_client_max) = (1, 1);
        Limits {
            slice_steps,
            long_reads_max: 1,
            proposal_bytes_max,
            proposal_bytes_of_client_max,
            ..usual
        }
    }

    /// In a share of the seeds.
    fn lower_limits(rng: &mut Rng) -> Option<LowerLimits> {
        let drawn = Self::drawn_limits(rng);
        let is_lowered = rng.chance(250_000);
        let inbox_bytes_max = one_of(rng, &[100, 1_000, 64 << 20]);
        let unwritten_bytes_max = 10 * inbox_bytes_max;
        is_lowered.then_some(LowerLimits { inbox_bytes_max, unwritten_bytes_max, ..drawn })
    }

    /// All but the bytes of whole members.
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

    /// In a share of the seeds: frames are what takes most time of a run.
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

    /// `rate`: requests of all clients that ask for keys, in a second.
    fn load(rng: &mut Rng, rate: Option<u64>) -> Load {
        let clients = rng.within(2, 4);
        let rate = rate.unwrap_or_else(|| one_of(rng, &[3, 6, 12])).max(1);
        Load {
            clients: usize::try_from(clients).unwrap_or(2),
            watchers: rng.position(3),
            slow_readers: 0,
            askers_of_much: 0,
            has_warden: false,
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

/// The usual limits, and the same on every machine.
fn usual_limits() -> Limits {
    Limits { slices_at_once: 1, write_reads_bytes_max: WRITE_READS_BYTES_MAX, ..Limits::default() }
}

/// How far the members are apart, and what an operator makes of it.
struct Far {
    /// How long a message takes at least, where they are far apart.
    delay_ns: Option<u64>,
    bytes_per_second: Option<u64>,
    heartbeat_ns: u64,
    election_ns: u64,
}

impl Far {
    /// In one of ten seeds a message takes up to a quarter of a second; half of the operators leave the settings as they are,
    /// the others set heartbeats to a round trip and elections to ten of them (etcd, "Tuning").
    fn draw(rng: &mut Rng) -> Self {
        let (heartbeat_ns, election_ns) = (100 * MS, SECOND);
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

fn one_of(rng: &mut Rng, of: &[u64]) -> u64 {
    rng.pick(of).copied().unwrap_or_default()
}
