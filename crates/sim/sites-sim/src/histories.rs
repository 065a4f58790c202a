//! Clients that roam between a parent and two sites, while links are cut and a prefix changes its
//! owner.
//!
//! Reads go to a lagging member, through the [`ReadGate`] that servers use. The checks:
//!
//! | Level | Check |
//! |---|---|
//! | `global`, `site` | these reads and all writes are linearizable; the parent has what `global` read |
//! | `session` | no read is older than what its session has read or written |
//! | `bounded(t)` | the reply claims at most `t` |
//! | every level | the value was written, and is no staler than the reply claims |

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_check::{
    Outcome, linear,
    register::{Operation, Reply, Request},
};
use quorate_random::SplitMix64;
use quorate_sim_kit::{Arguments, Case, Dimension, Failure, Quota};
use quorate_sites::{
    Absorption, Consistency, Forwarded, KeyLocation, KeyWrite, PrefixHolding, ReadGate, ReadStep,
    Receipt, SessionToken, SiteChange, SiteSpan, SyncRequest, locate, parent, site,
};

use crate::cluster::{Cluster, about, grant, revoke};

/// The parent, then the sites.
const NAMES: [&str; 3] = ["", "a", "b"];
/// Both prefixes are shared with both sites. The first changes its owner.
const KEYS: [&str; 3] = ["m/1", "m/2", "c/1"];
pub(crate) const LEVELS: [Consistency; 5] = [
    Consistency::Global,
    Consistency::Site,
    Consistency::Session,
    Consistency::Bounded(300),
    Consistency::Local,
];
const STEP_MS: u64 = 10;
const RUN_MS: u64 = 20_000;
const CLIENTS: u64 = 6;
const PATIENCE_MS: u64 = 300;
const TERM_MS: u64 = 600_000;

/// The number of answered requests, by kind and level.
pub(crate) type Tally = BTreeMap<String, u64>;

/// The seed and the sizes of one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    seed: u64,
    /// An injected bug: reads of this level are served as `local`, and still claim their level.
    downgraded: Option<Consistency>,
    steps: u64,
    cuts: Quota,
    /// Grants and revocations.
    orders: Quota,
    clients: u64,
}

impl Plan {
    pub(crate) fn new(seed: u64, downgraded: Option<Consistency>) -> Self {
        let cuts = Quota::UNLIMITED;
        let orders = Quota::UNLIMITED;
        Self { seed, downgraded, steps: RUN_MS / STEP_MS, cuts, orders, clients: CLIENTS }
    }

    pub(crate) fn parse(words: &[impl AsRef<str>]) -> Result<Self, String> {
        let arguments = Arguments::parse(words, &Self::options(&["seed", "downgrade"]))?;
        let downgraded = arguments.choice("downgrade", &LEVELS)?;
        Self::new(arguments.number_or("seed", 0)?, downgraded).resized(&arguments)
    }
}

impl Case for Plan {
    const DIMENSIONS: &'static [Dimension<Self>] = &[
        Dimension {
            option: "steps",
            min: 1,
            get: |plan| plan.steps,
            set: |plan, size| plan.steps = size,
        },
        Dimension {
            option: "cuts",
            min: 0,
            get: |plan| plan.cuts.0,
            set: |plan, size| plan.cuts = Quota(size),
        },
        Dimension {
            option: "orders",
            min: 0,
            get: |plan| plan.orders.0,
            set: |plan, size| plan.orders = Quota(size),
        },
        Dimension {
            option: "clients",
            min: 1,
            get: |plan| plan.clients,
            set: |plan, size| plan.clients = size,
        },
    ];

    fn failure(&self) -> Option<Failure> {
        run(*self).err()
    }

    fn command(&self) -> String {
        let bug = match self.downgraded {
            Some(level @ Consistency::Bounded(_)) => format!(" --downgrade '{level:?}'"),
            Some(level) => format!(" --downgrade {level:?}"),
            None => String::new(),
        };
        format!("quorate-sites-sim replay histories --seed {}{bug}", self.seed)
    }
}

#[expect(clippy::large_enum_variant, reason = "half of all packets are requests")]
enum Packet {
    Request(SyncRequest),
    Reply(Absorption),
}

#[derive(Default)]
struct Client {
    at: usize,
    session: SessionToken,
    /// The newest version of each key that the client has read or written.
    seen: [usize; 3],
    call: Option<Call>,
}

