//! Sends one step of a plan to kube-apiserver, as a dry run or for real.

use std::collections::BTreeSet;

use hyper::{Method, StatusCode};
use quorate_cli_common::CliError;
use quorate_undo::kubernetes::{Kind, Manifest};
use serde_json::Value;

use super::{
    control_plane::ControlPlane,
    kubectl::{Proxy, Reply, segment},
    report::Fate,
    resources::{Resource, Resources, await_established},
    volumes::{self, Rebinding},
};
use crate::{
    client::channel::Channel,
    verbs::keys::undo::{kubernetes::read, plan::Step},
};

/// A dry run needs its namespace to exist. This one always does, and is nearly empty.
const STAND_IN_NAMESPACE: &str = "kube-public";
const DRY_RUN: &str = "?dryRun=All";

/// The outcome of a step.
pub(super) struct Written {
    pub(super) fate: Fate,
    /// The reason of a refusal, or what else the user should know.
    pub(super) note: String,
    /// The manifests with which `kubectl` would do the same.
    pub(super) objects: Vec<Value>,
}

impl Written {
    fn new(fate: Fate, note: impl Into<String>) -> Self {
        Self { fate, note: note.into(), objects: Vec::new() }
    }
}

/// Why a step ends early.
enum Stop {
    /// This object is not written.
    Refused(String),
    /// No further one can be.
    Failed(CliError),
}

impl From<String> for Stop {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl From<CliError> for Stop {
    fn from(error: CliError) -> Self {
        Self::Failed(error)
    }
}

impl From<anyhow::Error> for Stop {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error.into())
    }
}

pub(super) struct Writer {
    proxy: Proxy,
    store: Channel,
    control_plane: ControlPlane,
    pub(super) is_dry: bool,
    resources: Resources,
    /// The namespaces and volumes that this run has created, or would have.
    new_namespaces: BTreeSet<String>,
    new_volumes: BTreeSet<String>,
    has_new_accounts: bool,
}

impl Writer {
    pub(super) fn new(
        proxy: Proxy,
        store: Channel,
        control_plane: ControlPlane,
        is_dry: bool,
    ) -> Self {
        Self {
            proxy,
            store,
            control_plane,
            is_dry,
            resources: Resources::default(),
            new_namespaces: BTreeSet::new(),
            new_volumes: BTreeSet::new(),
            has_new_accounts: false,
        }
    }

