//! An etcd cluster as a source that has the standby as a client, and as a learner only for the
//! take-over.
//!
//! The standby follows as a learner exactly while etcd lists it; the take-over's command adds and
//! removes it. A watch shows neither indices nor every change, so a
//! [watched](StandbyRecord::is_watched) state is never continued from etcd's log. A base comes
//! first, which names its index and replaces leases, users and alarms.
//!
//! While it watches, the position counts one entry for each revision. So it never passes etcd's
//! index, and a base that is taken after the learner's addition lies beyond it.
//!
//! - `session`: the exchange with one member; `revisions`: a watch's events as commands;
//! - `polls`: the changes that no watch shows; `users`: when a change of users is fetched.

mod polls;
mod revisions;
mod session;
mod users;

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use crate::{LearnerConfig, TrialConfig};
use parking_lot::Mutex;
use quorate_dial::grpc::Code;
use quorate_etcd_kv::{
    FEATURE_LEVEL_PROMISES,
    standby::{Fault, StandbyRecord, TakeoverStage},
};
use quorate_tasks::{BoxFuture, Runtime};
use quorate_tls::Tls;

use self::{
    session::{End, Session},
    users::UserFetches,
};
use crate::{
    Sink, Source, SourceError, SourceHash,
    client::{ClientPort, GrpcDialer, Member, Server, code},
    etcd::EtcdSource,
};

/// The pause before the peer port is asked for the learner, which some member may not know yet.
const JOIN_PAUSE: Duration = Duration::from_millis(100);

/// An etcd cluster, by both of its ports.
#[derive(Debug)]
pub(crate) struct TrialSource {
    port: Arc<ClientPort>,
    learner: Arc<EtcdSource>,
    learner_url: String,
    users: Mutex<UserFetches>,
}

impl TrialSource {
    /// Opens the learner's port, on the current runtime.
    pub(crate) fn open(
        runtime: &Runtime,
        config: LearnerConfig,
        peer_tls: Option<Arc<Tls>>,
        TrialConfig { port, tls }: TrialConfig,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            port: ClientPort::new(Server::Etcd, runtime, port, Arc::new(GrpcDialer(tls))),
            learner_url: config.advertised_url.clone(),
            learner: EtcdSource::open(runtime, config, peer_tls)?,
            users: Mutex::default(),
        }))
    }

    async fn run(&self, sink: Sink) -> Result<Infallible, SourceError> {
        if !sink.0.records_source_details() {
            let text = format!(
                "--standby-etcd-client-urls needs feature level {FEATURE_LEVEL_PROMISES}: start all members, and see `quorate ctl upgrade status`"
            );
            return Err(SourceError::new(Fault::Local, text));
        }
        let mut was_listed = false;
        loop {
            // The peer port comes first, since only it answers while etcd has no quorum.
            if is_exact(&sink.record()) {
                let Err(error) = Arc::clone(&self.learner).follow(sink.clone()).await;
                let record = sink.record();
                let is_learners = was_listed && error.fault != Fault::NotMember;
                if is_learners || takes_over(&record) || !record.halt.is_empty() {
                    return Err(error);
                }
            }
            self.follow_until_listed(&sink).await?;
            was_listed = true;
            self.port.runtime.sleep(JOIN_PAUSE).await;
        }
    }

    /// Tries each member in turn. Returns when etcd lists the learner, and a base is loaded.
    async fn follow_until_listed(&self, sink: &Sink) -> Result<(), SourceError> {
        let mut has_base = false;
        'round: loop {
            let mut failures = Vec::new();
            let mut other = None;
            let follows_base = std::mem::take(&mut has_base);
            let mut fault = Fault::Unreachable;
            for url in self.port.urls() {
                let mut has_followed = false;
                let Err(end) =
                    Session::run(self, sink, &url, follows_base, &mut has_followed).await;
                match end {
                    End::Listed => return Ok(()),
                    End::Refused(error) => return Err(error),
                    End::Diverged(why) => return Err(sink.halt(why).await),
                    End::OtherCluster(error) => other = other.or(Some(error)),
                    End::NeedsBase(member) => {
                        self.port.await_turn().await;
                        self.take_base(&member, sink).await?;
                        has_base = true;
                        continue 'round;
                    }
                    End::NeedsUsers(member) => {
                        has_base = self.take_users(&member, sink).await?;
                        continue 'round;
                    }
                    // It may only need a new token.
                    End::Failed(_) if has_followed => continue 'round,
                    End::Failed(error) => {
                        if is_denial(&error) {
                            fault = Fault::Local;
                        }
                        failures.push(format!("{url}: {error:#}"));
                    }
                }
            }
            let text = format!("no member of etcd serves the standby: {}", failures.join("; "));
            return Err(other.unwrap_or_else(|| SourceError::new(fault, text)));
        }
    }

    async fn take_base(&self, member: &Member, sink: &Sink) -> Result<(), SourceError> {
        sink.check_room(0)?;
        match self.port.take_base(member, sink).await {
            // Only a whole state can prove that the base has another history.
            Err(error) if error.fault == Fault::OtherSource && sink.record().is_loaded() => {
                Err(sink.halt(error.text).await)
            }
            taken => taken.map(drop),
        }
    }

    /// Returns whether a base was loaded. A failure must not keep the standby from the keys.
    async fn take_users(&self, member: &Member, sink: &Sink) -> Result<bool, SourceError> {
        let began = self.port.runtime.now();
        let taken = self.take_base(member, sink).await;
        self.users.lock().note(began, self.port.runtime.now(), taken.clone().err());
        match taken {
            Err(error) if error.fault == Fault::Local && sink.record().is_loaded() => {
                sink.0.remove_base();
                Ok(false)
            }
            taken => taken.map(|()| true),
        }
    }
}

