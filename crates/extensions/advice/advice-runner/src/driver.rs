//! The adviser's loop: ticks, the ends of actions, and questions, one at a time.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_advice::{LatencyBuckets, MemberView, ObservedCluster, Vitals};
use quorate_etcd_api::{backend::Backend, metrics::Metrics};
use quorate_etcd_server::ServerConfig;
use quorate_raft::NodeId;
use quorate_tasks::{Job, Moment, Task, TaskThread};
use quorate_vfs::Vfs;
use tokio::sync::mpsc;

use crate::{
    MemberAdviser, actions,
    files::{self, FileWrite},
    knobs::MemberKnobs,
    sampler::{self, Counters},
    service::{PeerQuestion, WaitingQuestion, ask, reply},
};

/// The interval between ticks.
const TICK: Duration = Duration::from_secs(1);
/// A tick that is later than this delays the following ones.
const TICK_SLACK: Duration = Duration::from_millis(5);
/// The age up to which vitals are valid.
pub(crate) const VITALS_AGE: Duration = Duration::from_secs(3);
/// The time that a tick waits for the peers' vitals. Late ones are used in the next tick.
const VITALS_WAIT: Duration = Duration::from_millis(100);
/// The interval at which the families' state is saved, if it has changed. It is also saved after
/// each action and command.
const SAVE_EVERY: Duration = Duration::from_mins(1);

pub(crate) struct Driver {
    this: Arc<MemberAdviser>,
    thread: TaskThread,
    vfs: Arc<dyn Vfs>,
    metrics: Arc<Metrics>,
    data_dir: PathBuf,
    knobs: MemberKnobs,
    counters: Counters,
    /// This member's vitals at the last tick.
    own: Vitals,
    /// The peers' vitals, with the times at which they came.
    heard: BTreeMap<u64, (Moment, Vitals)>,
    asked: FuturesUnordered<Job<Option<(u64, Moment, Vitals)>>>,
    action: FuturesUnordered<Job<Result<(), String>>>,
    files: (mpsc::Sender<FileWrite>, Task),
    saved: Vec<u8>,
    save_at: Moment,
}

impl Driver {
    pub(crate) fn new(
        this: &Arc<MemberAdviser>,
        thread: TaskThread,
        vfs: Arc<dyn Vfs>,
        metrics: &Arc<Metrics>,
        config: &ServerConfig,
    ) -> io::Result<Self> {
        Ok(Self {
            this: Arc::clone(this),
            metrics: Arc::clone(metrics),
            data_dir: config.data_dir.clone(),
            knobs: MemberKnobs::new(config),
            counters: Counters::read(this, metrics),
            own: Vitals::default(),
            heard: BTreeMap::new(),
            asked: FuturesUnordered::new(),
            action: FuturesUnordered::new(),
            files: files::writer(
                &this.runtime,
                Arc::clone(&vfs),
                config.data_dir.join("advice"),
                Arc::clone(&this.write_error),
            )?,
            saved: Vec::new(),
            save_at: this.runtime.now() + SAVE_EVERY,
            thread,
            vfs,
        })
    }

    pub(crate) async fn run(mut self, mut inbox: mpsc::Receiver<WaitingQuestion>) {
        let this = Arc::clone(&self.this);
        files::load(&*self.vfs, &self.data_dir.join("advice"), &mut this.adviser.lock());
        self.saved = this.adviser.lock().save();
        let mut tick_at = this.runtime.now();
        loop {
            tokio::select! {
                biased;
                () = this.stopping.notified() => break,
                Some(outcome) = self.action.next() => {
                    self.finish(&outcome.unwrap_or_else(|| Err("it panicked".into())));
                }
                () = this.runtime.sleep_until(tick_at) => {
                    let now = this.runtime.now();
                    tick_at = if now.since(tick_at) > TICK_SLACK { now } else { tick_at } + TICK;
                    self.tick().await;
                }
                Some((question, respond)) = inbox.recv() => {
                    self.look().await;
                    respond(reply(self.answer(question)));
                }
            }
        }
        self.save();
        drop(self.files.0);
        // A failure of that thread costs only the files.
        self.files.1.join().await;
    }

    async fn tick(&mut self) {
        let this = Arc::clone(&self.this);
        let (mut own, write_latency) =
            self.counters.advance(&this, &self.metrics, self.data_dir.as_path());
        self.hear_peers(&own, |_| true).await;
        let now_ms = this.now_ms();
        let mut adviser = this.adviser.lock();
        adviser.complete(now_ms, &mut own);
        let output = adviser.tick(now_ms, self.observe(&own, write_latency));
        // Before the action begins, so that a next leader knows of it.
        adviser.complete(now_ms, &mut own);
        *this.vitals.lock() = Some((self.this.runtime.now(), reply(Ok(own.encode()))));
        self.own = own;
        this.handle.keep_demoted(adviser.demoted().into_iter().map(NodeId).collect());
        if let Some(action) = output.action {
            let what = action.describe(adviser.cluster());
            tracing::warn!(action = what, "the adviser acts: see `quorate ctl advice status`");
            let work = actions::carry_out(this.runtime.clone(), this.handle.clone(), action);
            self.action.push(self.thread.spawn(work));
        }
        drop(adviser);
        this.handle.throttle_writes(Duration::from_millis(output.throttle_ms));
        self.set_knobs(output.knobs);
        for (offset, row) in output.history_writes {
            // A disk that hangs costs rows, and not the loop.
            let _ = self.files.0.try_send(FileWrite::Row(offset, row));
        }
        if self.this.runtime.now() >= self.save_at {
            self.save();
        }
    }

