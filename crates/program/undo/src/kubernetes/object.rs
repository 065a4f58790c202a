//! The few fields of an object that an undo depends on.
//!
//! Source: `core/v1/generated.proto` of kubernetes/api.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    has_rare_encoding, json_object,
    protobuf::{field_at, items_at, number_at},
};

/// The kinds that an undo tells apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Kind {
    /// `Namespace`
    Namespace,
    /// `Pod`
    Pod,
    /// `PersistentVolume`
    Volume,
    /// `PersistentVolumeClaim`
    Claim,
    /// `Lease`, by which controllers elect their leader.
    Lease,
    /// An `EndpointSlice` that one of Kubernetes' controllers manages.
    Slice,
    /// `CustomResourceDefinition`
    Definition,
    /// A kind for whose content none of Kubernetes' controllers deletes anything.
    Passive,
    /// Any other kind. Its controller may delete other objects to match it.
    Other,
    /// The value is encrypted or damaged, or in an encoding that is not decoded.
    #[default]
    Unreadable,
}

/// A stored object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Object {
    pub(crate) kind: Kind,
    /// Its UID.
    pub uid: String,
    /// It has a `deletionTimestamp`.
    pub is_terminating: bool,
    /// The name and the UID of an owner.
    pub owner: Option<(String, String)>,
    /// The namespace and the UID of a volume's claim.
    pub(crate) claim: Option<(String, String)>,
    /// A volume's claim was deleted.
    pub(crate) is_released: bool,
    /// For a volume that is erased when its claim goes, that claim's name; empty without a claim.
    pub(crate) erased_with: Option<String>,
}

/// A value in either encoding.
pub(super) enum Encoded<'v> {
    Envelope(&'v [u8]),
    Json(Value),
}

impl<'v> Encoded<'v> {
    /// `None` unless the value is an envelope or looks like an object in JSON.
    pub(super) fn of(value: &'v [u8]) -> Option<Result<Self, String>> {
        match value.strip_prefix(b"k8s\0") {
            Some(envelope) => Some(Ok(Self::Envelope(envelope))),
            None => Some(json_object(value).transpose()?.map(Self::Json)),
        }
    }

    /// A number by its path in each encoding.
    pub(super) fn number(&self, numbers: &[u64], pointer: &str) -> Option<u64> {
        match self {
            Self::Envelope(bytes) => number_at(bytes, numbers),
            Self::Json(object) => object.pointer(pointer)?.as_u64(),
        }
    }

    /// The items of a list by its path in each encoding.
    pub(super) fn items(&self, numbers: &[u64], pointer: &str) -> Vec<Self> {
        match self {
            Self::Envelope(bytes) => {
                items_at(bytes, numbers).into_iter().flatten().map(Self::Envelope).collect()
            }
            Self::Json(object) => {
                let items = object.pointer(pointer).and_then(Value::as_array);
                items.into_iter().flatten().cloned().map(Self::Json).collect()
            }
        }
    }

    /// A field by its path in each encoding; empty if it is absent.
    pub(super) fn text(&self, numbers: &[u64], pointer: &str) -> Result<String, String> {
        Ok(match self {
            Self::Envelope(bytes) => String::from_utf8_lossy(field_at(bytes, numbers)?).into(),
            Self::Json(object) => {
                object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
            }
        })
    }

