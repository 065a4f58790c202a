//! The exchange of Raft messages with etcd, while this member leads the standby.
//!
//! It opens a stream to every member, since any may lead, and posts its responses. Messages go
//! into the [`Learner`] as they arrive, so a slow standby never holds up a connection of etcd.

use std::{
    convert::Infallible,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use hyper::{Request, http::request::Builder};
use parking_lot::Mutex;
use prost::Message as _;
use quorate_etcd_client::cause;
use quorate_etcd_kv::standby::{Fault, FollowedBatch, FollowedEntry};
use quorate_etcd_learner::{Entry, Learner, Message, Release, translate};
use tokio::{
    sync::Notify,
    task::{JoinSet, spawn_blocking},
    time::{sleep, timeout},
};

use super::{
    EtcdSource,
    cluster::{Cluster, Member},
    listener::Inbox,
    peer::{ANSWER_TIMEOUT, BodyReader, Peer},
};
use crate::{Sink, Source, SourceError};

/// One tick of the learner.
const TICK: Duration = Duration::from_millis(25);
/// A leader that is silent for this many ticks, 5 s, is reported.
const SILENT_TICKS_MAX: u32 = 200;
/// How often the members and their releases are listed.
const LISTING_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a member is dialled again.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);
/// etcd writes to an idle stream every 1.7 s.
const STREAM_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The bytes of entries in one batch, which a single entry may exceed.
const BATCH_BYTES: usize = 1 << 20;
/// The pause after a batch, which makes the next one larger and so saves syncs and responses.
const BATCH_PAUSE: Duration = Duration::from_millis(2);

/// The fault of a standby that has left etcd. The record keeps it across restarts, so its
/// beginning is part of the stored format: see [`cause::is_promoted_standby`].
const HAS_LEFT: &str = "etcd promoted the standby, which is no full member and so has removed itself: stop whatever promotes learners, as k3s and RKE2 do, before you add it again";

/// The state of one exchange. A change of the source's members or release starts another.
#[derive(Debug)]
pub(super) struct Session {
    source: Arc<EtcdSource>,
    sink: Sink,
    cluster: Cluster,
    own: Member,
    release: Release,
    learner: Mutex<Learner>,
    /// The index of a snapshot that waits in its file.
    snapshot: Mutex<Option<u64>>,
    has_entries: Notify,
    has_responses: Notify,
}

impl Session {
    pub(super) async fn run(
        source: Arc<EtcdSource>,
        sink: Sink,
    ) -> Result<Infallible, SourceError> {
        loop {
            let session = Arc::new(Self::begin(Arc::clone(&source), sink.clone()).await?);
            *source.session.lock() = Arc::downgrade(&session) as _;
            let mut streams = JoinSet::new();
            for member in session.cluster.others(&source) {
                streams.spawn(Arc::clone(&session).keep_stream(member.clone()));
            }
            let exchange = async {
                tokio::select! {
                    never = session.respond() => match never {},
                    halted = session.tick() => Err(halted),
                    changed = session.await_change() => changed,
                }
            };
            session.apply_until(exchange).await?;
        }
    }

    async fn begin(source: Arc<EtcdSource>, sink: Sink) -> Result<Self, SourceError> {
        source.recall(&sink.record());
        let cluster = Cluster::list(&source).await?;
        let record = sink.record();
        if record.is_watched() {
            let text = "the standby has followed etcd as a client, and needs a snapshot from its client port: give every member --standby-etcd-client-urls";
            return Err(SourceError::new(Fault::Unsupported, text));
        }
        sink.0.link.lock().peer_urls = cluster.peer_urls(&source);
        let release = cluster.release(&source).await?;
        let seen = record.observation.unwrap_or_default();
        let has_left =
            source.was_promoted.load(Relaxed) || cause::is_promoted_standby(&seen.fault_text);
        let own = cluster.own(&source).cloned().map_err(|error| {
            if has_left { SourceError::new(Fault::NotMember, HAS_LEFT) } else { error }
        })?;
        let is_added_again = record.position > 0 && ![0, own.id].contains(&seen.learner_id);
        if is_added_again
            && cluster.has_forgotten(&source, seen.learner_id, own.id, release).await?
        {
            let why = format!(
                "etcd never had the learner {:x} that this standby was, so it was restored or has started over",
                seen.learner_id
            );
            return Err(sink.halt(why).await);
        }
        if own.is_learner {
            source.was_promoted.store(false, Relaxed);
            sink.check_room(0)?;
        }
        let mut learner = Learner::new(own.id, record.position);
        learner.set_position_term(record.position_term);
        learner.set_promoted(!own.is_learner);
        let mut voters = cluster.members.iter().filter(|it| !it.is_learner && it.id != own.id);
        if let (Some(sole), None) = (voters.next(), voters.next()) {
            learner.set_sole_voter(sole.id);
        }
        if record.loading.is_some() {
            learner.require_snapshot();
        }
        Ok(Self {
            source,
            sink,
            cluster,
            own,
            release,
            learner: Mutex::new(learner),
            snapshot: Mutex::default(),
            has_entries: Notify::new(),
            has_responses: Notify::new(),
        })
    }

