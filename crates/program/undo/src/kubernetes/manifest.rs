//! A stored object as a request to kube-apiserver, which accepts its own encodings unchanged.
//!
//! Only the metadata that belongs to the former object is removed, so no schema is needed.
//! kube-apiserver validates the rest. Three rules remain: [skip](Manifest::skip) what a controller
//! derives, bind claims to their volumes anew, and [order](Manifest::stage) the objects.
//!
//! Source: `meta/v1/generated.proto` of kubernetes/apimachinery, `core/v1/generated.proto` of
//! kubernetes/api.

mod rollout;
#[cfg(test)]
mod tests;

use prost::Message;
use serde::Deserialize;
use serde_json::Value;

use self::rollout::GENERATION;
pub use self::rollout::Rollout;
use super::{
    Kind, Object, Owner, UNDO_MANAGER, definition, has_rare_encoding, json_object,
    links::manager_as_json,
    protobuf::{field_at, items_at, with_items},
};
use crate::schedule::Stage;

const ENVELOPE_MAGIC: &[u8] = b"k8s\0";

/// A field's path in an envelope, and its JSON pointer.
type Path = (&'static [u64], &'static str);

const API_VERSION: Path = (&[1, 1], "/apiVersion");
const KIND: Path = (&[1, 2], "/kind");
const NAME: Path = (&[2, 1, 1], "/metadata/name");
const NAMESPACE: Path = (&[2, 1, 3], "/metadata/namespace");
const RESOURCE_VERSION: Path = (&[2, 1, 6], "/metadata/resourceVersion");
const LABELS: Path = (&[2, 1, 11], "/metadata/labels");
const ANNOTATIONS: Path = (&[2, 1, 12], "/metadata/annotations");
const OWNERS: Path = (&[2, 1, 13], "/metadata/ownerReferences");
const MANAGERS: Path = (&[2, 1, 17], "/metadata/managedFields");
const PHASE: Path = (&[2, 3, 1], "/status/phase");
const SECRET_TYPE: Path = (&[2, 3], "/type");
const CLAIM_VOLUME: Path = (&[2, 2, 3], "/spec/volumeName");
const VOLUME_CLAIM_NAMESPACE: Path = (&[2, 2, 4, 2], "/spec/claimRef/namespace");
const VOLUME_CLAIM_NAME: Path = (&[2, 2, 4, 3], "/spec/claimRef/name");
const VOLUME_CLAIM_UID: Path = (&[2, 2, 4, 4], "/spec/claimRef/uid");

/// What belongs to one life of an object. Its owners may return with new UIDs, and Kubernetes
/// deletes an object whose owner's UID is gone.
const FORMER_LIFE: [Path; 7] = [
    (&[2, 1, 4], "/metadata/selfLink"),
    (&[2, 1, 5], "/metadata/uid"),
    RESOURCE_VERSION,
    GENERATION,
    (&[2, 1, 8], "/metadata/creationTimestamp"),
    OWNERS,
    MANAGERS,
];

/// Kubernetes' own groups that end with `.k8s.io`. A custom resource's group may end so too.
const BUILT_IN_GROUPS: [&str; 13] = [
    "certificates",
    "coordination",
    "discovery",
    "events",
    "flowcontrol.apiserver",
    "internal.apiserver",
    "networking",
    "node",
    "rbac.authorization",
    "resource",
    "scheduling",
    "storage",
    "storagemigration",
];

/// With these, Kubernetes takes a claim for bound already, and declares it lost.
const BINDING_ANNOTATIONS: [&str; 2] =
    ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];

/// Why an object is left to Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skip {
    /// A controller derives it from other objects.
    Derived,
    /// It is a `Lease`.
    Lock,
    /// It is a Job or a finished pod, whose work would be done again.
    RunsOnce,
    /// It is a service account's token, which is valid only for that account's UID.
    Token,
    /// Its deletion had begun.
    Terminating,
}

