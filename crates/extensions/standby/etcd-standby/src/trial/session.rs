//! Follows one member of etcd as its client: a watch of all keys, and a poll every second.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use quorate_dial::grpc::CallError;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    Command, ReadError, Reader,
    feed::FeedPosition,
    standby::{Fault, FollowedBatch, FollowedEntry},
};
use quorate_etcd_learner::Release;
use quorate_etcd_proto::etcdserverpb as pb;
use tokio::time::{Instant, timeout_at};

use super::{
    TrialSource, is_exact,
    polls::{self, Polls},
    revisions::{Revision, Revisions},
    takes_over,
};
use crate::{Sink, SourceError, client::Member};

/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A watch that brings nothing for this long, although etcd is ahead, is opened anew.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(30);
/// The most responses that are taken at once, of those that HTTP/2's window has let in.
const RESPONSES_AT_ONCE: usize = 4096;
/// The bytes of commands in one batch, which a single revision may exceed.
const BATCH_BYTES: usize = 1 << 20;

/// Why a member is not followed any further.
#[derive(Debug)]
pub(super) enum End {
    /// etcd lists the learner, and its log may continue the state.
    Listed,
    /// No watch can continue the state. The member has applied all that the standby has.
    NeedsBase(Box<Member>),
    /// etcd has other users, which only a base can carry. A watch can continue without it.
    NeedsUsers(Box<Member>),
    /// The member failed, and another may not.
    Failed(anyhow::Error),
    /// The URL leads to another cluster, and another URL may not.
    OtherCluster(SourceError),
    /// No other member would help.
    Refused(SourceError),
    /// etcd has another history.
    Diverged(String),
}

impl From<anyhow::Error> for End {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<SourceError> for End {
    fn from(error: SourceError) -> Self {
        Self::Refused(error)
    }
}

impl From<ReadError> for End {
    fn from(error: ReadError) -> Self {
        Self::Refused(SourceError::new(Fault::Local, error))
    }
}

/// The progress of etcd, as of a linearizable read.
#[derive(Clone, Copy, Debug)]
struct Head {
    revision: i64,
    index: u64,
}

pub(super) struct Session<'a> {
    source: &'a TrialSource,
    sink: &'a Sink,
    member: Member,
    /// The position after this session's last batch. A former leader's batch may still arrive,
    /// and must make the next one fail.
    position: u64,
}

impl<'a> Session<'a> {
    /// Sets `has_followed` once a watch has lasted until a poll that succeeded. `follows_base`: a
    /// base has just shown that etcd continues the standby's history.
    pub(super) async fn run(
        source: &'a TrialSource,
        sink: &'a Sink,
        url: &str,
        follows_base: bool,
        has_followed: &mut bool,
    ) -> Result<Infallible, End> {
        let member = source.port.member(url).await?;
        let mut session = Self { source, sink, member, position: sink.record().position };
        session.look().await?;
        if !sink.record().is_loaded() {
            return Err(session.needs_base());
        }
        // Marked first, the state is never taken for exact while a change is on its way to it.
        session.apply(Vec::new(), 0).await?;
        // The standby's last revision comes again, and shows whether the histories have branched.
        // It may be the one that was too large for a watch.
        let revision = session.reader().revision();
        let revisions = if follows_base { Revisions::after(revision) } else { revision.into() };
        session.watch(revisions, has_followed).await
    }

    fn reader(&self) -> Reader {
        self.sink.0.handle.reader()
    }

    fn needs_base(&self) -> End {
        End::NeedsBase(self.member.clone().into())
    }

    /// Checks that the member continues the standby's history, and does not list the learner.
    async fn look(&self) -> Result<Head, End> {
        let Member { url, version, cluster_id, .. } = &self.member;
        let record = self.sink.record();
        let own_revision = self.reader().revision();
        if ![0, *cluster_id].contains(&record.source_id) {
            let text = format!(
                "the standby has the data of cluster {:x}, and etcd is cluster {cluster_id:x} at {url}: correct --standby-etcd-client-urls. If etcd was restored, save a snapshot here, then start a new standby",
                record.source_id
            );
            return Err(End::OtherCluster(SourceError::new(Fault::OtherSource, text)));
        }
        // A snapshot of 3.4 may name an earlier index than it holds.
        if Release::parse(version).is_none() || version.starts_with("3.4.") {
            let text = format!(
                "{url} runs etcd {version}, and a standby follows 3.5 to 3.7 as a client: for 3.4, remove --standby-etcd-client-urls and add the learner by hand"
            );
            return Err(SourceError::new(Fault::Unsupported, text).into());
        }
        let revision = polls::revision(&self.member).await?;
        let head = Head { revision, index: self.member.status().await?.raft_index };
        if head.revision < own_revision || head.index < record.position {
            return Err(End::Diverged(format!(
                "{url} has committed less than the standby holds, as after a restore. This standby may have writes that etcd has lost: save a snapshot here, then start a new standby"
            )));
        }
        let members = self.member.members(false).await?;
        self.source.port.note_urls(members.iter().flat_map(|it| &it.client_ur_ls));
        let own_url = &self.source.learner_url;
        if members.iter().any(|it| it.name.is_empty() && it.peer_ur_ls.contains(own_url)) {
            return Err(if is_exact(&record) { End::Listed } else { self.needs_base() });
        }
        self.refuse_if_taking_over()?;
        Ok(head)
    }

