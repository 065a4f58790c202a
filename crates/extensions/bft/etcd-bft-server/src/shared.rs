//! The state that the loop shares with the threads of clients and peers: its inbox and its
//! published status.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use bytes::{Buf, Bytes};
use parking_lot::{Condvar, Mutex};
use quorate_bft::{self as bft, protocol::liars_tolerated};
use quorate_duties::{ClusterSetting, SettingOrigin};
use quorate_etcd_api::{
    backend::{Admitted, ServerError},
    examination,
    metrics::Metrics,
    open_views::OpenViews,
    watches::Watches,
};
use quorate_etcd_kv::{Reader, SettingChange, StorageSettings};
use quorate_etcd_member::{Respondent, ServerConfig};
use quorate_etcd_proto::etcdserverpb::{AlarmMember, AlarmRequest};
use quorate_keys::signing::MemberKeys;
use tokio::sync::{oneshot, watch};

use crate::{
    bootstrap::BftOrigin,
    members::Listing,
    outcomes::Outcomes,
    request::Request,
    revocations::Revocations,
    settings::OwnSettings,
    state::{Outcome, announcements},
};

/// The most bytes of one peer's messages that may wait for the loop.
pub(crate) const PEER_INBOX_BYTES_MAX: usize = 32 << 20;
/// The least that a message is charged, in bytes.
const MESSAGE_BYTES_MIN: usize = 16 << 10;
/// The longest question or answer of the console. Parsed JSON can take ninety times as much.
pub(crate) const CONSOLE_MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How many of this member's requests may wait to be committed.
pub(crate) const WAITERS_MAX: usize = 65_536;

/// The kind of a message between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BftChannel {
    /// A message of the engine.
    Engine = 1,
    /// A request for a chunk of a snapshot.
    Fetch,
    /// A chunk of a snapshot.
    Chunk,
    /// A question of the console.
    Question,
    /// The answer to a question.
    Answer,
    /// A revocation of a key, or the sender's key certificate.
    Keys = 16,
}

impl BftChannel {
    /// The channel with this number on the wire.
    pub fn numbered(number: u32) -> Option<Self> {
        let all =
            [Self::Engine, Self::Fetch, Self::Chunk, Self::Question, Self::Answer, Self::Keys];
        all.into_iter().find(|channel| *channel as u32 == number)
    }
}

/// The bytes that a message is charged against its peer's share of the inbox.
fn charge(channel: BftChannel, bytes: usize) -> usize {
    let half = PEER_INBOX_BYTES_MAX / 2;
    match channel {
        // A request for a chunk costs as much as its answer.
        BftChannel::Fetch => bytes.max(half),
        // One row, a role with all its permissions, can be larger than the whole share.
        BftChannel::Chunk => bytes.clamp(MESSAGE_BYTES_MIN, half),
        BftChannel::Engine | BftChannel::Question | BftChannel::Answer | BftChannel::Keys => {
            bytes.max(MESSAGE_BYTES_MIN)
        }
    }
}

/// The transport to the other members.
pub trait BftPeers: Debug + Send + Sync {
    /// Sends a message, or drops it. Never waits.
    fn send(&self, to: u64, channel: BftChannel, body: Bytes);

    /// Replaces the set of peers, each with its peer URL.
    fn meet(&self, peers: &BTreeMap<u64, String>);

    /// Sets the members' certified names, which their TLS certificates must match.
    fn learn_names(&self, _: &BTreeMap<u64, String>) {}

    /// Fetches the hello of the member at a peer URL. It may wait for some seconds.
    fn hello_at(&self, url: &str) -> anyhow::Result<Vec<u8>>;
}

pub(crate) type Answerer = oneshot::Sender<Result<Outcome, ServerError>>;

/// A request of this member, and the channel for its answer.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) request: Request,
    pub(crate) answerer: Answerer,
    pub(crate) admitted: Option<Admitted>,
}

/// A change of the members that this member is to approve.
#[derive(Debug)]
pub(crate) struct Approval {
    /// The members from which the change was planned, by id.
    pub(crate) before: Vec<bft::Member>,
    pub(crate) next: Vec<bft::Member>,
    /// The deadline of the signed request on the lease clock; `None` for an unsigned one.
    pub(crate) deadline_ms: Option<u64>,
}