#[derive(Clone, Debug)]
enum Body {
    Envelope(Vec<u8>),
    Json(Value),
}

/// An object without its UID, its owners and its field managers, which it knows apart.
#[derive(Clone, Debug)]
pub struct Manifest {
    body: Body,
    /// What was stored.
    former: Object,
    generation: u64,
    owners: Vec<Owner>,
    managers: Vec<Value>,
}

impl Manifest {
    /// Prepares a stored value, or an answer of kube-apiserver.
    ///
    /// # Errors
    /// Why the value cannot be sent.
    pub fn of(value: &[u8]) -> Result<Self, String> {
        if value.starts_with(b"k8s:enc:") {
            return Err("it is encrypted, and only kube-apiserver has the key".to_owned());
        }
        if has_rare_encoding(value) {
            return Err("it is stored compressed, or as CBOR or YAML".to_owned());
        }
        let body = match value.strip_prefix(ENVELOPE_MAGIC) {
            Some(envelope) => Body::Envelope(envelope.to_vec()),
            None => Body::Json(json_object(value)?.ok_or("its encoding is not known")?),
        };
        let former = Object::of(value).filter(|it| it.kind != Kind::Unreadable);
        let former = former.ok_or("it is damaged")?;
        let owners =
            body.list(OWNERS, |it| Owner::decode(it).ok(), |it| Owner::deserialize(it).ok());
        let managers = body.list(MANAGERS, manager_as_json, |it| Some(it.clone()));
        let (owners, managers) = owners.zip(managers).ok_or("it is damaged")?;
        let mut this = Self { generation: body.number(GENERATION), body, former, owners, managers };
        FORMER_LIFE.into_iter().try_for_each(|path| this.body.set(path, None))?;
        if this.former.kind == Kind::Claim {
            this.body.remove_annotations(&BINDING_ANNOTATIONS)?;
        }
        if this.volume_claim().is_some() {
            this.body.set(VOLUME_CLAIM_UID, None)?;
        }
        this.body.convert_unserved_version();
        Ok(this)
    }

    /// Why it is not written. Most objects return even if a controller owns them, since that
    /// controller would make an empty claim, or another password.
    pub fn skip(&self) -> Option<Skip> {
        let is_finished = ["Succeeded", "Failed"].contains(&self.body.text(PHASE).as_str());
        let is_token = self.body.text(SECRET_TYPE) == "kubernetes.io/service-account-token";
        let is_controlled = self.owners.iter().any(Owner::is_controller);
        let is_part_of_pod = self.former.kind == Kind::Other
            && !self.owners.is_empty()
            && self.owners.iter().all(Owner::is_pod);
        let has_derived_addresses = self.has_manager("kube-controller-manager")
            || self.body.label("endpoints.kubernetes.io/managed-by") == "endpoint-controller";
        let is_allocated =
            self.body.label("ipaddress.kubernetes.io/managed-by") == "ipallocator.k8s.io";
        let is_registered =
            !self.body.label("kube-aggregator.kubernetes.io/automanaged").is_empty();
        match (self.group().as_str(), self.kind().as_str()) {
            ("coordination.k8s.io", "Lease") => Some(Skip::Lock),
            // kube-apiserver itself records the addresses of Services, and its own groups.
            ("", "RangeAllocation") => Some(Skip::Derived),
            ("networking.k8s.io", "IPAddress") if is_allocated => Some(Skip::Derived),
            ("apiregistration.k8s.io", _) if is_registered => Some(Skip::Derived),
            ("", "Endpoints") if has_derived_addresses => Some(Skip::Derived),
            ("", "Pod")
            | ("apps", "ReplicaSet" | "ControllerRevision")
            | ("batch", "Job")
            | ("discovery.k8s.io", "EndpointSlice")
                if is_controlled =>
            {
                Some(Skip::Derived)
            }
            _ if is_part_of_pod || self.former.kind == Kind::Slice => Some(Skip::Derived),
            ("batch", "Job") => Some(Skip::RunsOnce),
            ("", "Pod") if is_finished => Some(Skip::RunsOnce),
            ("", "Secret") if is_token => Some(Skip::Token),
            _ => self.former.is_terminating.then_some(Skip::Terminating),
        }
    }

