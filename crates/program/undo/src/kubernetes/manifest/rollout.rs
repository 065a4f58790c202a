//! Whether a workload's controller would derive the same pods from the workload alone.
//!
//! A new workload makes every pod from its template. The stored status tells whether the old one
//! had done so too.
//!
//! Source: `apps/v1/generated.proto` of kubernetes/api.

use serde_json::Value;

use super::{Body, Manifest, Path};
use crate::kubernetes::{Kind, protobuf::number_at};

pub(super) const GENERATION: Path = (&[2, 1, 7], "/metadata/generation");
const PAUSED: Path = (&[2, 2, 7], "/spec/paused");
const WANTED_REPLICAS: Path = (&[2, 2, 1], "/spec/replicas");
const STRATEGY: Path = (&[2, 2, 7, 1], "/spec/updateStrategy/type");
const PARTITION: Path = (&[2, 2, 7, 2, 1], "/spec/updateStrategy/rollingUpdate/partition");
const CURRENT_REVISION: Path = (&[2, 3, 6], "/status/currentRevision");
const UPDATE_REVISION: Path = (&[2, 3, 7], "/status/updateRevision");

/// The generation that a status describes, the number of pods, and of those with the template.
type Counts = [Path; 3];

const OBSERVED: Path = (&[2, 3, 1], "/status/observedGeneration");
const REPLICAS: Path = (&[2, 3, 2], "/status/replicas");
const DEPLOYMENT: Counts = [OBSERVED, REPLICAS, (&[2, 3, 3], "/status/updatedReplicas")];
const STATEFUL_SET: Counts = [OBSERVED, REPLICAS, (&[2, 3, 5], "/status/updatedReplicas")];
const DAEMON_SET: Counts = [
    (&[2, 3, 5], "/status/observedGeneration"),
    (&[2, 3, 1], "/status/currentNumberScheduled"),
    (&[2, 3, 6], "/status/updatedNumberScheduled"),
];

/// What an object needs to get the pods that it had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollout {
    /// Nothing but itself.
    Settled,
    /// Its `ReplicaSets`, which it adopts if they are there first.
    InReplicaSets,
    /// Its status and its pods. Its controller acts before kube-apiserver takes a status.
    InPods,
}

impl Manifest {
    /// Where the versions of its pods are recorded.
    pub fn rollout(&self) -> Rollout {
        let body = &self.body;
        let may_have_other_pods = |counts: Counts| {
            let [observed, pods, updated] = counts.map(|it| body.number(it));
            observed > 0 && pods > 0 && (updated < pods || observed < self.generation)
        };
        match (self.group().as_str(), self.kind().as_str()) {
            ("apps", "Deployment")
                if body.number(PAUSED) > 0 || may_have_other_pods(DEPLOYMENT) =>
            {
                Rollout::InReplicaSets
            }
            ("apps", "StatefulSet") if self.has_other_revision() => Rollout::InPods,
            ("apps", "DaemonSet") if may_have_other_pods(DAEMON_SET) => Rollout::InPods,
            _ => Rollout::Settled,
        }
    }

    /// For a `StatefulSet`. Its counts alone would not tell, since a pod that is terminating is
    /// counted as a replica, and not as an updated one.
    fn has_other_revision(&self) -> bool {
        let body = &self.body;
        let [observed, pods, updated] = STATEFUL_SET.map(|it| body.number(it));
        let is_stale = (1..self.generation).contains(&observed);
        let has_two = body.text(CURRENT_REVISION) != body.text(UPDATE_REVISION);
        if body.number(PARTITION) > 0 {
            // Even a pod that does not exist yet gets the earlier revision.
            return is_stale || has_two;
        }
        let has_lagging_pods = if body.text(STRATEGY) == "OnDelete" {
            // Its current revision may be outdated, and a deletion may have taken its pods already.
            updated < pods || (has_two && updated < body.number(WANTED_REPLICAS))
        } else {
            has_two && updated < pods
        };
        observed > 0 && (has_lagging_pods || (is_stale && pods > 0))
    }

    /// The prefix of the `ReplicaSets` among which are those that must return before this object,
    /// whose key is `key`.
    pub fn replica_sets(&self, key: &[u8]) -> Option<Vec<u8>> {
        let root = key.rsplitn(4, |byte| *byte == b'/').nth(3)?;
        (self.rollout() == Rollout::InReplicaSets)
            .then(|| [root, b"/replicasets/", self.namespace().as_bytes(), b"/"].concat())
    }

    /// Whether this object must be written for `owner` to find it. One that is `present` and has
    /// left its owner stays as it is.
    pub fn returns_with(&self, owner: &Self, present: Option<&Self>) -> bool {
        let is_owned = |it: &Self| it.owners.iter().any(|it| it.uid == owner.uid());
        is_owned(self)
            && !self.is_terminating()
            && present.is_none_or(|it| it.is_terminating() || is_owned(it))
    }

    /// For the claim of a generic ephemeral volume, the UID of its pod. No other pod can use it.
    pub fn ephemeral_pod(&self) -> Option<&str> {
        let name = self.name();
        let pod = self.owners.iter().find(|it| it.is_controller() && it.is_pod())?;
        let is_ephemeral = self.former.kind == Kind::Claim
            && name.starts_with(&format!("{}-", pod.name))
            // That is a StatefulSet's claim, which has data.
            && !name.ends_with(&format!("-{}", pod.name));
        is_ephemeral.then_some(&pod.uid)
    }
}

impl Body {
    /// A number or a flag; 0 if it is absent.
    pub(super) fn number(&self, (numbers, pointer): Path) -> u64 {
        let of_json = |it: &Value| it.as_u64().or_else(|| it.as_bool().map(u64::from));
        match self {
            Self::Envelope(bytes) => number_at(bytes, numbers),
            Self::Json(object) => object.pointer(pointer).and_then(of_json),
        }
        .unwrap_or_default()
    }
}
