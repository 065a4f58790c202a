//! One guard, whose peer the test plays.

mod disputes;
mod founders;
mod verdict;

use std::time::Duration;

use quorate_node::{DirectoryId, PeerInfo};
use quorate_raft::{Message, Term};
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use super::{
    statement::{Evidence, Stance, Standing},
    *,
};
use crate::{
    SYSTEM_GROUP,
    datadir::Generation,
    testing::{SteppedProcess, TWO},
};

const STEP: Duration = Duration::from_nanos(STEP_INTERVAL_NS);
const ANSWERS: u8 = 2;

/// A process with its guard, and the number of held messages that were passed on.
struct Guarded {
    process: SteppedProcess,
    guard: OldCopyGuard,
    delivered: Mutex<usize>,
}

impl GuardedProgram for Guarded {
    fn deliver_held(&self, _: NodeId, _: PeerMessage) {
        *self.delivered.lock() += 1;
    }

    fn peer_name(&self, _: NodeId) -> String {
        "two".into()
    }
}

fn settings() -> GuardSettings {
    GuardSettings {
        name: "one".into(),
        answering_version: Some(ANSWERS),
        writes_in_jobs: true,
        bears_damage: true,
        distrusts_peers: false,
    }
}

/// The starts of a peer that has drawn these numbers.
fn starts(nonces: &[u64]) -> Vec<Generation> {
    let mut generations = Generations::default();
    for nonce in nonces {
        generations.begin(*nonce);
    }
    generations.own
}

impl Guarded {
    /// Starts after a power cut, with the guard off.
    fn off(vfs: &MemoryVfs) -> Self {
        vfs.crash(CrashStyle::LoseAll, 0);
        let process = SteppedProcess::start(vfs);
        let guard = OldCopyGuard::of(&process.host);
        Self { process, guard, delivered: Mutex::default() }
    }

    fn start(vfs: &MemoryVfs, nonce: u64) -> Self {
        let this = Self::off(vfs);
        this.guard.open(settings()).unwrap();
        this.guard.count_start(nonce).unwrap();
        this.meet(ANSWERS);
        this
    }

    fn distrusting(vfs: &MemoryVfs, nonce: u64) -> Self {
        let this = Self::off(vfs);
        this.guard.open(GuardSettings { distrusts_peers: true, ..settings() }).unwrap();
        this.guard.count_start(nonce).unwrap();
        this.meet(ANSWERS);
        this
    }

    fn meet(&self, command_version: u8) {
        self.process.host.admits(TWO, PeerInfo { directory: DirectoryId(9), command_version });
    }

    /// Hears a statement of a release that shows no standing.
    fn hear(&self, starts: Vec<Generation>, known: Option<Generation>) {
        let known = known.into_iter().collect();
        let statement =
            Statement { wants_reply: true, starts, known, founders: Vec::new(), standing: None };
        assert_eq!(self.guard.screen(self, TWO, statement.encode()), None);
    }

    /// The starts of this directory, if they have drawn these numbers and found the present logs.
    fn own_starts(&self, numbers: &[u64]) -> Vec<Generation> {
        let mark = self.guard.state().record.lock().first_mark;
        starts(&numbers.iter().map(|it| Generation::nonce(*it, mark)).collect::<Vec<_>>())
    }

    /// The standing of a process of the peer that gets this one's messages.
    fn standing(&self) -> Standing {
        Standing { run: 77, heard: self.guard.run(), ..Standing::default() }
    }

    fn hear_process(&self, starts: Vec<Generation>, known: &[Generation], standing: Standing) {
        let known = known.to_vec();
        let standing = Some(standing);
        let statement = Statement { wants_reply: false, starts, known, founders: vec![], standing };
        assert_eq!(self.guard.screen(self, TWO, statement.encode()), None);
        self.run_jobs();
    }

    /// Takes the statements that were sent.
    fn said(&self) -> Vec<Statement> {
        let statement = |(_, message)| {
            let PeerMessage::ServiceRequest { body, .. } = message else { return None };
            Statement::decode(&body)
        };
        self.process.env.wire.take().into_iter().filter_map(statement).collect()
    }

    fn shown(&self) -> Generation {
        self.guard.send_statement(TWO, false);
        self.said().pop().unwrap().starts.pop().unwrap()
    }

    fn passes_message(&self) -> bool {
        let message = Message::TimeoutNow { term: Term(1) };
        self.guard.screen(self, TWO, PeerMessage::Raft { group: SYSTEM_GROUP, message }).is_some()
    }