    /// Whether its deletion has begun. Helm marks its record of a release before it deletes the
    /// release's objects, and upgrades no release that has this mark.
    pub fn is_being_deleted(&self) -> bool {
        self.former.is_terminating
            || (self.body.label("owner") == "helm" && self.body.label("status") == "uninstalling")
    }

    /// Whether it is Helm's record of a release that was uninstalled with `--keep-history`.
    pub fn is_uninstalled_release(&self) -> bool {
        self.body.label("owner") == "helm" && self.body.label("status").starts_with("uninstall")
    }

    /// Whether an undo has created it in the place of `former`, and has not linked it yet.
    pub fn is_unfinished_copy_of(&self, former: &Self) -> bool {
        self.uid() != former.uid() && self.has_manager(UNDO_MANAGER)
    }

    /// Whether the controller of `former` has made this object in its place, and loses nothing by
    /// that. A claim would be empty, and a Secret may have another password.
    pub fn is_remake_of(&self, former: &Self) -> bool {
        let [own, other] = [self, former].map(|it| {
            let controller = it.owners.iter().find(|it| it.is_controller());
            controller.map(|it| (&it.kind, &it.name))
        });
        self.former.kind == Kind::Other
            && self.uid() != former.uid()
            && own.is_some()
            && own == other
    }

    /// The prefix of the deleted keys that return along with this object, whose key is `key`: a
    /// definition's objects, or for anything that a controller acts on, its namespace's claims.
    /// Only that controller knows which claims it would otherwise create anew, and empty.
    pub fn companions(&self, key: &[u8]) -> Option<Vec<u8>> {
        let parts: Vec<_> = key.split(|byte| *byte == b'/').collect();
        let below_root = |depth: usize, folders: [&str; 2]| {
            let root = parts.get(..parts.len().checked_sub(depth)?)?;
            Some([root, &folders.map(str::as_bytes), &[b""]].concat().join(&b'/'))
        };
        let name = self.name();
        let namespace = self.namespace();
        if self.former.kind == Kind::Definition {
            let (plural, group) = name.split_once('.')?;
            return below_root(3, [group, plural]);
        }
        if self.former.kind != Kind::Other || namespace.is_empty() {
            return None;
        }
        // A custom resource's folder lies in that of its group.
        let version = self.api_version();
        let group = version.split('/').next().map(str::as_bytes);
        let depth = if parts.iter().rev().nth(3).copied() == group { 4 } else { 3 };
        below_root(depth, ["persistentvolumeclaims", &namespace])
    }

    /// When it is written, so that it finds what it refers to, and pods start under their policies.
    pub fn stage(&self) -> Stage {
        let group = self.group();
        let is_built_in = !group.contains('.')
            || group.strip_suffix(".k8s.io").is_some_and(|it| BUILT_IN_GROUPS.contains(&it));
        match (group.as_str(), self.kind().as_str()) {
            ("", "Namespace") | ("apiextensions.k8s.io", _) => Stage::Foundation,
            ("", "PersistentVolume") | ("storage.k8s.io", _) => Stage::Volumes,
            ("", "LimitRange" | "ResourceQuota")
            | ("networking.k8s.io", "NetworkPolicy")
            | ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => {
                Stage::Policies
            }
            ("apps", "ControllerRevision") => Stage::Configuration,
            ("apps" | "batch", _) | ("", "ReplicationController") => Stage::Workloads,
            ("", "Pod") => Stage::Pods,
            ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => Stage::Admission,
            _ if is_built_in => Stage::Configuration,
            _ => Stage::CustomResources,
        }
    }

    /// The UID that it had.
    pub fn uid(&self) -> &str {
        &self.former.uid
    }

