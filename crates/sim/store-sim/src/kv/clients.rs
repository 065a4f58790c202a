//! Clients with stale route caches, and the history of their requests.
//!
//! A scan counts as a read of each key in its range, so a missing pair is found like a wrong one.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_check::{
    Outcome, linear,
    register::{Operation, Reply, Request},
};
use quorate_duties::DiskLevel;
use quorate_engine::{Direction, Table};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::{RegionError, RegionMachine, RegionRoute, RegionView};

use super::{PairCommand, PairMachine, probes::Probes};
use crate::{Breach, RegionLocation, StoreCheck, StoreCluster, StorePlan, StoreWorkload, plan::MS};

/// The prefix of every value. It identifies the files of the machine's tables.
const VALUE_PREFIX: &str = "value-";
/// A client that has no reply after this long sends its next request.
const PATIENCE_NS: u64 = 60 * MS;
/// Half of all requests go to this many keys.
const HOT_KEYS: usize = 3;

/// Random reads, scans, puts, deletes and compare-and-swaps.
#[derive(Debug)]
pub struct PairWorkload {
    machine: Arc<PairMachine>,
    keys: Vec<String>,
    clients: Vec<Client>,
    calls: u64,
    /// The deletions that were sent as ranges, which the machine's ledger does not see.
    cleared: BTreeSet<u64>,
    open: BTreeMap<u64, Call>,
    answers: Arc<Mutex<Vec<Answered>>>,
    /// Each operation with the id of its call.
    history: Vec<(u64, Operation)>,
    /// The last value that a client saw in each register, for compare-and-swaps.
    seen: BTreeMap<String, Option<String>>,
    /// The final requests that have succeeded: region, version, and step.
    finished: BTreeSet<(RegionId, u64, usize)>,
    probes: Probes,
}

#[derive(Debug, Default)]
struct Client {
    next_at: u64,
    /// By first key. Outdated routes stay until a request fails, and often longer.
    routes: BTreeMap<Bytes, RegionLocation>,
}

#[derive(Debug)]
struct Call {
    /// `None` for a probe or a final request.
    client: Option<usize>,
    invoke: u64,
    store: StoreId,
    route: RegionRoute,
    table: usize,
    /// One key, or those of a scan.
    keys: Vec<String>,
    write: Option<Request>,
}

#[derive(Debug)]
enum Answer {
    Written(bool),
    Read(RegionView),
}

/// A call's id and its result.
type Answered = (u64, Result<Answer, RegionError>);

impl Call {
    fn register(&self, key: &str) -> String {
        let kind = if self.route.region == PLACEMENT_REGION { "meta" } else { "data" };
        format!("{kind}{}/{key}", self.table)
    }

    /// The call's index among a region's final requests: a scan of each table, and a write.
    fn step(&self) -> usize {
        if self.write.is_some() { 2 } else { self.table }
    }
}

impl PairWorkload {
    /// The workload of `plan`.
    pub fn new(plan: &StorePlan) -> Self {
        Self {
            machine: Arc::new(PairMachine { ledger: Some(Mutex::default()) }),
            keys: (0..plan.keys).map(|key| format!("k{key:03}")).collect(),
            clients: (0..plan.clients).map(|_| Client::default()).collect(),
            calls: 0,
            open: BTreeMap::new(),
            answers: Arc::default(),
            history: Vec::new(),
            seen: BTreeMap::new(),
            finished: BTreeSet::new(),
            probes: Probes::default(),
            cleared: BTreeSet::new(),
        }
    }

