//! The checks before a running cluster gets another feature.

use quorate_duties::Feature;
use quorate_etcd_api::backend::ServerError;
use quorate_raft::NodeId;

use super::Handle;
use crate::members;
use crate::peer_calls::inspection::{self, ReportedFeatures};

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
            let Some(why) = objection(self.features_of(node).await, feature) else { continue };
            return Err(ServerError::Refused(format!(
                "member {} ({:x}): {why}",
                member.name, member.id
            )));
        }
        // A standby may have come meanwhile.
        self.check_feature(feature)
    }

    async fn features_of(&self, member: NodeId) -> ReportedFeatures {
        for _ in 0..ASKS_MAX {
            let reported = inspection::ask_features(&self.0, member).await;
            if reported != ReportedFeatures::Silent {
                return reported;
            }
        }
        ReportedFeatures::Silent
    }
}

/// The reason why a member's answer rules `feature` out, if it does.
fn objection(reported: ReportedFeatures, feature: Feature) -> Option<String> {
    let name = feature.name();
    match reported {
        ReportedFeatures::Enabled(theirs) => theirs.admit(feature).err().map(|it| it.to_string()),
        ReportedFeatures::Unreported => Some(format!(
            "it runs 0.2.0 or an earlier release, and may have an archive or a standby, which do \
             not work with {name}; upgrade it first"
        )),
        ReportedFeatures::Silent => Some(format!(
            "it does not answer, and its flags may not work with {name}; start it, or remove it"
        )),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_duties::Features;

    use super::*;
    use crate::messages::{Answer, Capabilities};

    #[test]
    fn member_of_an_earlier_release_is_told_from_one_without_features() {
        let to_sites = |encoded: Vec<u8>| {
            let reported = ReportedFeatures::of(Some(Answer::Inspected(encoded.into())));
            objection(reported, Feature::Parent)
        };
        assert_eq!(to_sites(Capabilities::own(Features(0)).encode_to_vec()), None);
        let mut released = Vec::new();
        prost::encoding::bool::encode(1000, &true, &mut released);
        assert!(to_sites(released).unwrap().contains("upgrade it first"));
    }
}