    /// Whether it had a `deletionTimestamp`.
    pub fn is_terminating(&self) -> bool {
        self.former.is_terminating
    }

    /// The owners that it had.
    pub fn owners(&self) -> &[Owner] {
        &self.owners
    }

    pub(super) fn managers(&self) -> &[Value] {
        &self.managers
    }

    /// Whether it had any field manager.
    pub fn has_managers(&self) -> bool {
        !self.managers.is_empty()
    }

    /// Whether it had a field manager of this name.
    pub fn has_manager(&self, name: &str) -> bool {
        self.managers.iter().any(|it| it.get("manager").is_some_and(|it| it == name))
    }

    /// Its API group; empty for the core.
    pub fn group(&self) -> String {
        self.api_version().split_once('/').map_or("", |(group, _)| group).to_owned()
    }

    /// Its kind, as far as an undo tells kinds apart.
    pub fn class(&self) -> Kind {
        self.former.kind
    }

    /// Its `apiVersion`.
    pub fn api_version(&self) -> String {
        self.body.text(API_VERSION)
    }

    /// Its `kind`.
    pub fn kind(&self) -> String {
        self.body.text(KIND)
    }

    /// Its name.
    pub fn name(&self) -> String {
        self.body.text(NAME)
    }

    /// Its namespace; empty for none.
    pub fn namespace(&self) -> String {
        self.body.text(NAMESPACE)
    }

    /// For a claim, the name of its volume.
    pub fn claim_volume(&self) -> Option<String> {
        let name = self.body.text(CLAIM_VOLUME);
        (self.former.kind == Kind::Claim && !name.is_empty()).then_some(name)
    }

    /// Whether it is a claim that waits for a volume.
    pub fn is_pending_claim(&self) -> bool {
        self.former.kind == Kind::Claim && self.body.text(PHASE) == "Pending"
    }

    /// For a volume, the namespace and the name of its claim.
    pub fn volume_claim(&self) -> Option<(String, String)> {
        let claim = || (self.body.text(VOLUME_CLAIM_NAMESPACE), self.body.text(VOLUME_CLAIM_NAME));
        self.former.claim.is_some().then(claim)
    }

    /// Binds a volume to the claim with this UID.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn bind_to(&mut self, uid: &str) -> Result<(), String> {
        self.body.set(VOLUME_CLAIM_UID, Some(uid))
    }

    /// Moves it to another namespace.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn move_to(&mut self, namespace: &str) -> Result<(), String> {
        self.body.set(NAMESPACE, Some(namespace))
    }

    /// Lets it replace only the object with this `resourceVersion`.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn expect_version(&mut self, version: &str) -> Result<(), String> {
        self.body.set(RESOURCE_VERSION, Some(version))
    }

    /// Sends it with these owners.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn set_owners(&mut self, owners: &[Owner]) -> Result<(), String> {
        match &mut self.body {
            Body::Envelope(bytes) => {
                let encoded: Vec<_> = owners.iter().map(Message::encode_to_vec).collect();
                let items: Vec<_> = encoded.iter().map(Vec::as_slice).collect();
                *bytes = with_items(bytes, OWNERS.0, &items)?;
            }
            Body::Json(object) => {
                if let Some(Value::Object(metadata)) = object.get_mut("metadata")
                    && !owners.is_empty()
                {
                    metadata.insert("ownerReferences".to_owned(), serde_json::json!(owners));
                }
            }
        }
        Ok(())
    }

    /// The media type and the body of a request.
    pub fn encode(&self) -> (&'static str, Vec<u8>) {
        match &self.body {
            Body::Envelope(bytes) => {
                ("application/vnd.kubernetes.protobuf", [ENVELOPE_MAGIC, bytes].concat())
            }
            Body::Json(object) => ("application/json", object.to_string().into_bytes()),
        }
    }

    pub(super) fn envelope(&self) -> Option<&[u8]> {
        if let Body::Envelope(bytes) = &self.body { Some(bytes) } else { None }
    }

    /// The object for `kubectl`. Only kube-apiserver can convert protobuf.
    pub fn to_json(&self) -> Option<Value> {
        if let Body::Json(object) = &self.body { Some(object.clone()) } else { None }
    }
}