    fn is_managed_slice(&self) -> bool {
        const LABEL: &str = "endpointslice.kubernetes.io/managed-by";
        let managers =
            ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];
        managers.into_iter().any(|manager| match self {
            // The map's entry has the value behind the key, a tag and a length.
            Self::Envelope(bytes) => bytes
                .windows(LABEL.len() + 2 + manager.len())
                .any(|it| it.starts_with(LABEL.as_bytes()) && it.ends_with(manager.as_bytes())),
            Self::Json(object) => object
                .pointer("/metadata/labels")
                .and_then(|it| it.get(LABEL))
                .is_some_and(|it| it == manager),
        })
    }

    fn object(&self) -> Result<Object, String> {
        let api_version = self.text(&[1, 1], "/apiVersion")?;
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let kind = match (group, self.text(&[1, 2], "/kind")?.as_str()) {
            ("", "Namespace") => Kind::Namespace,
            ("", "Pod") => Kind::Pod,
            ("", "PersistentVolume") => Kind::Volume,
            ("", "PersistentVolumeClaim") => Kind::Claim,
            ("coordination.k8s.io", "Lease") => Kind::Lease,
            ("discovery.k8s.io", "EndpointSlice") if self.is_managed_slice() => Kind::Slice,
            ("apiextensions.k8s.io", "CustomResourceDefinition") => Kind::Definition,
            ("", "ConfigMap" | "Secret" | "ServiceAccount" | "Event")
            | ("apps", "ControllerRevision")
            | ("rbac.authorization.k8s.io", _) => Kind::Passive,
            _ => Kind::Other,
        };
        let owner_name = self.text(&[2, 1, 13, 3], "/metadata/ownerReferences/0/name")?;
        let owner_uid = self.text(&[2, 1, 13, 4], "/metadata/ownerReferences/0/uid")?;
        let mut object = Object {
            kind,
            uid: self.text(&[2, 1, 5], "/metadata/uid")?,
            is_terminating: !self.text(&[2, 1, 9], "/metadata/deletionTimestamp")?.is_empty(),
            owner: (!owner_uid.is_empty()).then_some((owner_name, owner_uid)),
            claim: None,
            is_released: false,
            erased_with: None,
        };
        if kind == Kind::Volume {
            let namespace = self.text(&[2, 2, 4, 2], "/spec/claimRef/namespace")?;
            let uid = self.text(&[2, 2, 4, 4], "/spec/claimRef/uid")?;
            let phase = self.text(&[2, 3, 1], "/status/phase")?;
            object.claim = (!namespace.is_empty()).then_some((namespace, uid));
            object.is_released = ["Released", "Failed"].contains(&phase.as_str());
            let policy = self.text(&[2, 2, 5], "/spec/persistentVolumeReclaimPolicy")?;
            let name = self.text(&[2, 2, 4, 3], "/spec/claimRef/name")?;
            object.erased_with = ["Delete", "Recycle"].contains(&policy.as_str()).then_some(name);
        }
        Ok(object)
    }
}

impl Object {
    /// `None` unless the value is one of Kubernetes.
    pub fn of(value: &[u8]) -> Option<Self> {
        if value.starts_with(b"k8s:enc:") || has_rare_encoding(value) {
            return Some(Self::default());
        }
        Some(Encoded::of(value)?.and_then(|it| it.object()).unwrap_or_default())
    }

    /// Whether it is a `Namespace`.
    pub fn is_namespace(&self) -> bool {
        self.kind == Kind::Namespace
    }

    /// The key of the claim without which Kubernetes erases this volume, whose key is `own`.
    pub fn vital_claim(&self, own: &[u8]) -> Option<Vec<u8>> {
        let (namespace, _) = self.bound_claim()?;
        let path = format!("/persistentvolumeclaims/{namespace}/{}", self.erased_with.as_ref()?);
        Some([own.rsplitn(3, |byte| *byte == b'/').nth(2)?, path.as_bytes()].concat())
    }

    /// Whether this is the claim of `volume`, and stays.
    pub fn holds(&self, volume: &Self) -> bool {
        !self.is_terminating && volume.bound_claim().is_some_and(|(_, uid)| *uid == self.uid)
    }

    /// Whether it is a volume that is erased when its claim goes.
    pub fn is_erased_with_claim(&self) -> bool {
        self.erased_with.is_some()
    }

    /// Whether the deletion of another object erases its storage.
    pub(crate) fn lets_storage_be_erased(&self) -> bool {
        self.erased_with.is_some() || (self.kind == Kind::Claim && self.owner.is_some())
    }

    /// A reference without a UID only reserves a volume.
    pub(crate) fn bound_claim(&self) -> Option<&(String, String)> {
        self.claim.as_ref().filter(|(_, uid)| !uid.is_empty())
    }
}

/// Whether the value is an object whose deletion has begun.
pub fn is_terminating(value: &[u8]) -> bool {
    Object::of(value).is_some_and(|it| it.is_terminating)
}