    fn random_call(&mut self, nth: usize, cluster: &mut StoreCluster) -> Option<Call> {
        let rng = &mut cluster.rng;
        let count = self.keys.len();
        let at =
            if rng.one_in(2) { rng.index(HOT_KEYS) * count / HOT_KEYS } else { rng.index(count) };
        let key = self.keys.get(at)?;
        let routes = &mut self.clients.get_mut(nth)?.routes;
        let cached = routes.range(..=Bytes::from(key.clone())).next_back().map(|(_, it)| it);
        let cached = cached.filter(|it| it.region.contains(key.as_bytes()) && !rng.one_in(20));
        let location = if rng.one_in(25) {
            cluster.table.get(PLACEMENT_REGION)?.clone()
        } else if let Some(cached) = cached {
            cached.clone()
        } else {
            let fresh = cluster.locate(key.as_bytes())?.clone();
            routes.retain(|_, old| !old.region.overlaps(&fresh.region));
            routes.insert(fresh.region.start.clone(), fresh.clone());
            fresh
        };
        let rng = &mut cluster.rng;
        let region = &location.region;
        let guess = location.leader.filter(|_| !rng.one_in(10));
        let mut call = Call {
            client: Some(nth),
            invoke: cluster.now,
            store: guess.or_else(|| rng.pick(region.voter_stores()))?,
            route: RegionRoute {
                term: location.route.term.filter(|_| rng.one_in(8)),
                ..location.route
            },
            table: usize::from(region.has_range() && rng.one_in(4)),
            keys: vec![key.clone()],
            write: None,
        };
        let padding = "x".repeat(rng.one_of([0, 0, 20, 120]));
        let key = call.register(key);
        let value = format!("{VALUE_PREFIX}{}{padding}", self.calls);
        match rng.between(0, 11) {
            0..=3 => call.write = Some(Request::Put { key, value }),
            4 | 5 => {
                let expected = self.seen.get(&key).cloned().flatten();
                call.write = Some(Request::Cas { key, expected, value });
            }
            6 if rng.one_in(2) => call.write = Some(Request::Delete { key }),
            7 => {
                let later = self.keys.iter().skip(at + 1).take(6);
                call.keys.extend(later.filter(|key| region.contains(key.as_bytes())).cloned());
            }
            _ => {}
        }
        Some(call)
    }

    fn send(&mut self, call: Call, cluster: &mut StoreCluster) {
        let id = self.calls;
        let answers = Arc::clone(&self.answers);
        self.calls += 1;
        cluster.note(|| format!("call {id}: {call:?}"));
        let answer = move |answer| answers.lock().push((id, answer));
        match (cluster.handle(call.store), &call.write) {
            (None, _) => answer(Err(RegionError::NotFound)),
            (Some(handle), None) => {
                handle.read(call.route, move |view| answer(view.map(Answer::Read)));
            }
            (Some(handle), Some(Request::Delete { .. })) if id.is_multiple_of(2) => {
                let tables = self.machine.tables(call.route.region).get(call.table..=call.table);
                let start = call.keys.concat();
                let end = format!("{start}\0");
                let done = |()| Answer::Written(true);
                handle.clear(
                    call.route,
                    tables.unwrap_or_default(),
                    start.into(),
                    end.into(),
                    move |it| answer(it.map(done)),
                );
                self.cleared.insert(id);
            }
            (Some(handle), Some(write)) => {
                let (value, expected) = match write {
                    Request::Put { value, .. } => (Some(value), None),
                    Request::Cas { value, expected, .. } => (Some(value), Some(expected.as_ref())),
                    Request::Delete { .. } | Request::Get { .. } => (None, None),
                };
                let command = PairCommand {
                    id,
                    table: call.table,
                    key: call.keys.first().map_or_default(String::as_bytes),
                    value: value.map(String::as_bytes),
                    compares: expected.is_some(),
                    expected: expected.flatten().map(String::as_bytes),
                };
                let refused_from = value.map(|_| DiskLevel::Full);
                handle.write_if_room(call.route, &command.encode(), refused_from, move |reply| {
                    answer(reply.map(|it| Answer::Written(it.downcast_ref() == Some(&true))));
                });
            }
        }
        self.open.insert(id, call);
    }