struct Call {
    key: usize,
    /// `None`: a write.
    level: Option<Consistency>,
    invoked_ms: u64,
    /// The call waits for a message until this time.
    ready_ms: u64,
    has_barrier: bool,
    position: Option<(u64, u64)>,
    /// The version that the call has written or read, and the receipt of its reply.
    result: Option<(usize, Receipt)>,
    /// For a `global` read of a site's own key: the sequence number that the parent must
    /// acknowledge.
    awaited_seq: u64,
}

struct World {
    random: SplitMix64,
    now_ms: u64,
    clusters: [Cluster; 3],
    /// The state of a lagging member of each cluster.
    members: [Cluster; 3],
    cut_until_ms: [u64; 3],
    /// Each with its arrival time and its site. Those of one step arrive in the order of sending.
    packets: Vec<(u64, usize, Packet)>,
    /// The time at which each version of each key was written. A version's value is its number,
    /// from 1.
    versions: [Vec<u64>; 3],
    history: Vec<Operation>,
    tally: Tally,
    /// Its quotas are used up as the run goes.
    plan: Plan,
}

/// Runs and checks one history.
pub(crate) fn run(plan: Plan) -> Result<Tally, Failure> {
    let mut parent = Cluster::with_limits_of(plan.seed);
    let [a, b] = ["a", "b"].map(|name| Cluster::site_of(&mut parent, name, 1));
    for (prefix, name) in [("m/", "a"), ("m/", "b"), ("c/", "a"), ("c/", "b")] {
        parent.apply(1, SiteChange::Share(about(prefix, name)));
    }
    let mut world = World {
        random: SplitMix64::new(plan.seed),
        now_ms: 0,
        members: [parent.clone(), a.clone(), b.clone()],
        clusters: [parent, a, b],
        cut_until_ms: [0; 3],
        packets: Vec::new(),
        versions: Default::default(),
        history: Vec::new(),
        tally: Tally::new(),
        plan,
    };
    let mut clients: Vec<_> = (0..plan.clients).map(|_| Client::default()).collect();
    for _ in 0..plan.steps {
        world.step();
        for (number, client) in (0..).zip(&mut clients) {
            world.step_client(number, client)?;
        }
    }
    for (number, client) in (0..).zip(clients) {
        client.call.inspect(|call| world.record(number, call, false));
    }
    match linear::check(&world.history) {
        Ok(verdict) if verdict.holds() => Ok(world.tally),
        Ok(verdict) => Err(failure("not linearizable", format!("{verdict:?}"))),
        Err(error) => Err(failure("malformed history", error.to_string())),
    }
}

fn failure(check: &str, detail: String) -> Failure {
    Failure { check: check.to_owned(), detail }
}

fn version_of(value: Option<Bytes>) -> usize {
    value.and_then(|value| str::from_utf8(&value).ok()?.parse().ok()).unwrap_or(0)
}

#[expect(clippy::indexing_slicing, reason = "places and keys are drawn below their counts")]
impl World {
    /// No two clusters agree on the time.
    fn clock_ms(&self, at: usize) -> u64 {
        self.now_ms + [500_000, 9_000_000, 70_000][at]
    }

    /// The arrival time of a message that is sent now, unless it is lost.
    fn arrival_ms(&mut self, at: usize) -> Option<u64> {
        let is_lost = self.now_ms < self.cut_until_ms[at] || self.random.one_in(20);
        (!is_lost).then(|| self.now_ms + self.random.below(40))
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        if self.random.one_in(200) && self.plan.orders.take() {
            let to = self.random.index(3);
            let order = if to == 0 { revoke("m/", false) } else { grant("m/", NAMES[to], TERM_MS) };
            self.clusters[0].apply(self.clock_ms(0), order);
        }
        for at in 0..3 {
            if self.random.one_in(15) {
                self.members[at] = self.clusters[at].clone();
            }
            if at > 0 && self.random.one_in(500) && self.plan.cuts.take() {
                self.cut_until_ms[at] = self.now_ms + self.random.below(2_000);
            }
            if at > 0 && self.random.one_in(4) {
                let renews = self.random.one_in(2);
                let bytes_max = self.random.index(400);
                let request =
                    site::request(&self.clusters[at], self.clock_ms(at), renews, bytes_max);
                self.send(at, Packet::Request(request.unwrap_or_default()));
            }
        }
        let now_ms = self.now_ms;
        let arrived: Vec<_> = self.packets.extract_if(.., |packet| packet.0 <= now_ms).collect();
        for (_, at, packet) in arrived {
            match packet {
                Packet::Request(request) => {
                    let clock_ms = self.clock_ms(0);
                    let bytes_max = self.random.index(400);
                    let reply = self.clusters[0].serve(&request, clock_ms, bytes_max);
                    self.send(at, Packet::Reply(Absorption::of(&request, reply)));
                }
                Packet::Reply(reply) => {
                    self.clusters[at].apply(self.clock_ms(at), SiteChange::Absorb(reply));
                }
            }
        }
    }