/// The sender, the channel and the body.
pub(crate) type PeerMessage = (u64, BftChannel, Bytes);

/// The inputs of the next round.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    pub(crate) messages: Vec<PeerMessage>,
    /// The bytes charged to each peer, including messages that the loop has taken and not yet
    /// processed.
    bytes_of_peer: BTreeMap<u64, usize>,
    pub(crate) submissions: Vec<Submission>,
    pub(crate) approval: Option<(Approval, Answerer)>,
    /// Calls that wait until the revocations so far are durable.
    pub(crate) revokers: Vec<oneshot::Sender<()>>,
    /// Unsigned changes of this member's settings.
    pub(crate) settings: Vec<(SettingChange, Answerer)>,
    pub(crate) stops: bool,
}

impl Inbox {
    pub(crate) fn is_empty(&self) -> bool {
        let has_own =
            !self.submissions.is_empty() || self.approval.is_some() || !self.settings.is_empty();
        self.messages.is_empty() && self.revokers.is_empty() && !has_own && !self.stops
    }

    /// Takes all inputs. The messages stay charged until [`Self::put_back`].
    pub(crate) fn take(&mut self) -> Self {
        let bytes_of_peer = std::mem::take(&mut self.bytes_of_peer);
        std::mem::replace(self, Self { bytes_of_peer, ..Self::default() })
    }

    /// Requeues the unprocessed messages before the newer ones, and releases the charge of the
    /// others.
    pub(crate) fn put_back(&mut self, mut left: Vec<PeerMessage>) {
        left.append(&mut self.messages);
        self.bytes_of_peer.clear();
        for (from, channel, body) in &left {
            *self.bytes_of_peer.entry(*from).or_default() += charge(*channel, body.len());
        }
        self.messages = left;
    }
}

/// The status of consensus at this member.
#[derive(Clone, Debug, Default)]
pub struct BftReport {
    /// The number of changes of the members so far.
    pub epoch: u64,
    /// The view number, which rises when the leader is replaced.
    pub view: u64,
    /// The leader of the view.
    pub leader: u64,
    /// The last applied block.
    pub height: u64,
    /// The last certified checkpoint that is stored here.
    pub certified_height: u64,
    /// How many members may lie.
    pub faults_tolerated: usize,
    /// Refused messages and requests, by peer and kind. Peer 0 is not a member.
    pub refusals: BTreeMap<(u64, &'static str), u64>,
}

/// The status that the loop publishes after each round.
#[derive(Debug)]
pub(crate) struct Published {
    /// With the engine's refusals only.
    pub(crate) report: BftReport,
    pub(crate) members: Vec<bft::Member>,
    /// When the last block was committed; `None` before the first.
    pub(crate) committed_at: Option<Instant>,
    pub(crate) lease_clock_ms: u64,
    /// The value that statements name in place of a genesis without a nonce.
    pub(crate) nonce: Option<[u8; 32]>,
    pub(crate) keys: i64,
    pub(crate) live_bytes: u64,
    /// The quota that the members agree on.
    pub(crate) quota_bytes: u64,
    /// The alarms for full disks that the announcements put in force.
    pub(crate) disk_alarms: Vec<AlarmMember>,
    /// The members have closed the quota, and not opened it again. It outlasts those alarms.
    pub(crate) is_quota_closed: bool,
    pub(crate) file_bytes: u64,
    pub(crate) is_purging: bool,
    pub(crate) receives_snapshot: bool,
    /// The epoch of `members`.
    pub(crate) members_epoch: u64,
    /// Whether this process has found that its directory lacks some of its starts or votes.
    pub(crate) has_lost_records: bool,
    /// How far the agreed time is ahead of this member's wall clock.
    pub(crate) time_ahead_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ServerConfig,
    pub(crate) keys: MemberKeys,
    pub(crate) origin: BftOrigin,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<dyn BftPeers>,
    pub(crate) started: Instant,
    pub(crate) reader: ArcSwap<Reader>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) views: Arc<OpenViews>,
    pub(crate) published: Mutex<Published>,
    /// The term reported to clients. It rises with each view and epoch.
    pub(crate) term: AtomicU64,
    /// Whether a request of this process has been committed.
    pub(crate) is_ready: watch::Sender<bool>,
    pub(crate) inbox: Mutex<Inbox>,
    pub(crate) wake: Condvar,
    pub(crate) refusals: Mutex<BTreeMap<(u64, &'static str), u64>>,
    pub(crate) revocations: Mutex<Revocations>,
    /// Only the loop changes them, after it has stored them.
    pub(crate) settings: Mutex<OwnSettings>,
    pub(crate) respondent: OnceLock<Weak<dyn Respondent>>,
    pub(crate) questions: Mutex<BTreeMap<(u64, u64), oneshot::Sender<Bytes>>>,
    pub(crate) next_question: AtomicU64,
    pub(crate) outcomes: Outcomes,
}

impl Shared {
    /// How long the engine waits for a leader.
    pub(crate) fn view_timeout(config: &ServerConfig) -> Duration {
        2 * config.election_timeout
    }

