//! The interface between the follower and a source.

use std::{
    convert::Infallible,
    fmt::{Debug, Display},
    path::PathBuf,
    sync::Arc,
};

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{
    HashKv, RequestError,
    standby::{Fault, FollowedBatch, StandbyChange, StandbyRecord, StandbyRefusal},
};
use quorate_tasks::BoxFuture;

use crate::StandbyDriver;

/// A cluster whose committed log a standby follows.
pub trait Source: Debug + Send + Sync {
    /// The name of its kind, as the record keeps it.
    fn kind(&self) -> &'static str;

    /// Feeds the log to `sink`. Runs on the standby's leader while it follows, and is dropped when
    /// that ends. After an error it is called again.
    fn follow(self: Arc<Self>, sink: Sink) -> BoxFuture<'static, Result<Infallible, SourceError>>;

    /// `HashKV` at `revision` of every voter; with 0, at each one's newest. Any member may call it.
    fn hashes(
        self: Arc<Self>,
        revision: i64,
    ) -> BoxFuture<'static, Result<Vec<SourceHash>, SourceError>>;

    /// Takes what the standby's record knows of the source, before the source is called.
    fn recall(&self, _record: &StandbyRecord) {}

    /// The task that looks for the source's members after a take-over, if this kind has one.
    fn guard(self: Arc<Self>, _sink: Sink) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// This member's peer URL, if a take-over has to add it to the source as a learner.
    fn learner_url(&self) -> Option<&str> {
        None
    }

    /// The reasons why this member could not follow as a learner with these peer URLs.
    fn probe(self: Arc<Self>, _learner_urls: Vec<String>) -> BoxFuture<'static, Vec<String>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

/// The reason why a standby cannot follow now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceError {
    /// Its kind.
    pub fault: Fault,
    /// Its cause and remedy, for the operator.
    pub text: String,
}

/// One voter's answer to [`Source::hashes`].
#[derive(Clone, Debug)]
pub struct SourceHash {
    /// Its member id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its client URLs.
    pub client_urls: Vec<String>,
    /// Its hash, or the reason why it gave none.
    pub hash: Result<HashKv, String>,
}

impl SourceError {
    /// An error of this kind.
    pub fn new(fault: Fault, text: impl Display) -> Self {
        Self { fault, text: format!("{text:#}") }
    }
}

impl From<ServerError> for SourceError {
    fn from(error: ServerError) -> Self {
        if matches!(error, ServerError::Request(RequestError::Standby(StandbyRefusal::OtherSource)))
        {
            Self::new(Fault::OtherSource, error)
        } else if matches!(error, ServerError::Request(RequestError::NoSpace)) {
            Self::new(
                Fault::Local,
                "the standby is out of space: free its disk, or raise its quota with `quorate ctl settings set quota-backend-bytes SIZE`",
            )
        } else {
            Self::new(Fault::Local, format_args!("the standby cannot commit: {error}"))
        }
    }
}

/// The standby, as a source sees it.
#[derive(Clone, Debug)]
pub struct Sink(pub(crate) Arc<StandbyDriver>);

impl Sink {
    /// The standby's record, as this member has applied it.
    pub fn record(&self) -> StandbyRecord {
        self.0.record().unwrap_or_default()
    }

    /// The file into which a base is downloaded.
    pub fn base_path(&self) -> PathBuf {
        self.0.base_path.clone()
    }

    /// Commits a batch, and returns once this member has applied it.
    ///
    /// # Errors
    /// It was not committed, does not continue at the position, or has halted the standby.
    pub async fn apply(&self, batch: FollowedBatch) -> Result<(), SourceError> {
        self.0.commit(StandbyChange::Follow(batch)).await
    }

    /// Admits `bytes` of a download, which must leave the disk its reserve.
    ///
    /// # Errors
    /// The standby is out of space.
    pub fn check_room(&self, bytes: usize) -> Result<(), SourceError> {
        Ok(self.0.handle.check_room_for_standby(bytes)?)
    }

    /// Stops following for good, and returns the error with which the source ends.
    pub async fn halt(&self, why: String) -> SourceError {
        let ended = SourceError::new(Fault::OtherSource, &why);
        self.0.commit(StandbyChange::Halt(why)).await.err().unwrap_or(ended)
    }

    /// Merges the bbolt file at [`Sink::base_path`] into the standby, and removes it. `index` is
    /// the entry that it stands for, if the source names one. Returns the new position.
    ///
    /// # Errors
    /// The file is damaged, or does not continue the standby's history; those of [`Sink::apply`].
    pub async fn load_base(&self, source_id: u64, index: Option<u64>) -> Result<u64, SourceError> {
        let loaded = self.0.load_base(source_id, index).await;
        self.0.remove_base();
        loaded
    }

    /// Notes that the source was heard, with its commit index. That clears any fault.
    pub fn observe(&self, source_index: u64, version: &str, learner_id: u64) {
        self.0.link.lock().heard_ms = self.0.runtime.wall_ms();
        self.repeat_observation(source_index, version, learner_id);
    }

    /// As [`Sink::observe`], but with what an earlier contact has told.
    pub(crate) fn repeat_observation(&self, source_index: u64, version: &str, learner_id: u64) {
        let mut link = self.0.link.lock();
        (link.source_index, link.learner_id, link.fault) = (source_index, learner_id, None);
        version.clone_into(&mut link.version);
    }

    /// Reports a fault that does not end the exchange, until the next [`Sink::observe`].
    pub fn report(&self, fault: SourceError) {
        self.0.link.lock().fault = Some(fault);
    }
}