    fn tick_after(&self, time: Duration) {
        self.process.env.pass(time);
        self.guard.tick(self);
    }

    fn write_log(&self) {
        self.guard.state().has_appended.store(true, Relaxed);
        self.guard.state().log_was_synced.store(true, Relaxed);
    }

    fn run_jobs(&self) {
        self.process.env.jobs.begin();
    }

    /// Lets the member decide, for as long as it waits for peers that show no logs.
    fn end_in_time(&mut self) -> Option<OldCopy> {
        self.tick_after(Duration::from_secs(5));
        self.end().or_else(|| {
            self.tick_after(Duration::ZERO);
            self.run_jobs();
            self.end()
        })
    }

    fn end(&mut self) -> Option<OldCopy> {
        Some(self.process.raft.round().err()?.downcast().unwrap())
    }
}

#[test]
fn old_copy_takes_no_message_and_remembers_the_evidence() {
    let vfs = MemoryVfs::new();
    drop(Guarded::start(&vfs, 1));
    let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
    let later = Guarded::start(&vfs, 2).shown();
    let mut old = Guarded::start(&copy, 3);
    assert!(!old.passes_message());
    old.hear(starts(&[7]), Some(later));
    assert!(old.end().is_none());
    old.hear(starts(&[7]), Some(old.shown()));
    assert!(!old.passes_message());
    old.run_jobs();
    assert!(old.end().is_none());
    let error = old.end_in_time().unwrap();
    assert!(error.is_stored && error.cause.contains("member two has seen it"), "{error}");
    assert_eq!(*old.delivered.lock(), 0);
    drop(old);
    let mut again = Guarded::start(&copy, 4);
    again.hear_process(starts(&[7]), &[again.shown()], again.standing());
    assert!(!again.passes_message() && again.end_in_time().is_none());
    let why = again.guard.why_without_vote().unwrap();
    assert!(why.starts_with(&error.cause) && why.contains("Its log ends at"), "{why}");
}

#[test]
fn distrusting_old_copy_ends_for_a_generation_with_its_mac() {
    for is_known_peer in [true, false] {
        let vfs = MemoryVfs::new();
        drop(Guarded::distrusting(&vfs, 1));
        let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
        let known = Guarded::distrusting(&vfs, 2).shown();
        let mut old = Guarded::distrusting(&copy, 3);
        if is_known_peer {
            old.hear(starts(&[7]), Some(known));
        } else {
            let directory = old.process.host.peer_info().directory;
            old.guard.take_evidence("three", &Evidence { directory, known }.encode(), "");
        }
        assert!(old.end().is_none());
        old.run_jobs();
        assert!(old.end_in_time().unwrap().is_stored);
    }
}

#[test]
fn claim_without_a_proof_ends_no_distrusting_member_and_cuts_its_peer_off() {
    let mut one = Guarded::distrusting(&MemoryVfs::new(), 1);
    let directory = one.process.host.peer_info().directory;
    let mut known = one.shown();
    known.step += 1;
    one.guard.note_shortened_log(SYSTEM_GROUP);
    one.guard.take_evidence("three", &Evidence { directory, known }.encode(), "");
    assert!(one.passes_message());
    one.hear(starts(&[7]), Some(known));
    assert!(!one.passes_message());
    known.mac = 0;
    one.hear(starts(&[7]), Some(known));
    one.tick_after(Duration::from_mins(1));
    one.run_jobs();
    assert!(!one.passes_message() && one.end().is_none());
}

#[test]
fn peer_step_is_stored_with_its_own_mac() {
    let vfs = MemoryVfs::new();
    let one = Guarded::distrusting(&vfs, 1);
    let mut peer = starts(&[7]);
    for (step, mac) in [(0, 5), (2, 6), (1, 7)] {
        peer[0].step = step;
        peer[0].mac = mac;
        one.hear(peer.clone(), None);
        one.run_jobs();
    }
    one.tick_after(STEP);
    one.run_jobs();
    drop(one);
    let one = Guarded::distrusting(&vfs, 2);
    one.guard.send_statement(TWO, false);
    assert_eq!(one.said().pop().unwrap().known.pop().map(|it| (it.step, it.mac)), Some((2, 6)));
}