    /// The values that override this member's flags.
    pub(crate) fn own_settings(&self) -> StorageSettings {
        self.settings.lock().values()
    }

    pub(crate) fn log_settings(&self) {
        for setting in self.config.storage_settings(self.own_settings()) {
            let ClusterSetting { name, value, flag, origin } = setting;
            if origin == SettingOrigin::Cluster {
                tracing::info!(name, value, flag, "a setting overrides the flag");
            } else if origin == SettingOrigin::Fallback {
                tracing::warn!(name, value, "this member's setting cannot be read: set it again");
            }
        }
    }

    /// Whether this member may order a request that adds `bytes` to the state.
    pub(crate) fn admits_growth(&self, bytes: impl FnOnce() -> usize) -> bool {
        let published = self.published.lock();
        let has_room = published.disk_alarms.is_empty() && !published.is_quota_closed;
        drop(published);
        has_room && self.config.disk.keys.admit(bytes)
    }

    pub(crate) fn tell<T>(&self, act: impl FnOnce(&mut Inbox) -> T) -> T {
        let told = act(&mut self.inbox.lock());
        self.wake.notify_one();
        told
    }
}

/// A running member. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct BftHandle(pub(crate) Arc<Shared>);

impl BftHandle {
    /// Takes a peer's message. Never waits: a peer that floods loses its own messages.
    pub fn deliver(&self, from: u64, channel: BftChannel, mut body: Bytes) {
        if let BftChannel::Question | BftChannel::Answer = channel {
            if body.len() > CONSOLE_MESSAGE_BYTES_MAX {
                return self.refuse(from, "oversized");
            }
            let Ok(number) = body.try_get_u64() else { return self.refuse(from, "malformed") };
            if channel == BftChannel::Question {
                return self.respond(from, number, &body);
            }
            let waiter = self.0.questions.lock().remove(&(from, number));
            return drop(waiter.map(|waiter| waiter.send(body)));
        }
        let is_taken = self.0.tell(|inbox| {
            let held = inbox.bytes_of_peer.entry(from).or_default();
            let more = *held + charge(channel, body.len());
            if more <= PEER_INBOX_BYTES_MAX {
                *held = more;
                inbox.messages.push((from, channel, body));
            }
            more <= PEER_INBOX_BYTES_MAX
        });
        if !is_taken {
            self.refuse(from, "flood");
        }
    }

    /// Counts something that a peer sent and that was refused.
    pub fn refuse(&self, peer: u64, kind: &'static str) {
        *self.0.refusals.lock().entry((peer, kind)).or_default() += 1;
    }

    /// The status of consensus.
    pub fn report(&self) -> BftReport {
        let mut report = self.0.published.lock().report.clone();
        for (key, count) in &*self.0.refusals.lock() {
            *report.refusals.entry(*key).or_default() += count;
        }
        report
    }

