//! Asks a peer in place of a read barrier, while this member has paused.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use prost::Message as _;
use quorate_etcd_api::backend::{Backend, FetchedPage, PeerView, ServerError, SnapshotPage};
use quorate_raft::NodeId;

use super::Handle;
use crate::messages::{Answer, Call, Consultation, Consulted};
use crate::peer_calls::call_once;
use crate::readiness::PAUSED;
use crate::shared::Shared;

impl Handle {
    /// Whether the operator's calls need a peer. An accountable member believes no single one.
    pub(super) fn must_consult(&self) -> bool {
        let shared = &self.0;
        shared.readiness.is_closed()
            && shared.redirect.has_port.load(Relaxed)
            && shared.account.is_none()
            && !self.is_witness()
    }

    /// See [`Backend::consult_peer`].
    pub(super) async fn consult(&self) -> Result<PeerView, ServerError> {
        let reader = self.reader();
        // An incomplete state knows no users.
        let peer = self.0.redirect.facts.lock().consultable.filter(|_| !reader.is_incomplete());
        let peer = peer.ok_or_else(|| ServerError::CatchingUp(PAUSED.to_owned()))?;
        let asked = Consultation::with(reader.auth());
        drop(reader);
        let found = ask(&self.0, peer, asked).await.map_err(ServerError::CatchingUp)?;
        let number = self.0.host.vfs.random();
        let number = number.map_err(|error| ServerError::Internal(error.to_string()))?;
        let shared = Arc::clone(&self.0);
        let snapshot = move |page| -> FetchedPage {
            let shared = Arc::clone(&shared);
            let mut asked = asked;
            asked.snapshot = Some(number);
            asked.page = page;
            Box::pin(async move {
                let found = ask(&shared, peer, asked).await.map_err(ServerError::Refused)?;
                let Consulted { page: bytes, size_bytes, is_last, .. } = found;
                Ok(SnapshotPage { bytes, size_bytes, is_last })
            })
        };
        Ok(PeerView { members: found.members, alarms: found.alarms, snapshot: Box::new(snapshot) })
    }
}

/// Returns the peer's answer, or the reason for the client.
async fn ask(shared: &Arc<Shared>, peer: NodeId, asked: Consultation) -> Result<Consulted, String> {
    let refusal = |why: &str| format!("this member's disk is full, and {why}; use another member");
    let answer = call_once(shared, peer, Call::Consult(asked), shared.request_timeout()).await;
    if let Some(Answer::Failed(why)) = &answer {
        return Err(refusal(why));
    }
    let Some(Answer::Inspected(found)) = answer else {
        return Err(refusal("its peer does not answer"));
    };
    Consulted::decode(found).map_err(|error| refusal(&error.to_string()))
}