#[test]
fn messages_wait_until_the_peer_has_shown_what_it_knows() {
    let vfs = MemoryVfs::new();
    let earlier = Guarded::start(&vfs, 1).shown();
    let one = Guarded::start(&vfs, 2);
    assert!(!one.passes_message());
    one.tick_after(Duration::from_mins(1));
    assert_eq!(one.said().iter().filter(|it| it.wants_reply).count(), 2);
    assert_eq!(*one.delivered.lock(), 0, "a silent peer may know better");
    one.hear(starts(&[7]), Some(one.shown()));
    assert!(*one.delivered.lock() == 1 && one.passes_message());
    drop(one);

    // The peer's disk hangs, so it never confirms the start.
    let one = Guarded::start(&vfs, 3);
    assert!(!one.passes_message());
    one.hear(starts(&[7]), Some(earlier));
    one.tick_after(Duration::from_millis(999));
    assert!(!one.passes_message());
    one.tick_after(Duration::from_millis(1));
    assert!(*one.delivered.lock() == 2 && one.passes_message());
}

#[test]
fn peer_without_a_guard_holds_nothing_up() {
    let vfs = MemoryVfs::new();
    let known = Guarded::start(&vfs, 1).shown();
    let one = Guarded::start(&vfs, 2);
    one.meet(ANSWERS - 1);
    one.guard.greet(TWO);
    assert!(one.passes_message() && one.said().is_empty(), "an earlier release gets no statement");
    drop(one);

    let mut off = Guarded::off(&vfs);
    off.hear(starts(&[7]), Some(known));
    let answer = off.said().pop().unwrap();
    off.run_jobs();
    assert!(off.passes_message() && off.end().is_none());
    drop(off);
    let one = Guarded::start(&vfs, 3);
    one.hear(answer.starts, answer.known.last().copied());
    assert!(one.passes_message());
}

#[test]
fn peer_start_is_confirmed_once_it_is_durable() {
    let vfs = MemoryVfs::new();
    let one = Guarded::start(&vfs, 1);
    let known = |one: &Guarded| one.said().pop().unwrap().known.pop();
    one.hear(starts(&[7, 8]), None);
    assert_eq!(known(&one), None);
    one.run_jobs();
    assert_eq!(known(&one), starts(&[7, 8]).pop());
    drop(one);
    let one = Guarded::start(&vfs, 2);
    one.hear(starts(&[7, 9, 10]), None);
    one.run_jobs();
    assert_eq!((known(&one), one.guard.old_peers()), (starts(&[7, 8]).pop(), [TWO].into()));
    one.hear(starts(&[7, 8, 11]), None);
    assert!(one.guard.old_peers().is_empty());
}

#[test]
fn step_follows_only_a_write_and_is_shown_once_it_is_durable() {
    let vfs = MemoryVfs::new();
    let one = Guarded::start(&vfs, 1);
    one.guard.state().log_was_synced.store(false, Relaxed);
    let calls = vfs.counts();
    one.tick_after(STEP);
    one.run_jobs();
    assert_eq!(vfs.counts(), calls);
    for step in 0..2 {
        one.write_log();
        one.tick_after(STEP / 2);
        assert_eq!(one.shown().step, step.min(1));
        one.run_jobs();
        assert_eq!(one.shown().step, 1, "the second write is too early for another");
    }
}

#[test]
fn full_disk_ends_no_member_and_accuses_none() {
    let vfs = MemoryVfs::new();
    let first = Guarded::start(&vfs, 1).shown();
    let mut one = Guarded::off(&vfs);
    vfs.set_faults(Faults { capacity_bytes: Some(0), ..Faults::default() });
    one.guard.open(settings()).unwrap();
    one.guard.count_start(2).unwrap();
    one.write_log();
    one.tick_after(STEP);
    one.hear(starts(&[7]), Some(first));
    one.run_jobs();
    let said = one.said().pop().unwrap();
    assert_eq!((said.starts, said.known), (vec![first], starts(&[7])));
    assert!(one.passes_message() && one.end().is_none());
    vfs.set_faults(Faults::default());
    one.tick_after(STEP);
    one.run_jobs();
    assert_eq!(one.said().pop().unwrap().starts, one.own_starts(&[1, 2]));
}

#[test]
fn power_cut_at_any_call_loses_no_generation_that_was_shown() {
    for (cut, style) in (0..20).flat_map(|cut| CrashStyle::ALL.map(|style| (cut, style))) {
        let vfs = MemoryVfs::new();
        let one = Guarded::start(&vfs, 1);
        let power_off_at_call = Some(vfs.counts().total + cut);
        vfs.set_faults(Faults { power_off_at_call, ..Faults::default() });
        for _ in 0..2 {
            one.write_log();
            one.tick_after(STEP);
            one.run_jobs();
        }
        let shown = one.shown();
        vfs.crash(style, cut);
        vfs.set_faults(Faults::default());
        drop(one);
        let mut next = Guarded::start(&vfs, 2);
        next.hear(starts(&[7]), Some(shown));
        next.run_jobs();
        assert!(next.end().is_none(), "cut at call {cut}, {style:?}");
    }
}