    fn send(&mut self, at: usize, packet: Packet) {
        if let Some(arrival_ms) = self.arrival_ms(at) {
            self.packets.push((arrival_ms, at, packet));
        }
    }

    fn step_client(&mut self, number: u64, client: &mut Client) -> Result<(), Failure> {
        let Some(mut call) = client.call.take() else {
            // Half of the clients stay where they are.
            let roams = number >= 3 && self.random.one_in(10);
            client.at = if roams {
                self.random.index(3)
            } else if number < 3 {
                usize::try_from(number).unwrap_or(0)
            } else {
                client.at
            };
            client.call = Some(Call {
                key: self.random.index(KEYS.len()),
                level: LEVELS.get(self.random.index(LEVELS.len() + 2)).copied(),
                invoked_ms: self.now_ms,
                ready_ms: 0,
                has_barrier: false,
                position: None,
                result: None,
                awaited_seq: 0,
            });
            return Ok(());
        };
        let is_done = match call.level {
            _ if self.now_ms > call.invoked_ms + PATIENCE_MS => None,
            _ if self.now_ms < call.ready_ms => Some(false),
            Some(level) => self.read(client, &mut call, level),
            None => self.write(client.at, &mut call),
        };
        match is_done {
            Some(false) => client.call = Some(call),
            Some(true) => {
                client.session.observe(&self.members[client.at]);
                self.record(number, &call, true);
                self.check(client, &call)?;
            }
            None => self.record(number, &call, false),
        }
        Ok(())
    }

    /// Calls the parent about a cached prefix. `None`: the request is lost or refused. After a lost
    /// reply, the call waits until it times out.
    fn forward(
        &mut self,
        at: usize,
        call: &mut Call,
        held: PrefixHolding,
        writes: Vec<KeyWrite>,
    ) -> Option<()> {
        self.arrival_ms(at)?;
        let site = NAMES[at].to_owned();
        let feed = held.id;
        let request = Forwarded { site, prefix: held.prefix, feed, writes, ..Forwarded::default() };
        let outcome = if request.writes.is_empty() {
            parent::position(&self.clusters[0], &request).ok()?
        } else {
            self.clusters[0].apply(self.clock_ms(0), SiteChange::Forward(request))
        };
        outcome.refusal.is_empty().then_some(())?;
        call.position = Some((feed, outcome.position));
        call.ready_ms = self.arrival_ms(at).unwrap_or(u64::MAX);
        Some(())
    }

    /// Whether the write is done; `None` if it is refused.
    fn write(&mut self, at: usize, call: &mut Call) -> Option<bool> {
        let key = Bytes::from(KEYS[call.key]);
        let clock_ms = self.clock_ms(at);
        let location = locate(&self.members[at], &[SiteSpan::key(&key)], Some(clock_ms));
        if let Some((feed, position)) = call.position {
            return Some(
                matches!(location, Ok(KeyLocation::Cache(held)) if held.id == feed && held.position >= position),
            );
        }
        let location = location.ok()?;
        let version = self.versions[call.key].len() + 1;
        let write = KeyWrite::put(key, version.to_string());
        let receipt = Receipt::current(&location);
        if let KeyLocation::Cache(held) = location {
            self.forward(at, call, held, vec![write])?;
        } else {
            self.clusters[at].change(write, clock_ms).ok()?;
            self.members[at] = self.clusters[at].clone();
        }
        self.versions[call.key].push(self.now_ms);
        call.result = Some((version, receipt));
        Some(call.position.is_none())
    }