    /// Applies what arrives until `exchange` ends. A batch or a snapshot is not abandoned for that.
    async fn apply_until(
        &self,
        exchange: impl Future<Output = Result<(), SourceError>>,
    ) -> Result<(), SourceError> {
        let mut exchange = std::pin::pin!(exchange);
        loop {
            tokio::select! {
                ended = &mut exchange => return ended,
                () = self.has_entries.notified() => {}
            }
            let mut applying = std::pin::pin!(self.apply_next());
            tokio::select! {
                ended = &mut exchange => return applying.await.and(ended),
                applied = &mut applying => applied?,
            }
        }
    }

    async fn apply_next(&self) -> Result<(), SourceError> {
        let snapshot = *self.snapshot.lock();
        if snapshot.is_some() {
            let loaded = self.sink.load_base(self.cluster.id, snapshot).await;
            let position = loaded.inspect_err(|error| self.source.fail_snapshot(error.clone()))?;
            self.source.silence.lock().reset();
            *self.snapshot.lock() = None;
            self.learner.lock().loaded(position);
        } else {
            let entries = self.learner.lock().committed(BATCH_BYTES);
            let Some(batch) = self.batch(entries).await? else { return Ok(()) };
            let position = batch.last_index;
            self.sink.apply(batch).await?;
            self.learner.lock().applied(position);
            *self.source.snapshot_failure.lock() = None;
        }
        self.has_responses.notify_one();
        self.has_entries.notify_one();
        sleep(BATCH_PAUSE).await;
        Ok(())
    }

    /// Translates on another thread, since hashing a password takes long.
    async fn batch(&self, entries: Vec<Entry>) -> Result<Option<FollowedBatch>, SourceError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(None) };
        let after_index = first.index - 1;
        let last_index = last.index;
        let last_term = if self.sink.0.records_source_details() { last.term } else { 0 };
        let release = self.release;
        let members = self.cluster.others(&self.source).count();
        let cost = self.sink.0.bcrypt_cost;
        let translated = spawn_blocking(move || commands(&entries, release, members, cost)).await;
        Ok(Some(FollowedBatch {
            feed_position: None,
            source_id: self.cluster.id,
            after_index,
            last_index,
            last_term,
            etcd_rules: Some(release.rules()),
            entries: translated.map_err(|error| SourceError::new(Fault::Local, error))??,
        }))
    }

    fn identified(&self, request: Builder) -> Builder {
        self.cluster.identified(request, self.own.id, self.release)
    }

    async fn keep_stream(self: Arc<Self>, member: Member) -> Infallible {
        loop {
            let Err(error) = self.read_stream(&member).await;
            tracing::debug!(error = format!("{error:#}"), "a stream from etcd has ended");
            sleep(REDIAL_PAUSE).await;
        }
    }

    async fn read_stream(&self, member: &Member) -> Result<Infallible> {
        let mut peer = Peer::connect(&member.peer_urls, self.source.tls.as_ref()).await?;
        let request = Request::get(format!("/raft/stream/message/{:x}", self.own.id));
        let request = self.identified(request).header("x-raft-to", format!("{:x}", member.id));
        let response = timeout(ANSWER_TIMEOUT, peer.begin(request, Bytes::new())).await??;
        let mut stream = BodyReader::new(response.into_body(), STREAM_SILENCE_MAX);
        loop {
            self.receive(stream.message().await?);
            // A buffer full of messages must not keep the other tasks waiting.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Posts the learner's responses. A lost one is made anew when the leader asks again.
    async fn respond(&self) -> Infallible {
        let mut open: Option<(u64, Peer)> = None;
        loop {
            if self.source.is_silent() && !self.learner.lock().is_promoted() {
                sleep(TICK).await;
                continue;
            }
            let response = self.learner.lock().next_response();
            let Some(response) = response else {
                self.has_responses.notified().await;
                continue;
            };
            let known = open.take().filter(|(id, _)| *id == response.to).map(|(_, peer)| peer);
            match self.post(known, &response).await {
                Ok(peer) => open = Some((response.to, peer)),
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "failed to respond to etcd");
                    sleep(TICK).await;
                }
            }
        }
    }

    async fn post(&self, known: Option<Peer>, response: &Message) -> Result<Peer> {
        let leader = self.cluster.members.iter().find(|member| member.id == response.to);
        let urls = leader.map_or(&[][..], |leader| &leader.peer_urls);
        let mut peer = match known {
            Some(peer) => peer,
            None => Peer::connect(urls, self.source.tls.as_ref()).await?,
        };
        let request = self.identified(Request::post("/raft"));
        peer.ask(request, response.encode_to_vec().into(), ANSWER_TIMEOUT).await?;
        Ok(peer)
    }

    /// Keeps the time and the report, until it has to halt the standby.
    async fn tick(&self) -> SourceError {
        let version = self.release.to_string();
        let mut was_heard = false;
        while !self.learner.lock().has_other_log() {
            sleep(TICK).await;
            let mut learner = self.learner.lock();
            let is_heard = learner.silent_ticks() == 0 && learner.knows_leader();
            was_heard |= is_heard;
            learner.tick();
            self.has_responses.notify_one();
            if learner.is_promoted() && !self.source.was_promoted.swap(true, Relaxed) {
                tracing::error!("the standby was promoted, and asks etcd to remove it");
            }
            let fault = self.fault(&learner);
            // An earlier fault stands until a leader is heard.
            if is_heard {
                self.sink.observe(learner.source_commit(), &version, self.own.id);
            } else if was_heard {
                self.sink.repeat_observation(learner.source_commit(), &version, self.own.id);
            }
            if let Some(fault) = fault {
                self.sink.report(fault);
            }
        }
        let why =
            "etcd has committed fewer or other entries than the standby holds, as after a restore";
        self.sink.halt(why.to_owned()).await
    }

    fn fault(&self, learner: &Learner) -> Option<SourceError> {
        let id = self.own.id;
        let (fault, text) = if learner.is_promoted() {
            (Fault::Promoted, format!("etcd counts the standby, its member {id:x}, as a voter"))
        } else if learner.has_lost_entries() {
            let text = format!(
                "etcd's leader holds acknowledgements of entries that this standby lacks: remove the member {id:x} from etcd, and add it again"
            );
            (Fault::LostEntries, text)
        } else if let Some(failure) = &*self.source.snapshot_failure.lock() {
            return Some(failure.clone());
        } else if learner.silent_ticks() > SILENT_TICKS_MAX {
            (Fault::Unreachable, "no leader of etcd is heard".to_owned())
        } else {
            return None;
        };
        Some(SourceError { fault, text })
    }

    /// Returns when the source's members or its release have changed.
    async fn await_change(&self) -> Result<(), SourceError> {
        loop {
            sleep(LISTING_INTERVAL).await;
            let cluster = match Cluster::list(&self.source).await {
                Ok(cluster) => cluster,
                Err(error) if error.fault == Fault::OtherSource => return Err(error),
                // The silence of the leader shows an outage.
                Err(_) => continue,
            };
            let has_other_rules = match cluster.release(&self.source).await {
                Ok(release) => release != self.release,
                Err(error) if error.fault == Fault::Unsupported => return Err(error),
                Err(_) => false,
            };
            if has_other_rules || cluster != self.cluster {
                return Ok(());
            }
        }
    }
}

