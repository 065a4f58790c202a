//! Flow control on a link of 50 Mb/s with a round trip of 100 ms: three real cores, in virtual time.
//!
//! A link carries appends one after the other; other messages have a lane of their own. A disk syncs all that it has been given at once.
//! Entries have a size and no content. Every run gives the same figures.
//!
//! usage: cargo run --release --bin link

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{
    Config, Core, Effects, EntryId, EntryKind, EntryMeta, EntryRange, Event, Index, IoToken,
    Membership, Message, Mono, NodeId, Recovered, Send, SnapshotMeta, Term, Verdict,
};

const MS: u64 = 1_000_000;
const TICK_NS: u64 = MS / 20;
/// The election and slow start are over by then.
const WARM_NS: u64 = 10_000 * MS;
const MEASURED_MS: u64 = 60_000;
const ENTRY_BYTES: u32 = 4_096;
/// The offered load: 10 MB/s, more than the far link carries.
const PROPOSE_EVERY_NS: u64 = 8 * TICK_NS;

/// A member's link to the leader, and its disk.
#[derive(Clone, Copy)]
struct Site {
    bytes_per_ms: u64,
    round_trip_ns: u64,
    sync_ns: u64,
}

const NEAR: Site = Site { bytes_per_ms: 1_250_000, round_trip_ns: MS / 5, sync_ns: MS };
const FAR: Site = Site { bytes_per_ms: 6_250, round_trip_ns: 100 * MS, sync_ns: MS };
const SLOW: Site = Site { sync_ns: 20 * MS, ..FAR };

struct Member {
    core: Core,
    site: Site,
    /// When its link has carried all that it was given.
    link_free_at: u64,
    unsynced: Option<IoToken>,
    /// When the sync under way ends, and the last write that it covers.
    syncing: Option<(u64, IoToken)>,
    synced: Option<IoToken>,
    /// Messages that wait for a write.
    held: Vec<Send>,
}

impl Member {
    fn new(id: u64, site: Site, config: &Config) -> Self {
        // The first one is elected.
        let election_timeout_ns = id * id * config.election_timeout_ns;
        let config = Config { id: NodeId(id), election_timeout_ns, ..config.clone() };
        let membership = Membership::of_voters((1..=3).map(NodeId));
        let snapshot = SnapshotMeta { last: EntryId::default(), membership };
        let recovered = Recovered { snapshot, ..Recovered::default() };
        let core = Core::recover(config, recovered, Mono(0), id).expect("a fresh member");
        let held = Vec::new();
        Self { core, site, link_free_at: 0, unsynced: None, syncing: None, synced: None, held }
    }
}

#[derive(Default)]
struct Run {
    members: Vec<Member>,
    now: u64,
    /// Sender and receiver of each message, by its arrival.
    flying: BTreeMap<u64, Vec<(usize, usize, Message<EntryRange>)>>,
    proposed: VecDeque<(Index, u64)>,
    commits_ns: Vec<u64>,
    /// The most that was unanswered to the third member.
    in_flight_bytes_max: u64,
}

impl Run {
    fn until(&mut self, end: u64) {
        while self.now < end {
            self.now += TICK_NS;
            self.deliver();
            (0..3).for_each(|at| self.tick(at));
            if self.now.is_multiple_of(PROPOSE_EVERY_NS)
                && let Verdict::Proposed { range, .. } =
                    self.step(0, Event::Propose { sizes: &[ENTRY_BYTES] })
            {
                self.proposed.push_back((range.last, self.now));
            }
            self.measure();
        }
    }

