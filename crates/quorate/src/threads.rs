//! The threads and sockets of a member.
//!
//! | Thread | What it does |
//! |---|---|
//! | `raft`, `raft-standby` | decide, write the log and sync it |
//! | `apply` | carries out what is committed |
//! | `tick` | looks after snapshots in flight |
//! | `peer-*` | connections to the other members |

use std::{
    cell::Cell,
    collections::{BTreeMap, hash_map::RandomState},
    hash::{BuildHasher, Hasher},
    net::TcpListener,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use parking_lot::{Mutex, RwLock};
use quorate_host::{
    ApplyLoop, Clock, Env, Host, JobThreads, NeverYield, Peers, RaftThreads, Replica, Unanswered,
};
use quorate_net::{Limits, PeerEvent, Transport};
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, NodeId};
use quorate_storage::vfs::RealVfs;

use crate::{
    Config, FatalError, Member, StateMachine,
    member::Running,
    sides::{Replicated, Sides, open_with_flag},
};

/// How often snapshots in flight are looked after.
const TICK: Duration = Duration::from_millis(200);

thread_local! {
    /// Whether this thread is one of those that drive a member.
    static IS_OWN: Cell<bool> = const { Cell::new(false) };
}

/// What drives a member.
#[derive(Debug)]
pub(crate) struct Threads {
    /// Ended one after another: the first ones first.
    running: Mutex<Vec<JoinHandle<()>>>,
    ended: Arc<Ended>,
    unanswered: Arc<dyn Unanswered>,
    sockets: Arc<Sockets>,
}

/// Whether a member has ended, and why, if it did so by itself.
#[derive(Debug, Default)]
struct Ended {
    is_over: AtomicBool,
    error: OnceLock<FatalError>,
    /// Who waits for it, each under a number of its own.
    waiting: Mutex<BTreeMap<u64, Waker>>,
    waits_begun: AtomicU64,
}

impl Ended {
    fn happen(&self) {
        self.is_over.store(true, SeqCst);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_values().for_each(Waker::wake);
    }

    fn wait(&self) -> EndWait<'_> {
        EndWait { ended: self, number: self.waits_begun.fetch_add(1, SeqCst) }
    }
}

/// Waits until a member has ended. When it is dropped, nothing of it stays.
struct EndWait<'a> {
    ended: &'a Ended,
    number: u64,
}

impl Future for EndWait<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut waiting = self.ended.waiting.lock();
        if self.ended.is_over.load(SeqCst) {
            return Poll::Ready(());
        }
        let before = waiting.insert(self.number, cx.waker().clone());
        // In this order: a waker may be the last that holds a task, and with it the member.
        drop(waiting);
        drop(before);
        Poll::Pending
    }
}

impl Drop for EndWait<'_> {
    fn drop(&mut self) {
        let waker = self.ended.waiting.lock().remove(&self.number);
        // The lock is free again, as above.
        drop(waker);
    }
}

/// The way to the other members; open from the moment that this one can take what they say until it ends. Its threads know the host,
/// which knows it: so it has to be closed.
#[derive(Debug, Default)]
struct Sockets(RwLock<Option<Transport>>);

impl Peers for Sockets {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.0.read().as_ref().is_some_and(|transport| transport.send(to, message).is_ok())
    }

    fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        self.0.read().as_ref().map(|transport| transport.send_all(messages)).unwrap_or_default()
    }
}

/// A start makes the directory its member's for good, as it is configured. So the address is taken before.
fn listen(config: &Config) -> anyhow::Result<Vec<TcpListener>> {
    let listen = |address| {
        TcpListener::bind(&address).with_context(|| format!("listen for peers on {address}"))
    };
    config.listen().into_iter().map(listen).collect()
}

/// Starts a member.
pub(crate) fn start<M: StateMachine>(config: &Config, machine: M) -> anyhow::Result<Member<M>> {
    let listeners = listen(config)?;
    let sockets = Arc::<Sockets>::default();
    let env = Env {
        vfs: Arc::new(RealVfs),
        clock: Clock::start(),
        peers: Arc::clone(&sockets) as _,
        jobs: Arc::new(JobThreads),
        turns: Arc::new(NeverYield),
        // A number that nobody can guess, from the system's source.
        random: Box::new(|| RandomState::new().build_hasher().finish()),
    };
    let (sides, is_incomplete) = open_with_flag(config, machine, env)?;
    let Sides { replica, machine, pending, raft, log, apply } = sides;
    let threads = Arc::new(Threads {
        running: Mutex::default(),
        ended: Arc::default(),
        unanswered: Arc::clone(&pending) as _,
        sockets,
    });
    let raft = RaftThreads::new(raft, log, config.heartbeat_interval);
    let standby = Arc::clone(&raft);
    // From here on an error ends what has begun: the member is dropped.
    let running = Running { replica, machine, is_incomplete, pending, threads };
    let Running { replica, threads, .. } = &running;
    threads.spawn("raft", replica, move || raft.drive())?;
    threads.spawn("raft-standby", replica, move || standby.stand_by())?;
    threads.spawn("apply", replica, move || drive_apply(apply))?;
    threads.tick(replica)?;
    threads.connect(listeners, &replica.host)?;
    Ok(Member(Arc::new(running)))
}

