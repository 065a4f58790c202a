//! The checks that a member asks for outside its Raft and apply loops.

use quorate_accountable::PeerAnomaly;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Command;
use quorate_etcd_server::account::Account;
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_raft::NodeId;

use crate::account::AccountLink;
use crate::screen::{
    commands::{Guarded, REWRITTEN_BYTES_MAX, SCREENED_OPERATIONS_MAX, takes_directories},
    hearsay, sizes,
};

impl Account for AccountLink {
    fn admits_message(&self, from: NodeId, message: &PeerMessage) -> bool {
        sizes::check(message).map_err(|anomaly| self.anomalies.count(from, anomaly)).is_ok()
    }

    fn refuse_peer(&self, peer: NodeId, peer_info: PeerInfo) -> Option<Admission> {
        if !hearsay::may_meet(self, peer, peer_info) {
            return Some(Admission::Unavailable);
        }
        hearsay::has_signed_otherwise(self, peer, peer_info).then_some(Admission::OtherDirectory)
    }

    fn peer_connected(&self, peer: NodeId) {
        self.rejecting.lock().remove(&peer);
    }

    fn believes_rejection(&self, by: NodeId) -> bool {
        hearsay::believes(self, by)
    }

    fn note_false_reply(&self, from: NodeId) {
        self.anomalies.count(from, PeerAnomaly::Hearsay);
    }

    fn members_max(&self) -> usize {
        sizes::ACCOUNTABLE_MEMBERS_MAX
    }

    fn check_command(&self, command: &Command) -> Result<(), ServerError> {
        if !matches!(command, Command::Put(_))
            && command.record_len() > SCREENED_OPERATIONS_MAX
            && Command::operations(&command.encode()) > SCREENED_OPERATIONS_MAX
        {
            return Err(ServerError::Refused(format!(
                "with --consensus accountable, a transaction has at most {SCREENED_OPERATIONS_MAX} \
                 comparisons and operations, and a change of users at most {} bytes",
                4 * SCREENED_OPERATIONS_MAX
            )));
        }
        Ok(())
    }

    fn check_rewrite(&self, command: &Command) -> Result<(), ServerError> {
        let is_fixed = self.registry.lock().is_some();
        if let Some(guarded) = Guarded::of(&command.encode())
            && !guarded.is_allowed(&self.member.state.reader(), is_fixed)?
        {
            return Err(ServerError::Refused(format!(
                "with --consensus accountable, ignore_value keeps at most {REWRITTEN_BYTES_MAX} \
                 bytes in one request: put the value again"
            )));
        }
        Ok(())
    }

    fn takes_directories(&self) -> bool {
        let is_fixed = self.registry.lock().is_some();
        takes_directories(&self.member.state.reader(), is_fixed).unwrap_or(false)
    }

    fn inherits_certified_commits(&self) -> bool {
        self.inherited.certifies_from.is_some()
    }

    fn alarms(&self) -> Vec<String> {
        self.alarms.lock().clone()
    }
}