    fn answered(
        &mut self,
        id: u64,
        call: &Call,
        answer: &Result<Answer, RegionError>,
        cluster: &mut StoreCluster,
    ) -> Result<(), Breach> {
        let mut results = Vec::new();
        if let Some(write) = call.write.clone() {
            let outcome = match (answer, &write) {
                (Ok(Answer::Written(made)), Request::Cas { .. }) => {
                    Outcome::Ok(Reply::Swapped(*made))
                }
                (Ok(_), _) => Outcome::Ok(Reply::Done),
                (Err(RegionError::Undetermined), _) => Outcome::Unknown,
                (Err(_), _) => Outcome::Failed,
            };
            results.push((write, outcome));
        } else if let Ok(Answer::Read(view)) = answer {
            cluster.check_view(call.store, view)?;
            let table = self.machine.tables(call.route.region).get(call.table).copied();
            let pairs = table.map(|table| read(view, table, &call.keys)).transpose();
            let Some(mut pairs) = cluster.excuse(call.store, pairs)?.flatten() else {
                self.probes.end(id, false);
                return Ok(());
            };
            for key in &call.keys {
                let value = pairs.remove(key);
                let key = call.register(key);
                self.seen.insert(key.clone(), value.clone());
                results.push((Request::Get { key }, Outcome::Ok(Reply::Value(value))));
            }
        }
        cluster.note(|| format!("answer {id}: {:?} {results:?}", answer.as_ref().err()));
        cluster.coverage.add(if answer.is_ok() { "served" } else { "refused" }, 1);
        self.probes.end(id, answer.is_ok());
        if answer.is_ok() && call.client.is_none() {
            self.finished.insert((call.route.region, call.route.version, call.step()));
        }
        let client = id;
        let invoke = call.invoke;
        let returned = Some(cluster.now);
        self.history.extend(results.into_iter().map(|(request, outcome)| {
            (id, Operation { client, invoke, returned, request, outcome })
        }));
        Ok(())
    }
}

fn read(
    view: &RegionView,
    table: Table,
    keys: &[String],
) -> Result<BTreeMap<String, String>, quorate_engine::Error> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut pairs = BTreeMap::new();
    if let [first, .., last] = keys {
        let range = (Bound::Included(first.as_bytes()), Bound::Included(last.as_bytes()));
        view.view.scan(table, range, Direction::Forward, &mut |key, value| {
            pairs.insert(text(key), text(value));
            ControlFlow::Continue(())
        })?;
    } else if let [key] = keys {
        pairs
            .extend(view.view.get(table, key.as_bytes())?.map(|value| (key.clone(), text(&value))));
    }
    Ok(pairs)
}

impl StoreWorkload for PairWorkload {
    fn machine(&self) -> Arc<dyn RegionMachine> {
        self.machine.clone()
    }

    fn boundaries(&self) -> Vec<Bytes> {
        self.keys.iter().skip(1).cloned().map(Bytes::from).collect()
    }

    fn is_data(&self, file: &[u8]) -> bool {
        file.windows(VALUE_PREFIX.len()).any(|part| part == VALUE_PREFIX.as_bytes())
    }

    fn act(&mut self, cluster: &mut StoreCluster) {
        for nth in 0..self.clients.len() {
            if let Some(client) = self.clients.get_mut(nth).filter(|it| it.next_at <= cluster.now) {
                client.next_at = cluster.now + PATIENCE_NS;
                if let Some(call) = self.random_call(nth, cluster) {
                    self.send(call, cluster);
                }
            }
        }
    }

    fn collect(&mut self, cluster: &mut StoreCluster) -> Result<(), Breach> {
        let answers = std::mem::take(&mut *self.answers.lock());
        for (id, answer) in answers {
            let Some(call) = self.open.remove(&id) else { continue };
            self.answered(id, &call, &answer, cluster)?;
            if let Some(client) = call.client.and_then(|nth| self.clients.get_mut(nth)) {
                let longest = if answer.is_ok() { 30 * MS } else { 15 * MS };
                client.next_at = client.next_at.min(cluster.now + cluster.rng.between(0, longest));
                if answer.is_err() && !cluster.rng.one_in(4) {
                    client.routes.retain(|_, route| route.region.id != call.route.region);
                }
            }
        }
        let stray = self.machine.ledger.as_ref().and_then(|ledger| ledger.lock().stray.take());
        stray.map_or(Ok(()), |stray| Err(StoreCheck::StrayKey.breach(stray)))
    }