    /// Brings the leader, the members and the connections up to date. The last tick may have come
    /// before an election, and the first one comes before any connection.
    async fn look(&mut self) {
        let links = sampler::links_now(&self.metrics, &self.own.links);
        let own = Vitals { links, ..self.own.clone() };
        let known: Vec<_> = self.heard.keys().copied().collect();
        self.hear_peers(&own, |peer| !known.contains(peer)).await;
        let cluster = self.observe(&own, LatencyBuckets::default());
        self.this.adviser.lock().look(cluster);
    }

    async fn hear_peers(&mut self, own: &Vitals, is_wanted: impl Fn(&u64) -> bool) {
        let connected = own.links.iter().filter(|link| link.is_connected);
        for peer in connected.map(|link| link.peer).filter(is_wanted) {
            let this = Arc::clone(&self.this);
            self.asked.push(self.thread.spawn(async move {
                let answer = ask(&this.handle, peer, &PeerQuestion::Vitals).await.ok()?;
                Some((peer, this.runtime.now(), Vitals::decode(&answer)?))
            }));
        }
        let gather = async {
            while let Some(answer) = self.asked.next().await {
                if let Some(Some((peer, at, vitals))) = answer {
                    self.heard.insert(peer, (at, vitals));
                }
            }
        };
        let _ = self.this.runtime.timeout(VITALS_WAIT, gather).await;
        let is_connected = |peer| own.links.iter().any(|it| it.peer == peer && it.is_connected);
        self.heard.retain(|peer, (at, _)| {
            self.this.runtime.elapsed(*at) < VITALS_AGE && is_connected(*peer)
        });
    }

    fn observe(&self, own: &Vitals, write_latency: LatencyBuckets) -> ObservedCluster {
        let handle = &self.this.handle;
        let me = handle.identity().member_id;
        let status = handle.status();
        let awaiting = handle.awaiting_vote();
        let members = handle.members().into_iter().map(|member| MemberView {
            id: member.id,
            name: member.name,
            is_voter: !member.is_learner,
            is_witness: NodeId(member.id).is_witness(),
            awaits_vote: awaiting.contains(&NodeId(member.id)),
            vitals: if member.id == me {
                Some(own.clone())
            } else {
                self.heard.get(&member.id).map(|(_, vitals)| vitals.clone())
            },
        });
        let leader = status.leader;
        let term = status.raft_term;
        let members = members.collect();
        ObservedCluster { me, leader, term, members, write_latency }
    }

    fn finish(&mut self, outcome: &Result<(), String>) {
        tracing::info!(error = outcome.as_ref().err(), "the adviser's action has ended");
        self.this.adviser.lock().finished(self.this.now_ms(), outcome);
        self.save();
    }

    fn answer(&mut self, question: PeerQuestion) -> Result<Vec<u8>, String> {
        match question {
            PeerQuestion::Call(call) => {
                let mut adviser = self.this.adviser.lock();
                let answer = adviser.answer(self.this.now_ms(), &call);
                self.set_knobs(adviser.take_knob_changes());
                drop(adviser);
                let is_status = matches!(call, quorate_advice::AdviceCall::Status(_));
                if !is_status {
                    self.save_at = self.this.runtime.now();
                }
                let mut answer = answer?;
                if is_status {
                    answer.findings = self.metrics.subsystems.examine().findings;
                }
                serde_json::to_vec(&answer).map_err(|error| error.to_string())
            }
            PeerQuestion::Rebuild { leader }
                if self.this.handle.status().leader == Some(leader) =>
            {
                (self.this.rebuild)().map(|()| Vec::new())
            }
            PeerQuestion::Rebuild { .. } | PeerQuestion::Vitals => {
                Err("it follows another leader".into())
            }
        }
    }

    fn set_knobs(&self, changes: Vec<(&str, f64)>) {
        for (knob, value) in changes {
            self.knobs.set(&self.this.handle, knob, value);
        }
    }

    fn save(&mut self) {
        let state = self.this.adviser.lock().save();
        self.save_at = self.this.runtime.now() + SAVE_EVERY;
        if state != self.saved && self.files.0.try_send(FileWrite::State(state.clone())).is_ok() {
            self.saved = state;
        }
    }
}