impl Body {
    fn text(&self, (numbers, pointer): Path) -> String {
        match self {
            Self::Envelope(bytes) => {
                String::from_utf8_lossy(field_at(bytes, numbers).unwrap_or_default()).into()
            }
            Self::Json(object) => {
                object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
            }
        }
    }

    /// Sets a text, or removes a field.
    fn set(&mut self, (numbers, pointer): Path, text: Option<&str>) -> Result<(), String> {
        match self {
            Self::Envelope(bytes) => {
                *bytes = with_items(bytes, numbers, text.map(str::as_bytes).as_slice())?;
            }
            Self::Json(object) => {
                let (outer, name) = pointer.rsplit_once('/').unwrap_or_default();
                let outer = object.pointer_mut(outer).and_then(Value::as_object_mut);
                let outer = outer.ok_or_else(|| format!("it is damaged at {pointer}"))?;
                outer.remove(name);
                outer.extend(text.map(|it| (name.to_owned(), it.into())));
            }
        }
        Ok(())
    }

    /// The items of a list; `None` if one is damaged.
    fn list<T>(
        &self,
        (numbers, pointer): Path,
        of_protobuf: fn(&[u8]) -> Option<T>,
        of_json: fn(&Value) -> Option<T>,
    ) -> Option<Vec<T>> {
        match self {
            Self::Envelope(bytes) => {
                items_at(bytes, numbers).ok()?.into_iter().map(of_protobuf).collect()
            }
            Self::Json(object) => {
                let items = object.pointer(pointer).and_then(Value::as_array);
                items.into_iter().flatten().map(of_json).collect()
            }
        }
    }

    /// Empty if it has no such label.
    fn label(&self, name: &str) -> String {
        let found = match self {
            Self::Envelope(bytes) => {
                let mut entries = items_at(bytes, LABELS.0).unwrap_or_default().into_iter();
                let entry = entries.find(|it| field_at(it, &[1]) == Ok(name.as_bytes()));
                entry.and_then(|it| str::from_utf8(field_at(it, &[2]).ok()?).ok())
            }
            Self::Json(object) => object.pointer(LABELS.1).and_then(|it| it.get(name)?.as_str()),
        };
        found.unwrap_or_default().to_owned()
    }

    fn remove_annotations(&mut self, names: &[&str]) -> Result<(), String> {
        let stays = |name: &[u8]| names.iter().all(|it| it.as_bytes() != name);
        match self {
            Self::Envelope(bytes) => {
                let mut entries = items_at(bytes, ANNOTATIONS.0)?;
                entries.retain(|entry| stays(field_at(entry, &[1]).unwrap_or_default()));
                *bytes = with_items(bytes, ANNOTATIONS.0, &entries)?;
            }
            Self::Json(object) => {
                if let Some(Value::Object(entries)) = object.pointer_mut(ANNOTATIONS.1) {
                    entries.retain(|name, _| stays(name.as_bytes()));
                }
            }
        }
        Ok(())
    }

    /// kube-apiserver has always stored two kinds in a version that it no longer serves.
    fn convert_unserved_version(&mut self) {
        let version = self.text(API_VERSION);
        let Self::Json(Value::Object(object)) = self else { return };
        let served = match version.as_str() {
            "apiextensions.k8s.io/v1beta1" => {
                if let Some(Value::Object(spec)) = object.get_mut("spec") {
                    definition::convert_to_v1(spec);
                }
                "apiextensions.k8s.io/v1"
            }
            "apiregistration.k8s.io/v1beta1" => "apiregistration.k8s.io/v1",
            _ => return,
        };
        object.insert("apiVersion".to_owned(), served.into());
    }
}