    fn begin_probes(&mut self, grows: bool) {
        self.probes = Probes::new(&self.keys, grows);
    }

    fn probe(&mut self, cluster: &mut StoreCluster) -> Option<(usize, String)> {
        let mut first = None;
        for (writes, key) in self.probes.unserved().cloned().collect::<Vec<_>>() {
            let placement = cluster.table.get(PLACEMENT_REGION);
            let found = if key.is_empty() { placement } else { cluster.locate(key.as_bytes()) };
            first.get_or_insert_with(|| {
                format!("{found:?} served no {}", if writes { "write" } else { "read" })
            });
            let Some(RegionLocation { region, leader, route }) = found.cloned() else { continue };
            // As TiKV's clients do, it tries the other replicas if the leader is silent.
            let leader = leader.filter(|_| !cluster.rng.one_in(4));
            let Some(store) = leader.or_else(|| cluster.rng.pick(region.voter_stores())) else {
                continue;
            };
            if !self.probes.begin(self.calls, &region, writes, cluster.now) {
                continue;
            }
            let name = if key.is_empty() { "k000".to_owned() } else { key };
            let keys = vec![name.clone()];
            let invoke = cluster.now;
            let mut call = Call { client: None, invoke, store, route, table: 0, keys, write: None };
            let key = call.register(&name);
            let value = format!("{VALUE_PREFIX}{}", self.calls);
            let write = if self.probes.grows {
                Request::Put { key, value }
            } else {
                Request::Delete { key }
            };
            call.write = writes.then_some(write);
            self.send(call, cluster);
        }
        // The final requests are due again after this phase.
        self.finished.clear();
        first.map(|first| (self.probes.unserved().count(), first))
    }

    fn finish(&mut self, cluster: &mut StoreCluster) -> bool {
        let mut is_finished = self.open.is_empty();
        for RegionLocation { region, leader, route } in
            cluster.table.iter().cloned().collect::<Vec<_>>()
        {
            let is_inside = |key: &&String| !region.has_range() || region.contains(key.as_bytes());
            let keys: Vec<_> = self.keys.iter().filter(is_inside).cloned().collect();
            for step in (0..self.machine.tables(region.id).len()).chain([2]) {
                if self.finished.contains(&(region.id, route.version, step)) {
                    continue;
                }
                is_finished = false;
                let (Some(store), Some(first)) = (leader, keys.first()) else { continue };
                let invoke = cluster.now;
                let table = step % 2;
                let keys = keys.clone();
                let mut call =
                    Call { client: None, invoke, store, route, table, keys, write: None };
                let value = format!("{VALUE_PREFIX}{}", self.calls);
                call.write = (step == 2).then(|| Request::Put { key: call.register(first), value });
                self.send(call, cluster);
            }
        }
        is_finished
    }

    fn check(&mut self) -> Result<(), Breach> {
        let ledger = self.machine.ledger.as_ref().map(Mutex::lock);
        let mut history = Vec::new();
        for (id, mut operation) in std::mem::take(&mut self.history) {
            let is_applied = ledger.as_ref().is_some_and(|ledger| ledger.applied.contains(&id));
            StoreCheck::Answer
                .require(operation.outcome != Outcome::Failed || !is_applied, || {
                    format!("call {id} was refused and applied: {operation:?}")
                })?;
            // Writes with an unknown outcome make the search exponential.
            if operation.outcome == Outcome::Unknown && !is_applied && !self.cleared.contains(&id) {
                operation.outcome = Outcome::Failed;
            }
            history.push(operation);
        }
        let verdict =
            linear::check(&history).map_err(|it| StoreCheck::History.breach(it.to_string()))?;
        StoreCheck::History.require(verdict.holds(), || verdict.to_string())
    }
}