    fn refuse_if_taking_over(&self) -> Result<(), SourceError> {
        let text =
            "etcd has lost the learner during a take-over: run `quorate ctl standby go-back`";
        let is_refused = takes_over(&self.sink.record());
        if is_refused { Err(SourceError::new(Fault::NotMember, text)) } else { Ok(()) }
    }

    async fn watch(
        &mut self,
        mut revisions: Revisions,
        has_followed: &mut bool,
    ) -> Result<Infallible, End> {
        let call = self.member.watch(revisions.request()).await?;
        // A read that a poll interrupts goes on within the stream.
        let responses = stream::unfold(Some(call), |call| async {
            let mut call = call?;
            let response = call.next::<pb::WatchResponse>().await;
            let call = response.is_ok().then_some(call);
            Some((response, call))
        });
        let mut responses = std::pin::pin!(responses.ready_chunks(RESPONSES_AT_ONCE));
        let mut polls = Polls::default();
        let mut heard = Instant::now();
        loop {
            let due = Instant::now() + POLL_INTERVAL;
            while Instant::now() < due
                && let Ok(arrived) = timeout_at(due, responses.next()).await
            {
                let mut whole = Vec::new();
                for response in arrived.ok_or_else(|| anyhow!("the watch has ended"))? {
                    let response = match response {
                        Err(CallError::TooLarge(_)) => return Err(self.needs_base()),
                        response => response.map_err(anyhow::Error::from)?,
                    };
                    if response.canceled && response.compact_revision == 0 {
                        return Err(anyhow!("watch: {}", response.cancel_reason).into());
                    }
                    let Some(more) = revisions.take(response) else {
                        return Err(self.needs_base());
                    };
                    whole.extend(more);
                }
                self.apply_revisions(whole).await?;
                heard = Instant::now();
            }
            if self.poll(&mut polls).await? {
                heard = Instant::now();
            } else if heard.elapsed() > WATCH_SILENCE_MAX {
                return Err(anyhow!("the watch is silent").into());
            }
            self.source.port.pacing.lock().note_progress();
            *has_followed = true;
        }
    }

    /// Reports the lag, and applies what no watch shows. Returns whether there is no lag.
    async fn poll(&mut self, polls: &mut Polls) -> Result<bool, End> {
        let head = self.look().await?;
        let reader = self.reader();
        let lag = head.revision.abs_diff(reader.revision());
        let commands = polls.changes(&self.member, &reader, head.index).await?;
        let revision = reader.revision();
        if !commands.is_empty() {
            self.apply(commands.iter().map(|it| entry(it, revision)).collect(), 0).await?;
        }
        self.sink.observe(self.position + lag, &self.member.version, 0);
        if polls.has_other_users() {
            let users = self.source.users.lock();
            if let Some(failure) = users.failure() {
                self.sink.report(failure.clone());
            }
            if users.is_due(self.source.port.runtime.now(), polls.lacks_auth()) {
                return Err(End::NeedsUsers(self.member.clone().into()));
            }
        }
        Ok(lag == 0)
    }

    async fn apply_revisions(&mut self, mut revisions: Vec<Revision>) -> Result<(), End> {
        let reader = self.reader();
        if revisions.first().is_some_and(|it| it.number == reader.revision())
            && !revisions.remove(0).is_in(&reader)?
        {
            // The base's merge judges, by more changes than these.
            return Err(self.needs_base());
        }
        let mut unknown = BTreeSet::new();
        for id in revisions.iter().flat_map(Revision::leases).collect::<BTreeSet<_>>() {
            unknown.extend(reader.lease(id)?.is_none().then_some(id));
        }
        let grants = polls::grants(&self.member, &Vec::from_iter(unknown)).await?;
        let mut entries: Vec<_> = grants.iter().map(|it| entry(it, reader.revision())).collect();
        drop(reader);
        let mut bytes = 0;
        let mut count = 0;
        let mut revisions = revisions.into_iter().peekable();
        while let Some(revision) = revisions.next() {
            let number = revision.number;
            let next = entry(&revision.into_command().ok_or_else(|| self.needs_base())?, number);
            (bytes, count) = (bytes + next.command.len(), count + 1);
            entries.push(next);
            if bytes >= BATCH_BYTES || revisions.peek().is_none() {
                self.apply(std::mem::take(&mut entries), count).await?;
                (bytes, count) = (0, 0);
            }
        }
        Ok(())
    }

    /// Commits entries that make so many revisions.
    async fn apply(&mut self, mut entries: Vec<FollowedEntry>, revisions: u64) -> Result<(), End> {
        self.refuse_if_taking_over()?;
        if !self.sink.0.leads() {
            return Err(SourceError::new(Fault::Local, "this member no longer leads").into());
        }
        let after_index = self.position;
        for entry in &mut entries {
            entry.index = after_index + 1;
        }
        let last_index = after_index + revisions;
        let batch = FollowedBatch {
            source_id: self.member.cluster_id,
            after_index,
            last_index,
            entries,
            feed_position: Some(FeedPosition { index: last_index, ..FeedPosition::default() }),
            ..FollowedBatch::default()
        };
        self.sink.apply(batch).await?;
        self.position = last_index;
        Ok(())
    }
}

/// The standby halts unless the command leads to `revision`.
fn entry(command: &Command, revision: i64) -> FollowedEntry {
    FollowedEntry { revision, command: command.encode(), ..FollowedEntry::default() }
}
