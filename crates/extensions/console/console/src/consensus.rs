//! The consensus mode's figures, evidence, counters and keys. `quorate ctl audit` makes the same
//! calls as the page.

use std::{fmt::Debug, sync::Arc};

use quorate_etcd_api::{ConsoleVisitor, backend::Backend};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::{Console, calls::audit};

/// The most concurrent calls about the consensus mode. A receipt waits for the next batch.
pub(crate) const CONSENSUS_CALLS_MAX: usize = 16;

/// A call about the consensus mode.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub enum ConsensusCall {
    /// The `mode`, and the lists `notes`, `figures`, `evidence`, `counters` and `keys`.
    Status,
    /// Like `Status`, once the mode is fixed in the replicated state.
    Ready,
    /// The statements that the member keeps.
    Statements,
    /// The receipt for the write that made this revision.
    Receipt(i64),
    /// Reads the member's key files again, and registers the key.
    RotateKey,
    /// Registers this revocation, given as PEM.
    RevokeKey(String),
    /// Switches certified commits on.
    CertifyCommits,
}

impl ConsensusCall {
    pub(crate) fn needs_root(&self) -> bool {
        !matches!(self, Self::Status | Self::Ready | Self::Receipt(_))
    }
}

/// A mode of consensus other than plain Raft.
pub trait ConsensusSource: Debug + Send + Sync {
    /// Answers a call; it may block for seconds. The role `root` has been checked for all calls but
    /// `Status`, `Ready` and `Receipt`.
    fn answer(&self, call: ConsensusCall, visitor: &ConsoleVisitor) -> Result<Value, Status>;
}

impl Console {
    /// Shows this mode in place of plain Raft. Only the first call has an effect.
    pub fn attach_consensus(&self, source: Arc<dyn ConsensusSource>) {
        self.consensus.get_or_init(|| source);
    }

    pub(crate) async fn answer_consensus(
        self: Arc<Self>,
        call: ConsensusCall,
        visitor: ConsoleVisitor,
    ) -> Result<Value, Status> {
        let Some(source) = self.consensus.get().cloned() else {
            if call != ConsensusCall::Status {
                return Err(Status::failed_precondition("this needs --consensus accountable"));
            }
            let committed = self.handle.status().commit_index.to_string();
            return Ok(json!({
                "mode": "raft",
                "notes": ["Members trust each other: nothing is signed."],
                "figures": [{ "name": "Committed index", "value": committed }],
                "evidence": [], "counters": [], "keys": [],
            }));
        };
        let answer = move || {
            let subject = match call {
                ConsensusCall::RotateKey => Some("audit rotate-key"),
                ConsensusCall::RevokeKey(_) => Some("audit revoke-key"),
                ConsensusCall::CertifyCommits => Some("audit certify-commits"),
                ConsensusCall::Status
                | ConsensusCall::Ready
                | ConsensusCall::Statements
                | ConsensusCall::Receipt(_) => None,
            };
            let outcome = source.answer(call, &visitor);
            subject.inspect(|subject| audit(&visitor, subject, &outcome));
            outcome
        };
        spawn_blocking(answer).await.map_err(|_| Status::internal("the call did not finish"))?
    }
}
