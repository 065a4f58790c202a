//! Reads the fields by which Kubernetes' own controllers delete claims.
//!
//! A `StatefulSet` with `whenScaled: Delete` deletes the claims of each pod beyond its replicas, an
//! autoscaler enforces its maximum on it, and a finished Job goes after its time to live, with all
//! that it owns. No rule here knows what any other controller does.
//!
//! Source: `generated.proto` of `apps/v1`, `autoscaling/v2`, `batch/v1` and `core/v1` in
//! kubernetes/api.

use serde_json::Value;

use super::object::Encoded;

/// The part of a `StatefulSet` that decides on its claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSet {
    name: String,
    first_ordinal: u64,
    /// Its number of replicas.
    pub replicas: u64,
    templates: Vec<String>,
    /// It deletes a pod's claims when it is scaled down.
    pub deletes_when_scaled: bool,
    deletes_when_deleted: bool,
}

/// An object to match which a controller may delete claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimDeleter {
    /// See [`StatefulSet::surplus_pod`].
    StatefulSet(StatefulSet),
    /// The autoscaler of a `StatefulSet`.
    Autoscaler {
        /// The name of the `StatefulSet`.
        target: String,
        /// Its `maxReplicas`.
        replicas_max: u64,
    },
    /// A finished Job that has this time to live.
    ExpiringJob {
        /// Its `ttlSecondsAfterFinished`.
        seconds: u64,
    },
}

impl ClaimDeleter {
    /// `None` for any other stored value.
    pub fn of(value: &[u8]) -> Option<Self> {
        let object = Encoded::of(value)?.ok()?;
        let text = |numbers: &[u64], pointer| object.text(numbers, pointer).ok();
        let api_version = text(&[1, 1], "/apiVersion")?;
        match (api_version.split_once('/')?.0, text(&[1, 2], "/kind")?.as_str()) {
            ("apps", "StatefulSet") => Some(Self::StatefulSet(StatefulSet::read(&object))),
            ("autoscaling", "HorizontalPodAutoscaler")
                if text(&[2, 2, 1, 1], "/spec/scaleTargetRef/kind")? == "StatefulSet" =>
            {
                Some(Self::Autoscaler {
                    target: text(&[2, 2, 1, 2], "/spec/scaleTargetRef/name")?,
                    replicas_max: object.number(&[2, 2, 3], "/spec/maxReplicas")?,
                })
            }
            ("batch", "Job") => {
                let seconds = object.number(&[2, 2, 8], "/spec/ttlSecondsAfterFinished")?;
                let is_end = |it: &Encoded<'_>| {
                    it.text(&[1], "/type").is_ok_and(|it| it == "Complete" || it == "Failed")
                };
                let conditions = object.items(&[2, 3, 1], "/status/conditions");
                conditions.iter().any(is_end).then_some(Self::ExpiringJob { seconds })
            }
            _ => None,
        }
    }
}

impl StatefulSet {
    /// One that kube-apiserver has answered with.
    pub fn of(object: &Value) -> Self {
        Self::read(&Encoded::Json(object.clone()))
    }

    fn read(object: &Encoded<'_>) -> Self {
        let deletes = |number, when| {
            let pointer = format!("/spec/persistentVolumeClaimRetentionPolicy/{when}");
            object.text(&[2, 2, 10, number], &pointer).is_ok_and(|it| it == "Delete")
        };
        let templates = object.items(&[2, 2, 4], "/spec/volumeClaimTemplates");
        let names = templates.iter().filter_map(|it| it.text(&[1, 1], "/metadata/name").ok());
        Self {
            name: object.text(&[2, 1, 1], "/metadata/name").unwrap_or_default(),
            first_ordinal: object.number(&[2, 2, 11, 1], "/spec/ordinals/start").unwrap_or(0),
            replicas: object.number(&[2, 2, 1], "/spec/replicas").unwrap_or(1),
            templates: names.collect(),
            deletes_when_scaled: deletes(2, "whenScaled"),
            deletes_when_deleted: deletes(1, "whenDeleted"),
        }
    }

    /// The name of the pod of `claim`, if the controller deletes both. Without that pod, the claim
    /// stays.
    pub fn surplus_pod(&self, claim: &str) -> Option<String> {
        let kept = self.first_ordinal..self.first_ordinal.saturating_add(self.replicas);
        let ordinal = self.templates.iter().find_map(|template| {
            claim.strip_prefix(&format!("{template}-{}-", self.name))?.parse::<u64>().ok()
        })?;
        (self.deletes_when_scaled && !kept.contains(&ordinal))
            .then(|| format!("{}-{ordinal}", self.name))
    }

    /// Whether it deletes its claims on an occasion on which `present` keeps them.
    pub fn ends_retention_of(&self, present: &Self) -> bool {
        (self.deletes_when_scaled && !present.deletes_when_scaled)
            || (self.deletes_when_deleted && !present.deletes_when_deleted)
    }
}

/// The name of the volume that a stored claim is bound to.
pub fn volume_of_claim(value: &[u8]) -> Option<String> {
    let name = Encoded::of(value)?.ok()?.text(&[2, 2, 3], "/spec/volumeName").ok()?;
    (!name.is_empty()).then_some(name)
}