fn commands(
    entries: &[Entry],
    release: Release,
    members: usize,
    bcrypt_cost: u32,
) -> Result<Vec<FollowedEntry>, SourceError> {
    let hash = |password: &str| bcrypt::hash(password, bcrypt_cost).ok();
    let mut followed = Vec::with_capacity(entries.len());
    for entry @ &Entry { index, .. } in entries {
        let command = translate(entry, release, members, &hash).map_err(|error| {
            SourceError::new(Fault::Unsupported, format!("entry {index} of etcd's log: {error}"))
        })?;
        followed.extend(command.map(|command| FollowedEntry { index, command, ..<_>::default() }));
    }
    Ok(followed)
}

impl Inbox for Session {
    fn cluster_id(&self) -> u64 {
        self.cluster.id
    }

    fn receive(&self, message: Message) {
        self.learner.lock().receive(message);
        self.has_entries.notify_one();
        self.has_responses.notify_one();
    }

    fn snapshot_path(&self) -> Option<PathBuf> {
        let is_welcome = self.snapshot.lock().is_none() && !self.source.is_silent();
        is_welcome.then(|| self.sink.base_path())
    }

    fn check_room(&self, bytes: usize) -> Result<()> {
        self.sink.check_room(bytes).map_err(|error| anyhow!(error.text))
    }

    fn receive_snapshot(&self, outcome: Result<Message>) -> bool {
        if let Err(error) = &outcome {
            let text = format!("etcd's snapshot was dropped: {error:#}");
            self.source.fail_snapshot(SourceError::new(Fault::Local, text));
        } else {
            *self.source.snapshot_failure.lock() = None;
        }
        let wanted = outcome.ok().filter(|message| self.learner.lock().receive_snapshot(message));
        *self.snapshot.lock() = wanted.as_ref().and_then(Message::snapshot_index);
        self.has_entries.notify_one();
        self.has_responses.notify_one();
        wanted.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_fault_of_a_promoted_standby_is_recognized() {
        assert!(cause::is_promoted_standby(HAS_LEFT));
    }
}