    /// This member's signed hello, for members that bootstrap or join the cluster.
    ///
    /// # Errors
    /// The state cannot be read, or the hello cannot be signed.
    pub fn hello(&self) -> anyhow::Result<Vec<u8>> {
        let started = announcements(&**self.0.reader.load().view())?.into_keys().collect();
        let (epoch, members) = self.epoch();
        self.0.origin.hello(&self.0.keys, started, epoch, &members)
    }

    /// Fetches the other members' hellos, and returns whether f+1 of them say that this member has
    /// been removed. They send no blocks to a removed member, so one that missed its removal cannot
    /// learn of it otherwise. It may wait for some seconds.
    pub fn ask_if_removed(&self) -> bool {
        let Shared { origin, keys, peers, .. } = &*self.0;
        let (epoch, members) = self.epoch();
        let says_so = |peer: &&bft::Member| {
            let urls = Listing::of(peer).peer_urls;
            let hello = urls.first().and_then(|url| peers.hello_at(url).ok());
            hello.is_some_and(|hello| origin.is_removed_in(&hello, keys, peer, epoch))
        };
        let others = members.iter().filter(|member| member.id != origin.member_id());
        others.clone().count() < members.len()
            && others.filter(says_so).nth(liars_tolerated(members.len())).is_some()
    }

    /// The current epoch and its members.
    fn epoch(&self) -> (u64, Vec<bft::Member>) {
        let published = self.0.published.lock();
        (published.members_epoch, published.members.clone())
    }

    /// Whether the cluster takes only signed changes, as of the last applied block.
    pub fn requires_signatures(&self) -> bool {
        self.0.outcomes.are_required.load(Relaxed)
    }

    /// Proposes to raise or clear an alarm. The future tells whether that was applied, and needs no
    /// runtime.
    pub fn propose_alarm(&self, alarm: AlarmRequest) -> impl Future<Output = bool> + use<> {
        let request = Request::Command(quorate_etcd_kv::Command::Alarm(alarm).encode());
        let (answerer, answer) = oneshot::channel();
        // With signed requests, the loop announces a full disk instead: see `disk_alarm`.
        if !self.requires_signatures() {
            let submission = Submission { request, answerer, admitted: None };
            self.0.tell(|inbox| inbox.submissions.push(submission));
        }
        async move { matches!(answer.await, Ok(Ok(_))) }
    }

    /// Ends the loop.
    pub fn stop(&self) {
        self.0.tell(|inbox| inbox.stops = true);
    }

    /// Sets the handler of the console's questions. Only the first call has an effect.
    pub fn set_respondent(&self, respondent: Weak<dyn Respondent>) {
        self.0.respondent.get_or_init(|| respondent);
    }

    /// Asks the respondent of a member, which may be this one, and may lie. `None`: no answer came
    /// in time.
    pub async fn question(&self, member: u64, question: Bytes, timeout: Duration) -> Option<Bytes> {
        let number = self.0.next_question.fetch_add(1, Relaxed);
        let (waiter, answer) = oneshot::channel();
        {
            let mut questions = self.0.questions.lock();
            questions.retain(|_, waiter| !waiter.is_closed());
            questions.insert((member, number), waiter);
        }
        self.send_numbered(member, BftChannel::Question, number, &question);
        tokio::time::timeout(timeout, answer).await.ok()?.ok()
    }

    fn respond(&self, to: u64, number: u64, question: &[u8]) {
        if let Some(answer) = examination::answer_peer(self, &self.0.metrics, question) {
            return self.send_numbered(to, BftChannel::Answer, number, &answer);
        }
        let Some(respondent) = self.0.respondent.get().and_then(Weak::upgrade) else { return };
        let handle = self.clone();
        let send =
            move |answer: Bytes| handle.send_numbered(to, BftChannel::Answer, number, &answer);
        respondent.respond(question, Box::new(send));
    }

    fn send_numbered(&self, to: u64, channel: BftChannel, number: u64, body: &[u8]) {
        let body = [&number.to_be_bytes(), body].concat().into();
        if to == self.0.origin.member_id() {
            self.deliver(to, channel, body);
        } else {
            self.0.peers.send(to, channel, body);
        }
    }
}