    pub(super) async fn write(&mut self, step: &Step) -> Result<Written, CliError> {
        match self.try_write(step).await {
            Ok(written) => Ok(written),
            Err(Stop::Refused(why)) => Ok(Written::new(Fate::Refused, why)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    async fn try_write(&mut self, step: &Step) -> Result<Written, Stop> {
        let mut object = Manifest::of(&step.value)
            .map_err(|why| format!("{why}: undo this key without --kubeconfig"))?;
        if !self.control_plane.has(&self.store, &step.key).await? {
            let why = "the kubeconfig leads to ANOTHER CLUSTER than this key's: check `kubectl \
                       config current-context` and --endpoints";
            return Err(why.to_owned().into());
        }
        let resource = self.resources.of(&self.proxy, &object).await??;
        let path = [object.namespace(), object.name()].join("/");
        if !step.key.ends_with(format!("/{}", path.trim_start_matches('/')).as_bytes()) {
            return Err(format!("it names another object than its key does: {path}").into());
        }
        if step.mod_revision == 0 {
            return self.bring_back(&resource, object).await;
        }
        let now = read(&self.store, step.key.to_vec()).await?.unwrap_or_default();
        if step.is_revision_reused(&now) {
            return Err("it has another value than was shown, as after a restore"
                .to_owned()
                .into());
        }
        object.take_owners_of(&now.value)?;
        self.change_back(&resource, object, Some(&step.mod_revision.to_string())).await
    }

    fn query(&self) -> &'static str {
        if self.is_dry { DRY_RUN } else { "" }
    }

    async fn bring_back(
        &mut self,
        resource: &Resource,
        mut object: Manifest,
    ) -> Result<Written, Stop> {
        let mut written = Written::new(Fate::BringBack, "");
        if let Some(uid) = volumes::living_claim(&self.proxy, &object).await? {
            object.bind_to(&uid)?;
        }
        if let Some(volume) = object.claim_volume().filter(|it| !self.new_volumes.contains(it)) {
            match volumes::reserve(&self.proxy, &object, &volume, self.query()).await? {
                Rebinding::Needless => {}
                Rebinding::Gone => written.note = format!("its volume {volume} does not exist"),
                Rebinding::Reserved(manifest) => {
                    written.note = format!("it is bound to its volume {volume} again");
                    written.objects.push(manifest);
                }
                Rebinding::Refused(why) => return Err(why.into()),
            }
        }
        let namespace = object.namespace();
        let is_in_new_namespace = self.new_namespaces.contains(&namespace);
        let has_stand_in = self.is_dry && is_in_new_namespace;
        let mut sent = object.clone();
        if has_stand_in {
            sent.move_to(STAND_IN_NAMESPACE)?;
        }
        let path = resource.collection(&sent) + self.query();
        let mut reply = self.proxy.call(Method::POST, &path, sent.encode()).await?;
        if reply.text("/reason") == "AlreadyExists" {
            // Controllers fill a new namespace at once, with its default service account for one.
            if !is_in_new_namespace || object.class() == Kind::Claim {
                return self.change_back(resource, sent, None).await;
            }
            let present = self.proxy.get(&object_path(resource, &sent)).await?;
            reply = self.replace(resource, sent, version_of(&present), self.query()).await?;
        }
        // The stand-in has other policies, and a dry run has made no account and no definition.
        let may_lack_account = self.is_dry && self.has_new_accounts && object.class() == Kind::Pod;
        let is_in_doubt = ((has_stand_in || may_lack_account)
            && reply.status == StatusCode::FORBIDDEN)
            || (self.is_dry && resource.is_new);
        if reply.status.is_success() {
            let mut answered = reply.object()?;
            if has_stand_in {
                answered.move_to(&namespace)?;
            }
            if let Some(uid) = volumes::living_claim(&self.proxy, &object).await? {
                answered.bind_to(&uid)?;
            }
            written.objects.extend(answered.to_json());
            self.note_created(resource, &object, &reply, &mut written).await?;
            return Ok(written);
        }
        if !is_in_doubt {
            written = Written::new(Fate::Refused, reply.message());
        } else if resource.is_new {
            written = Written::new(Fate::Unchecked, "its definition returns first");
        } else {
            let why = format!("other objects return first; without them: {}", reply.message());
            written = Written::new(Fate::Unchecked, why);
        }
        written.objects.extend(object.to_json().filter(|_| is_in_doubt));
        Ok(written)
    }

    /// Prepares for the objects that depend on a new one.
    async fn note_created(
        &mut self,
        resource: &Resource,
        object: &Manifest,
        created: &Reply,
        written: &mut Written,
    ) -> Result<(), Stop> {
        self.has_new_accounts |= object.kind() == "ServiceAccount";
        if object.class() == Kind::Namespace {
            self.new_namespaces.insert(object.name());
        } else if object.class() == Kind::Volume {
            self.new_volumes.insert(object.name());
            written.note = "only the object returns: check that its storage still exists".into();
        } else if object.class() == Kind::Definition {
            self.resources.define(&created.body);
            if !self.is_dry {
                await_established(&self.proxy, &object_path(resource, object)).await?;
            }
        }
        Ok(())
    }

    /// Replaces the present object if it has the version that was `shown`; `None` if it was absent.
    async fn change_back(
        &self,
        resource: &Resource,
        object: Manifest,
        shown: Option<&str>,
    ) -> Result<Written, Stop> {
        let present = succeeded(self.proxy.get(&object_path(resource, &object)).await?)?;
        let version = version_of(&present);
        // Stored values also differ in their metadata, and in a status that kube-apiserver keeps.
        let tried = self.replace(resource, object.clone(), version, DRY_RUN).await?;
        if tried.status.is_success() && tried.object()?.to_json() == present.object()?.to_json() {
            return Ok(Written::new(Fate::Unchanged, ""));
        }
        if shown != Some(version) {
            let how = if shown.is_some() { "changed" } else { "created" };
            return Err(format!(
                "it was {how} after the preview: preview it again, without --only-deleted"
            )
            .into());
        }
        let reply =
            if self.is_dry { tried } else { self.replace(resource, object, version, "").await? };
        let objects = vec![succeeded(reply)?.as_replacement(version)?];
        Ok(Written { objects, ..Written::new(Fate::ChangeBack, "") })
    }

    async fn replace(
        &self,
        resource: &Resource,
        mut object: Manifest,
        version: &str,
        query: &str,
    ) -> Result<Reply, Stop> {
        object.expect_version(version)?;
        let path = object_path(resource, &object) + query;
        Ok(self.proxy.call(Method::PUT, &path, object.encode()).await?)
    }
}

fn object_path(resource: &Resource, object: &Manifest) -> String {
    format!("{}/{}", resource.collection(object), segment(&object.name()))
}

fn version_of(object: &Reply) -> &str {
    object.text("/metadata/resourceVersion")
}

fn succeeded(reply: Reply) -> Result<Reply, String> {
    if reply.status.is_success() { Ok(reply) } else { Err(reply.message()) }
}