    fn deliver(&mut self) {
        let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes: ENTRY_BYTES };
        for (from, to, message) in self.flying.remove(&self.now).unwrap_or_default() {
            let mut metas = Vec::new();
            let message = message.map_entries(|range| {
                metas.resize(range.len() as usize, meta);
                metas.as_slice()
            });
            let from = NodeId(from as u64 + 1);
            self.step(to, Event::Message { from, message: &message, memberships: &[] });
        }
    }

    /// A member's disk and timer.
    fn tick(&mut self, at: usize) {
        let now = self.now;
        if let Some((_, token)) = self.members[at].syncing.take_if(|(end, _)| *end <= now) {
            self.members[at].synced = Some(token);
            self.step(at, Event::IoDone { token });
        }
        let member = &mut self.members[at];
        if member.syncing.is_none() {
            member.syncing = member.unsynced.take().map(|token| (now + member.site.sync_ns, token));
        }
        if member.core.next_deadline().is_some_and(|due| due.0 <= now) {
            self.step(at, Event::Wake);
        }
    }

    fn step(&mut self, at: usize, event: Event<'_>) -> Verdict {
        let member = &mut self.members[at];
        let mut effects = Effects::default();
        let verdict = member.core.step(Mono(self.now), event, &mut effects);
        member.unsynced = effects.io.last().map(|io| io.token()).or(member.unsynced);
        member.held.append(&mut effects.send);
        let free: Vec<_> = member.held.extract_if(.., |send| send.after <= member.synced).collect();
        free.into_iter().for_each(|send| self.send(at, send));
        verdict
    }

    fn send(&mut self, from: usize, Send { to, message, .. }: Send) {
        let to = to.0 as usize - 1;
        let Member { site, link_free_at, .. } = &mut self.members[from.max(to)];
        let mut leaves = self.now;
        if let Message::AppendEntries { entries, .. } = &message {
            let bytes = entries.len() * u64::from(ENTRY_BYTES);
            leaves = leaves.max(*link_free_at) + bytes * MS / site.bytes_per_ms;
            *link_free_at = leaves;
        }
        let arrives = (leaves + site.round_trip_ns / 2).next_multiple_of(TICK_NS);
        self.flying.entry(arrives).or_default().push((from, to, message));
    }

    fn measure(&mut self) {
        let view = self.members[0].core.view();
        while let Some((_, at)) = self.proposed.pop_front_if(|(index, _)| *index <= view.emitted) {
            self.commits_ns.push(self.now - at);
        }
        if let Some(third) = view.peers().last() {
            let bytes = (third.next_index.0 - third.match_index.0 - 1) * u64::from(ENTRY_BYTES);
            self.in_flight_bytes_max = self.in_flight_bytes_max.max(bytes);
        }
    }

    fn bytes_at_third(&self) -> u64 {
        self.members[2].core.view().durable.0 * u64::from(ENTRY_BYTES)
    }
}

fn report(name: &str, third: Site, config: &Config) {
    let members = (1..).zip([NEAR, NEAR, third]).map(|(id, site)| Member::new(id, site, config));
    let mut run = Run { members: members.collect(), ..Run::default() };
    run.until(WARM_NS);
    run.commits_ns.clear();
    let before = run.bytes_at_third();
    run.until(WARM_NS + MEASURED_MS * MS);
    let used = (run.bytes_at_third() - before) as f64 / (MEASURED_MS * third.bytes_per_ms) as f64;
    let in_flight = run.in_flight_bytes_max;
    let products = in_flight as f64 / (third.bytes_per_ms * third.round_trip_ns / MS) as f64;
    run.commits_ns.sort_unstable();
    let p99_ms = run.commits_ns[run.commits_ns.len() * 99 / 100] as f64 / MS as f64;
    let percent = 100.0 * used;
    let kb = in_flight / 1_000;
    println!("| {name} | {percent:.0} % | {kb} KB | {products:.1} | {p99_ms:.2} ms |");
}

fn main() {
    println!("| third member | link used | most in flight | x bandwidth-delay | p99 of commits |");
    println!("|---|---|---|---|---|");
    let adaptive = Config::default();
    report("near", NEAR, &adaptive);
    report("far, stop-and-wait", FAR, &Config { inflight_appends_max: 1, ..adaptive });
    // The smallest window that there is, so that it can't move.
    let fixed = Config { inflight_bytes_max: 256 << 10, ..adaptive };
    report("far, fixed window of 256 KiB", FAR, &fixed);
    report("far, default", FAR, &adaptive);
    report("far, default, syncs take 20 ms", SLOW, &adaptive);
}