    /// Whether the read is done; `None` if it is refused.
    fn read(&mut self, client: &Client, call: &mut Call, level: Consistency) -> Option<bool> {
        let at = client.at;
        let key = Bytes::from(KEYS[call.key]);
        let link = site::link(&self.members[at]).unwrap_or_default();
        if call.result.is_some() {
            return Some(link.acked.seq >= call.awaited_seq);
        }
        let spans = &[SiteSpan::key(&key)];
        let session = &client.session;
        let gate = ReadGate {
            spans,
            level,
            session,
            has_barrier: call.has_barrier,
            position: call.position,
        };
        let step = if self.plan.downgraded == Some(level) {
            let staleness_ms = if let Consistency::Bounded(ms) = level { Some(ms) } else { None };
            ReadStep::Serve(Receipt { level, staleness_ms }, None)
        } else {
            gate.next(&self.members[at], self.clock_ms(at)).ok()?
        };
        match step {
            ReadStep::Barrier => {
                self.members[at] = self.clusters[at].clone();
                call.has_barrier = true;
            }
            ReadStep::AskParent(held) => self.forward(at, call, held, Vec::new())?,
            ReadStep::Wait => {}
            ReadStep::Serve(mut receipt, _) => {
                if (level, receipt.level) == (Consistency::Global, Consistency::Site) {
                    (receipt.level, call.awaited_seq) = (level, link.last.seq);
                }
                call.result = Some((version_of(self.members[at].get(&key)), receipt));
                return Some(link.acked.seq >= call.awaited_seq);
            }
        }
        Some(false)
    }

    fn record(&mut self, client: u64, call: &Call, is_answered: bool) {
        let Some((version, receipt)) = call.result else { return };
        let key = KEYS[call.key].to_owned();
        let value = version.to_string();
        let is_current = matches!(receipt.level, Consistency::Global | Consistency::Site);
        let (request, outcome) = match call.level {
            None if is_answered => (Request::Put { key, value }, Outcome::Ok(Reply::Done)),
            None => (Request::Put { key, value }, Outcome::Unknown),
            Some(_) if is_answered && is_current => {
                (Request::Get { key }, Outcome::Ok(Reply::Value((version > 0).then_some(value))))
            }
            Some(_) => return,
        };
        let invoke = call.invoked_ms;
        let returned = is_answered.then_some(self.now_ms);
        self.history.push(Operation { client, invoke, returned, request, outcome });
    }

    fn check(&mut self, client: &mut Client, call: &Call) -> Result<(), Failure> {
        let (version, receipt) =
            call.result.ok_or_else(|| failure("no result", "an answered call has none".into()))?;
        let key = KEYS[call.key];
        let versions = &self.versions[call.key];
        let what = call.level.map_or("writes".to_owned(), |level| format!("{level} reads"));
        *self.tally.entry(what).or_default() += 1;
        // A `local` read is outside the session: it may show a prefix that is half loaded.
        let seen = client.seen[call.key];
        if call.level != Some(Consistency::Local) {
            client.seen[call.key] = seen.max(version);
        }
        let Some(level) = call.level else { return Ok(()) };
        let stale_ms =
            versions.get(version).map_or(0, |next_ms| call.invoked_ms.saturating_sub(*next_ms));
        let problem = match level {
            _ if version > versions.len() => "was never written",
            _ if receipt.staleness_ms.is_some_and(|claimed| stale_ms > claimed) => {
                "is staler than claimed"
            }
            Consistency::Global if version_of(self.clusters[0].get(key.as_bytes())) < version => {
                "is not at the parent"
            }
            Consistency::Global if receipt.level != level => "was downgraded",
            Consistency::Site if ![level, Consistency::Global].contains(&receipt.level) => {
                "was downgraded"
            }
            Consistency::Session if version < seen => "is older than what the session has seen",
            Consistency::Bounded(bound) if receipt.staleness_ms.is_none_or(|ms| ms > bound) => {
                "is beyond its bound"
            }
            Consistency::Global
            | Consistency::Site
            | Consistency::Session
            | Consistency::Bounded(_)
            | Consistency::Local => return Ok(()),
        };
        let at = NAMES[client.at];
        let now_ms = self.now_ms;
        let detail =
            format!("at {now_ms} ms, a {level} read of {key} at {at:?} got version {version}");
        Err(failure(&format!("a value {problem}"), detail))
    }
}