fn drive_apply<M: StateMachine>(mut apply: ApplyLoop<Replicated<M>>) -> anyhow::Result<()> {
    loop {
        apply.wait();
        if apply.round()? {
            return Ok(());
        }
    }
}

impl Threads {
    /// Runs `work` on a thread of its own. Its error or panic ends the member.
    fn spawn(
        &self,
        name: &'static str,
        replica: &Arc<Replica>,
        work: impl FnOnce() -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let (ended, unanswered) = (Arc::clone(&self.ended), Arc::clone(&self.unanswered));
        let replica = Arc::clone(replica);
        let guarded = move || {
            IS_OWN.set(true);
            let outcome = catch_unwind(AssertUnwindSafe(work));
            let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("thread {name} panicked")));
            if let Err(error) = outcome {
                tracing::error!(error = format!("{error:#}"), "the member ends");
                ended.error.get_or_init(|| FatalError::new(error));
                ended.happen();
                replica.host.stop_raft();
                replica.stop_apply();
            }
            // Whichever ends last finds whoever came meanwhile.
            if ended.is_over.load(SeqCst) {
                unanswered.stop(quorate_host::Error::Stopped);
            }
        };
        let thread = thread::Builder::new().name(name.into()).spawn(guarded);
        self.running.lock().push(thread.context("start a thread")?);
        Ok(())
    }

    fn tick(&self, replica: &Arc<Replica>) -> anyhow::Result<()> {
        let (ended, host) = (Arc::clone(&self.ended), Arc::clone(&replica.host));
        self.spawn("tick", replica, move || {
            while !ended.is_over.load(SeqCst) {
                thread::park_timeout(TICK);
                host.tick();
            }
            Ok(())
        })
    }

    fn connect(&self, listeners: Vec<TcpListener>, host: &Arc<Host>) -> anyhow::Result<()> {
        let transport = quorate_net::Config {
            me: host.identity.me,
            cluster_id: host.identity.cluster_id,
            card: host.card(),
            address: String::new(),
            listen: Vec::new(),
            peers: host.identity.peer_addresses()?,
            tls: None,
            limits: Limits::default(),
        };
        let (door, inbox) = (Arc::clone(host), Arc::clone(host));
        let admits = move |peer, card| door.admits(peer, card);
        let take = move |from, event| take_in(&inbox, from, event);
        *self.sockets.0.write() = Some(Transport::start_on(listeners, transport, admits, take)?);
        Ok(())
    }

    /// Waits until the member has ended, or is ending.
    pub(crate) async fn ended(&self) {
        self.ended.wait().await;
    }

    /// Ends all of them, and says why they had ended before. A thread of a member's own can't wait for the others, which may wait for
    /// it: another one does.
    pub(crate) fn stop(self: &Arc<Self>, replica: &Arc<Replica>) -> Result<(), FatalError> {
        if IS_OWN.get() {
            let (this, replica) = (Arc::clone(self), Arc::clone(replica));
            let end = move || {
                // Whoever is woken by it may drop the last handle, which stops the member once more.
                IS_OWN.set(true);
                this.end(&replica);
            };
            let stop = thread::Builder::new().name("stop".into()).spawn(end);
            stop.context("start a thread").map_err(FatalError::new)?;
        } else {
            self.end(replica);
        }
        self.ended.error.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// The Raft side first. Whoever comes second waits for the first one, and does nothing.
    fn end(&self, replica: &Replica) {
        let mut running = self.running.lock();
        replica.host.stop_raft();
        for thread in running.drain(..) {
            if thread.thread().name() == Some("apply") {
                self.ended.happen();
                replica.stop_apply();
            }
            thread.thread().unpark();
            // A panic was taken for an error on its own thread.
            let _ = thread.join();
        }
        let transport = self.sockets.0.write().take();
        // Its threads may be about to send, so they are waited for without the lock.
        drop(transport);
        replica.close();
        self.unanswered.stop(quorate_host::Error::Stopped);
    }
}

fn take_in(host: &Host, from: NodeId, event: PeerEvent) {
    match event {
        // No service is asked by this library.
        PeerEvent::Message(message) => drop(host.take_peer_message(from, message)),
        PeerEvent::Connected(_) => host.peer_connected(from),
        PeerEvent::Disconnected(_) => host.peer_disconnected(from),
        PeerEvent::Gone => host.peer_gone(from),
        PeerEvent::KnowsOtherDirectory => host.is_known_from_elsewhere(from),
        // The members of a group stay the same, and have no stores.
        PeerEvent::Removed | PeerEvent::FoundAt(_) | PeerEvent::Store(_) => {}
    }
}