#[test]
fn unknown_caller_is_believed_only_with_the_id_of_the_directory() {
    let mut one = Guarded::start(&MemoryVfs::new(), 1);
    let directory = one.process.host.peer_info().directory;
    let later = Generation::decode(&mut &[9; 24][..]).unwrap();
    let take = |one: &mut Guarded, directory, known| {
        one.guard.take_evidence("three", &Evidence { directory, known }.encode(), "three:2380");
        one.tick_after(Duration::from_secs(2));
        assert!(one.end().is_none());
        one.tick_after(Duration::ZERO);
        // The disk hangs, and a lone voter would go on serving.
        one.tick_after(Duration::from_secs(1));
        one.end()
    };
    assert!(take(&mut one, DirectoryId(directory.0 + 1), later).is_none());
    let reached = one.shown();
    assert!(take(&mut one, directory, reached).is_none());
    let error = take(&mut one, directory, later).unwrap();
    assert_eq!((error.caller_address.as_deref(), error.is_stored), (Some("three:2380"), false));
}

#[test]
fn damaged_file_is_refused_or_counts_as_none() {
    let vfs = MemoryVfs::new();
    drop(Guarded::start(&vfs, 1));
    vfs.put("data/generation".as_ref(), b"rot");
    let strict = GuardSettings { bears_damage: false, ..settings() };
    assert!(Guarded::off(&vfs).guard.open(strict).unwrap_err().is::<DataDirError>());
    let one = Guarded::start(&vfs, 2);
    assert_eq!(vec![one.shown()], one.own_starts(&[2]));
}

#[test]
fn peer_step_is_stored_without_a_write_of_the_own_log() {
    let vfs = MemoryVfs::new();
    let one = Guarded::start(&vfs, 1);
    let mut peer = starts(&[7]);
    one.hear(peer.clone(), None);
    one.run_jobs();
    peer[0].step += 1;
    one.hear(peer.clone(), None);
    one.guard.state().log_was_synced.store(false, Relaxed);
    one.tick_after(STEP);
    one.run_jobs();
    drop(one);
    let one = Guarded::start(&vfs, 2);
    one.guard.send_statement(TWO, false);
    assert_eq!(one.said().pop().unwrap().known, peer);
}

#[test]
fn generations_belong_to_their_cluster_member_and_directory() {
    let vfs = MemoryVfs::new();
    let one = Guarded::start(&vfs, 1);
    let host = &one.process.host;
    let owner = [host.identity.cluster_id, host.identity.me.0, host.peer_info().directory.0];
    let stored = Generations::read(&vfs, &host.config.data_dir, owner).unwrap();
    assert_eq!(stored.own, [one.shown()]);
}

#[test]
fn raft_loop_leaves_the_evidence_of_a_short_log_to_a_job_or_a_tick() {
    for writes_in_jobs in [true, false] {
        let vfs = MemoryVfs::new();
        let one = Guarded::off(&vfs);
        one.guard.open(GuardSettings { writes_in_jobs, ..settings() }).unwrap();
        one.guard.count_start(1).unwrap();
        let calls = vfs.counts();
        one.guard.note_shortened_log(SYSTEM_GROUP);
        assert_eq!(vfs.counts(), calls);
        one.tick_after(Duration::ZERO);
        one.run_jobs();
        drop(one);
        assert!(Guarded::start(&vfs, 2).guard.is_without_vote());
    }
}

#[test]
fn statement_has_its_documented_bytes() {
    let founders = vec![(NodeId(3), DirectoryId(4))];
    let statement =
        Statement { wants_reply: true, starts: vec![], known: vec![], founders, standing: None };
    let bytes = [vec![32, 1], [0_u64, 0, 3, 4].map(u64::to_le_bytes).concat()].concat();
    let body = bytes.clone().into();
    assert_eq!(statement.encode(), PeerMessage::ServiceRequest { id: 0, body });
    assert_eq!(Statement::decode(&bytes), Some(statement));
    assert_eq!(Statement::decode(&bytes[..bytes.len() - 1]), None);
}
