//! A seeded model of a founding in which the members meet only in pairs, and one may be wiped.
//!
//! Any pair is a majority, so a wiped member may begin a second cluster. The oracle does not know
//! how the members tell the two apart. It only knows the keys that each state holds, in their order.

use std::{collections::BTreeMap, sync::mpsc};

use bytes::Bytes;
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_node::Admission;
use quorate_vfs::MemoryVfs;

use super::{Cluster, Internals};

const MEMBERS: usize = 3;
/// The only member that ever loses its directory.
const WIPED: usize = 0;
const MEETINGS: usize = 8;
/// The longest wait for a leader, in milliseconds.
const ELECTION_MS_MAX: u64 = 5_000;

/// One run of the model.
#[derive(Debug)]
pub struct Meetings {
    cluster: Cluster,
    drawn: u64,
    /// The seed, and what has happened since.
    story: Vec<String>,
    /// For each key, the keys up to it in the first state that held it.
    histories: BTreeMap<Bytes, Vec<Bytes>>,
    /// For each member, the acknowledged keys that its present directory has stored.
    stored: [Vec<Bytes>; MEMBERS],
    writes: usize,
}

impl Meetings {
    /// Runs one seed, and returns whether two members have found each other foreign.
    ///
    /// No state may mix the writes of two clusters, or go another way than a write that its member
    /// has acknowledged. Without `wipes`, the three must also end as one cluster.
    pub fn run(config: &ServerConfig, seed: u64, wipes: bool) -> bool {
        let mut run = Self {
            cluster: Cluster::unmet(MEMBERS, config),
            drawn: seed,
            story: vec![format!("seed {seed}")],
            histories: BTreeMap::new(),
            stored: Default::default(),
            writes: 0,
        };
        run.cluster.cut = (0..MEMBERS).collect();
        run.cluster.may_end = wipes.then_some(WIPED);
        let mut are_apart = false;
        for _ in 0..MEETINGS {
            let absent = run.draw(MEMBERS);
            let pair = [(absent + 1) % MEMBERS, (absent + 2) % MEMBERS];
            run.meet(pair);
            are_apart |= pair.iter().any(|it| !run.cluster.foreign_peers(*it).is_empty());
            // It ends if the log shows it its earlier directory.
            if run.cluster.ended.take().is_some() || (wipes && run.draw(2) == 0) {
                run.wipe();
            }
            for member in pair {
                if run.draw(4) == 0 {
                    run.crash(member);
                }
            }
            // A leader steps down in the longer pause, and its follower forgets it.
            let pause_ms = [2, 2_500][run.draw(2)];
            run.cluster.pass_ms(pause_ms);
        }
        if !wipes {
            run.reunite();
        }
        are_apart
    }

    fn draw(&mut self, below: usize) -> usize {
        self.drawn = self.drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.drawn >> 33).unwrap() % below
    }

    /// Connects two members, unless one refuses the other. They part at any step of a founding.
    fn meet(&mut self, pair: [usize; 2]) {
        if !self.connect(pair) {
            return self.story.push(format!("{pair:?} are refused"));
        }
        self.cluster.cut = (0..MEMBERS).filter(|it| !pair.contains(it)).collect();
        self.cluster.hung = pair.into_iter().filter(|_| self.draw(6) == 0).collect();
        let deadline = self.cluster.now_ms() + ELECTION_MS_MAX;
        let leads = |cluster: &Cluster, member| Internals(&cluster.handle(member)).leads();
        while self.cluster.now_ms() < deadline && !pair.iter().any(|it| leads(&self.cluster, *it)) {
            self.cluster.step();
        }
        let ms = [self.draw(3), self.draw(12), 300, 300][self.draw(4)];
        self.story.push(format!("{pair:?} meet for {ms} ms; {:?} hang", self.cluster.hung));
        for elapsed in 0..ms {
            if elapsed % 100 == 50 {
                let writer = pair[self.draw(2)];
                self.write(writer, pair);
            }
            self.cluster.step();
        }
        self.check();
        self.cluster.cut = (0..MEMBERS).collect();
        for (one, other) in [(pair[0], pair[1]), (pair[1], pair[0])] {
            self.cluster.handle(one).peer_disconnected(self.cluster.handle(other).membership().me);
        }
    }

    fn connect(&self, pair: [usize; 2]) -> bool {
        let [one, other] = pair.map(|it| self.cluster.handle(it));
        let sides = [(&one, &other), (&other, &one)];
        let is_admitted = sides.iter().all(|(door, peer)| {
            door.admits(peer.membership().me, peer.peer_info()) == Admission::Admitted
        });
        for (door, peer) in sides.iter().filter(|_| is_admitted) {
            door.peer_connected(peer.membership().me);
        }
        is_admitted
    }

    fn write(&mut self, writer: usize, pair: [usize; 2]) {
        let handle = self.cluster.handle(writer);
        if !handle.serves() {
            return;
        }
        self.writes += 1;
        let key = Bytes::from(self.writes.to_string());
        self.story.push(format!("{writer} writes {key:?}"));
        let put = Command::Put(PutRequest { key: key.clone(), ..PutRequest::default() });
        let (answer, answers) = mpsc::channel();
        Internals(&handle).propose(&put, move |is_ok| _ = answer.send(is_ok));
        // A later answer may stand for another majority.
        self.cluster.pass_ms(20);
        if answers.try_recv() == Ok(true) {
            for member in pair {
                self.stored[member].push(key.clone());
            }
        }
    }

    fn crash(&mut self, member: usize) {
        self.story.push(format!("{member} crashes"));
        self.cluster.crash(member);
    }

    fn wipe(&mut self) {
        self.story.push(format!("{WIPED} is wiped"));
        self.cluster.put_back(WIPED, MemoryVfs::new());
        self.stored[WIPED].clear();
    }

    /// The keys that a member has applied, in the order of their revisions.
    fn keys(&self, member: usize) -> Vec<Bytes> {
        let all = Bytes::from_static(&[0]);
        let request = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
        let mut pairs =
            Internals(&self.cluster.handle(member)).applied().range(&request).unwrap().kvs;
        pairs.sort_by_key(|it| it.mod_revision);
        pairs.into_iter().map(|it| it.key).collect()
    }

    fn check(&mut self) {
        let states: Vec<_> = (0..MEMBERS).map(|member| self.keys(member)).collect();
        for keys in &states {
            for (at, key) in keys.iter().enumerate() {
                let first = self.histories.entry(key.clone()).or_insert(keys[..=at].to_vec());
                assert_eq!(first, &keys[..=at], "two logs are mixed: {:#?}", self.story);
            }
        }
        for (keys, stored) in states.iter().zip(&self.stored) {
            for history in stored.iter().map(|key| &self.histories[key]) {
                let is_kept = keys.starts_with(history) || history.starts_with(keys);
                assert!(is_kept, "{keys:?} has replaced {history:?}: {:#?}", self.story);
            }
        }
    }

    fn reunite(&mut self) {
        assert!([[0, 1], [0, 2], [1, 2]].into_iter().all(|pair| self.connect(pair)));
        self.cluster.cut.clear();
        self.cluster.hung.clear();
        self.cluster.run_until(|it| (0..MEMBERS).all(|member| it.handle(member).serves()));
        self.cluster.pass_ms(ELECTION_MS_MAX);
        self.check();
        for member in 0..MEMBERS {
            let keys = self.keys(member);
            let is_whole = self.stored.iter().flatten().all(|key| keys.contains(key));
            assert!(is_whole && self.cluster.foreign_peers(member).is_empty(), "{:#?}", self.story);
        }
    }
}
