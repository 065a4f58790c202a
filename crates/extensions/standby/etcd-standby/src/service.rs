//! Answers the operator's calls.

use std::sync::Arc;

use quorate_etcd_api::{
    backend::{Backend, ServerError},
    standby::{StandbyAnswer, StandbyLayer},
};
use quorate_etcd_kv::standby::{ProbeCall, StandbyCall, StandbyChange, StandbyStatus, StatusCall};

use crate::StandbyDriver;

impl StandbyLayer for StandbyDriver {
    /// The call runs on the driver's thread, which owns the connections to the source.
    fn answer(self: Arc<Self>, call: StandbyCall) -> StandbyAnswer {
        let answering = self.thread.clone().spawn(async move { self.serve(call).await });
        Box::pin(async move { answering.await.unwrap_or(Err(ServerError::Stopped)) })
    }
}

impl StandbyDriver {
    async fn serve(&self, call: StandbyCall) -> Result<StandbyStatus, ServerError> {
        if self.handle.is_witness() {
            return Err(ServerError::Witness);
        }
        self.handle.read_barrier().await?;
        let mut obstacles = None;
        match call {
            StandbyCall::Probe(ProbeCall { learner_urls }) if learner_urls.is_empty() => {
                let record = self.record().unwrap_or_default();
                obstacles = Some(self.rehearsal.foreign_holders(&self.runtime, &record).await);
            }
            StandbyCall::Probe(ProbeCall { learner_urls }) => {
                let source = self.source.clone();
                let source = source.ok_or_else(|| {
                    ServerError::Refused("this member runs without a source".to_owned())
                })?;
                source.recall(&self.record().unwrap_or_default());
                obstacles = Some(source.probe(learner_urls).await);
            }
            StandbyCall::Advance(advance) => {
                self.handle.propose_for_standby(StandbyChange::Advance(advance)).await?;
            }
            StandbyCall::Status(StatusCall { compare: false }) => {}
            StandbyCall::Status(StatusCall { compare: true }) => {
                let refused = |why| ServerError::Refused(format!("no comparison was made: {why}"));
                self.compare().await.map_err(|error| refused(error.text))?;
            }
        }
        let reader = self.handle.reader();
        Ok(StandbyStatus {
            record: reader.standby()?,
            revision: reader.revision(),
            compact_revision: reader.compact_revision(),
            now_ms: self.runtime.wall_ms(),
            takeover_urls: self.handle.takeover_urls(),
            terms: Some(self.rehearsal.terms(&self.handle)),
            obstacles: obstacles.unwrap_or_else(|| self.rehearsal.obstacles()),
            learner_url: self.learner_url().unwrap_or_default().to_owned(),
        })
    }
}