/// Whether etcd has refused the standby's user. Unlike an outage, that is retried ever more rarely,
/// since each login makes etcd hash a password.
fn is_denial(error: &anyhow::Error) -> bool {
    let denials = [Code::InvalidArgument, Code::PermissionDenied, Code::Unauthenticated];
    code(error).is_some_and(|code| denials.contains(&code))
}

/// Whether the state is etcd's at the position, so that its log may continue it.
fn is_exact(record: &StandbyRecord) -> bool {
    record.is_loaded() && !record.is_watched()
}

/// Whether the record's fence counts. A watch would not show that it was lifted.
fn takes_over(record: &StandbyRecord) -> bool {
    !matches!(record.stage(), TakeoverStage::Following | TakeoverStage::Returning)
}

impl Source for TrialSource {
    fn kind(&self) -> &'static str {
        self.learner.kind()
    }

    fn follow(self: Arc<Self>, sink: Sink) -> BoxFuture<'static, Result<Infallible, SourceError>> {
        Box::pin(async move { self.run(sink).await })
    }

    /// A forced take-over takes an error for the loss of etcd, so both ports must fail.
    fn hashes(
        self: Arc<Self>,
        revision: i64,
    ) -> BoxFuture<'static, Result<Vec<SourceHash>, SourceError>> {
        Box::pin(async move {
            match self.port.hashes_of_voters(revision).await {
                Err(error) => Arc::clone(&self.learner).hashes(revision).await.or(Err(error)),
                hashes => hashes,
            }
        })
    }

    fn recall(&self, record: &StandbyRecord) {
        self.learner.recall(record);
        *self.port.recorded_id.lock() = record.source_id;
        let compared = record.comparison.iter().flat_map(|it| &it.members);
        self.port.note_urls(compared.flat_map(|it| &it.client_urls));
    }

    fn guard(self: Arc<Self>, sink: Sink) -> Option<BoxFuture<'static, ()>> {
        Arc::clone(&self.learner).guard(sink)
    }

    fn learner_url(&self) -> Option<&str> {
        Some(&self.learner_url)
    }

    fn probe(self: Arc<Self>, learner_urls: Vec<String>) -> BoxFuture<'static, Vec<String>> {
        Arc::clone(&self.learner).probe(learner_urls)
    }
}

#[cfg(test)]
mod tests {
    use quorate_dial::grpc::CallError;

    use super::*;

    #[test]
    fn wrong_password_is_no_outage() {
        let denies = |code| {
            let error = anyhow::Error::from(CallError::Status { code, message: String::new() });
            is_denial(&error.context("log in"))
        };
        assert_eq!([Code::InvalidArgument, Code::Unavailable].map(denies), [true, false]);
    }
}
