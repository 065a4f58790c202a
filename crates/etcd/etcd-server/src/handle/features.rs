//! The checks before a running cluster gets another feature.

use quorate_duties::{Feature, Features};
use quorate_etcd_api::backend::ServerError;
use quorate_raft::NodeId;

use super::Handle;
use crate::members;
use crate::peer_calls::inspection;

/// A call is lost while the connection to its member is being made.
const ASKS_MAX: usize = 3;

impl Handle {
    /// Checks that `feature` combines with the cluster's state and with this member's flags.
    ///
    /// # Errors
    /// [`ServerError::Refused`] with the conflict, or the state cannot be read.
    pub fn check_feature(&self, feature: Feature) -> Result<(), ServerError> {
        let in_use = self.0.cluster_features()?.union(self.0.configured_features());
        in_use.admit(feature).map_err(|conflict| ServerError::Refused(conflict.to_string()))
    }

    /// Checks the flags of the other members too, so each that holds data must answer.
    pub(super) async fn check_feature_everywhere(
        &self,
        feature: Feature,
    ) -> Result<(), ServerError> {
        self.check_feature(feature)?;
        for member in members::list(&self.0) {
            let node = NodeId(member.id);
            if node == self.0.host.identity.me || node.is_witness() {
                continue;
            }
            let why = match self.features_of(node).await.map(|theirs| theirs.admit(feature)) {
                Some(Ok(())) => continue,
                Some(Err(conflict)) => conflict.to_string(),
                None => format!(
                    "it does not answer, and its flags may not work with {}; start it, or remove it",
                    feature.name()
                ),
            };
            return Err(ServerError::Refused(format!(
                "member {} ({:x}): {why}",
                member.name, member.id
            )));
        }
        // A standby may have come meanwhile.
        self.check_feature(feature)
    }

    async fn features_of(&self, member: NodeId) -> Option<Features> {
        for _ in 0..ASKS_MAX {
            if let Some(features) = inspection::ask_features(&self.0, member).await {
                return Some(features);
            }
        }
        None
    }
}
