//! Sends one step of a plan to kube-apiserver, as a dry run or for real.

use std::collections::BTreeSet;

use hyper::{Method, StatusCode};
use quorate_cli_common::CliError;
use quorate_undo::{
    kubernetes::{Kind, Manifest, Skip},
    schedule::{Item, Stage, State},
};
use serde_json::Value;

use super::{
    alteration::Trial,
    cluster::{Cluster, Stop},
    erasure,
    kubectl::Reply,
    links::{self, Linked},
    report::Fate,
    resources::{Resource, await_established},
    rollout,
    selection::reason_to_skip,
    volumes::{self, Rebinding},
    ways_out::{RAW_UNDO, reason, unserved},
};
use crate::verbs::keys::undo::{
    UndoArgs,
    kubernetes::read,
    plan::{Entry, Step},
};

/// A dry run needs its namespace to exist. This one always does, and is nearly empty.
const STAND_IN_NAMESPACE: &str = "kube-public";

/// The outcome of a task.
pub(super) struct Written {
    pub(super) fate: Fate,
    pub(super) state: State,
    /// The reason of a refusal, or what else the user should know.
    pub(super) note: String,
    /// The manifests with which `kubectl` would do the same.
    pub(super) objects: Vec<Value>,
}

impl Written {
    fn new(fate: Fate, note: impl Into<String>) -> Self {
        let state = match fate {
            Fate::BringBack | Fate::ChangeBack | Fate::Altered | Fate::Unchecked => State::Written,
            Fate::Held | Fate::Refused => State::Refused,
            Fate::Skip | Fate::Keep | Fate::Unchanged => State::Done,
        };
        Self { fate, state, note: note.into(), objects: Vec::new() }
    }

    /// Adds the note of a [`Trial`].
    fn with(self, alterations: String) -> Self {
        let fate = if alterations.is_empty() { self.fate } else { Fate::Altered };
        Self { fate, note: joined([alterations, self.note]), ..self }
    }

    /// The object has its content already, and needs only its link.
    fn to_link() -> Self {
        Self::new(Fate::ChangeBack, "only its owners and field managers are renewed")
    }
}

pub(super) struct Writer {
    cluster: Cluster,
    is_dry: bool,
    /// An object with a field that kube-apiserver would drop is refused.
    is_strict: bool,
    may_erase_volumes: bool,
    /// The former UIDs of the objects that the plan creates.
    returning: BTreeSet<String>,
    /// The namespaces and volumes that this run has created, or would have.
    new_namespaces: BTreeSet<String>,
    new_volumes: BTreeSet<String>,
    has_new_accounts: bool,
}

impl Writer {
    pub(super) fn new(cluster: Cluster, args: &UndoArgs, is_dry: bool) -> Self {
        Self {
            cluster,
            is_dry,
            is_strict: args.manifests.is_none(),
            may_erase_volumes: args.allow_erasing_volumes,
            returning: BTreeSet::new(),
            new_namespaces: BTreeSet::new(),
            new_volumes: BTreeSet::new(),
            has_new_accounts: false,
        }
    }

    /// A step's place in the schedule. Call it for every step before the first write.
    pub(super) async fn item(&mut self, entry: &Entry) -> Result<Item, CliError> {
        let Entry { step, is_done, .. } = entry;
        let mut object = Manifest::of(&step.value).ok();
        if object.is_none() && !is_done {
            let decoded = self.cluster.decode_from_history(&step.key, &step.value).await?;
            object = decoded.and_then(|it| Manifest::of(&it).ok());
        }
        let mut item = Item { stage: Stage::Configuration, is_done: *is_done, ..Item::default() };
        if let Some(object) = object {
            // The garbage collector is about to delete a survivor, so no stage may delay its link.
            item.stage = if step.is_link_only { Stage::Foundation } else { object.stage() };
            item.returning_uid = step.creates().then(|| object.uid().to_owned());
            item.owners = object.owners().iter().map(|it| it.uid.clone()).collect();
        }
        self.returning.extend(item.returning_uid.clone());
        Ok(item)
    }

    pub(super) async fn write(&mut self, step: &Step) -> Result<Written, CliError> {
        let Some(path) = self.cluster.path_of(&step.key).await? else {
            let why = "the kubeconfig leads to ANOTHER CLUSTER than this key's: check `kubectl \
                       config current-context` and --endpoints";
            return Ok(Written { state: State::Dispensable, ..Written::new(Fate::Refused, why) });
        };
        let (resource, object) = match self.object_of(step).await {
            Ok(found) => found,
            // Pods wait for their Secrets.
            Err(Stop::Refused(why)) if path.starts_with("secrets/") => {
                let why = format!("{why}, before an operator generates another Secret");
                return Ok(Written {
                    state: State::Dispensable,
                    ..Written::new(Fate::Refused, why)
                });
            }
            Err(stop) => return refusal(stop),
        };
        self.try_write(step, &resource, object).await.or_else(refusal)
    }

    /// Finishes a step whose write has ended with `fate`.
    pub(super) async fn link(&mut self, step: &Step, fate: Fate) -> Result<Written, CliError> {
        let linked = async {
            let (resource, object) = self.object_of(step).await?;
            let path = object_path(&resource, &object);
            let is_written = fate != Fate::Unchanged && !step.is_link_only;
            links::link(&mut self.cluster, &path, &object, step.creates(), is_written).await
        };
        match linked.await {
            Ok(Linked { note, alterations }) => {
                Ok(Written { state: State::Done, ..Written::new(fate, note) }.with(alterations))
            }
            Err(Stop::Refused(why)) => {
                let why = format!("it may lack its owners and field managers: {why}");
                Ok(Written { state: State::Unlinked, ..Written::new(Fate::Refused, why) })
            }
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// A step's object in a version that is served.
    async fn object_of(&mut self, step: &Step) -> Result<(Resource, Manifest), Stop> {
        let why = match Manifest::of(&step.value) {
            Ok(object) => match self.resource_of(&object).await? {
                Some(resource) => return Ok((resource, object)),
                None => unserved(&object),
            },
            Err(why) => format!("{why}: {RAW_UNDO}"),
        };
        let Some(decoded) = self.cluster.decode_from_history(&step.key, &step.value).await? else {
            return Err(why.into());
        };
        let object = Manifest::of(&decoded)?;
        Ok((self.resource_of(&object).await?.ok_or(why)?, object))
    }

    async fn resource_of(&mut self, object: &Manifest) -> Result<Option<Resource>, Stop> {
        let Cluster { proxy, resources, .. } = &mut self.cluster;
        Ok(resources.of(proxy, &object.api_version(), &object.kind()).await??)
    }

    async fn try_write(
        &mut self,
        step: &Step,
        resource: &Resource,
        object: Manifest,
    ) -> Result<Written, Stop> {
        let path = [object.namespace(), object.name()].join("/");
        if !step.key.ends_with(format!("/{}", path.trim_start_matches('/')).as_bytes()) {
            return Err(format!("it names another object than its key does: {path}").into());
        }
        if step.is_link_only {
            let present = self.cluster.proxy.get(&object_path(resource, &object)).await?;
            if present.status == StatusCode::NOT_FOUND && object.skip() == Some(Skip::Derived) {
                return Ok(Written::new(Fate::Skip, ""));
            }
            let gone = |why| format!("{why}: preview the undo again");
            present.succeeded().map_err(gone)?;
            return Ok(Written::to_link());
        }
        // The preview may have been unable to read it.
        if let Some(why) = reason_to_skip(&object, !step.creates())
            && !step.is_needed_by_owner
        {
            let fate = if object.is_terminating() { Fate::Refused } else { Fate::Skip };
            return Ok(Written::new(fate, why));
        }
        if step.creates() {
            rollout::check(&self.cluster.proxy, &object_path(resource, &object), &object).await?;
            return self.bring_back(step, resource, object).await;
        }
        let now = read(&self.cluster.store, step.key.to_vec()).await?.unwrap_or_default();
        if step.is_revision_reused(&now) {
            let why = "it has another value than was shown, as after a restore";
            return Err(why.to_owned().into());
        }
        let present = self.cluster.proxy.get(&object_path(resource, &object)).await?.succeeded()?;
        self.change_back(resource, object, &present, Some(&step.mod_revision.to_string())).await
    }

    fn query(&self, is_dry: bool) -> String {
        let validation = if self.is_strict { "Strict" } else { "Warn" };
        format!("?fieldValidation={validation}{}", if is_dry { "&dryRun=All" } else { "" })
    }

    async fn create(
        &self,
        resource: &Resource,
        object: &Manifest,
        is_dry: bool,
    ) -> Result<Reply, Stop> {
        let path = resource.collection(&object.namespace()) + &self.query(is_dry);
        Ok(self.cluster.proxy.call(Method::POST, &path, object.encode()).await?)
    }

    async fn bring_back(
        &mut self,
        step: &Step,
        resource: &Resource,
        mut object: Manifest,
    ) -> Result<Written, Stop> {
        let proxy = &self.cluster.proxy;
        let mut written = Written::new(Fate::BringBack, "");
        let living_claim = volumes::living_claim(proxy, &object).await?;
        if let Some(uid) = &living_claim {
            object.bind_to(uid)?;
        }
        if let Some(volume) = object.claim_volume().filter(|it| !self.new_volumes.contains(it)) {
            match volumes::reserve(proxy, &object, &volume, &self.query(self.is_dry)).await? {
                Rebinding::Needless => {}
                Rebinding::Gone => {
                    written.note = format!("its volume {volume} does not exist: undo that too");
                }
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
        let may_shrink = step.has_newer_claims || erasure::sets_replicas(&sent);
        let is_checked = may_shrink && !self.may_erase_volumes && !has_stand_in;
        let dry_path = resource.collection(&sent.namespace()) + &self.query(true);
        let mut trial = Trial::of(proxy, Method::POST, &dry_path, &sent).await;
        let mut reply = self.create(resource, &sent, self.is_dry || is_checked).await?;
        if is_checked && reply.status.is_success() {
            let warning = erasure::check(proxy, &sent, &reply.body, None).await?;
            written.note = joined([written.note, warning]);
            reply = self.create(resource, &sent, self.is_dry).await?;
        }
        // A quota or an allocator may refuse a second object before its name is found to be taken.
        if !reply.status.is_success() {
            let present = proxy.get(&object_path(resource, &sent)).await?;
            if present.status.is_success() {
                // Controllers fill a new namespace at once, as with its default service account.
                let is_placeholder = (is_in_new_namespace && sent.class() == Kind::Passive)
                    || self.cluster.has_placeholder(&step.key, &present).await?;
                if !is_placeholder && !has_stand_in {
                    let met = self.meet(resource, sent, &present).await?;
                    // A claim that was created anew has got its old volume.
                    if met.fate == Fate::Unchanged && !written.objects.is_empty() {
                        return Ok(Written { fate: Fate::ChangeBack, ..written });
                    }
                    return Ok(met);
                }
                trial = self.try_replacement(resource, &sent, &present).await?;
                reply = self.replace(resource, sent.clone(), &present, self.is_dry).await?;
            }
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
            if let Some(uid) = &living_claim {
                answered.bind_to(uid)?;
            }
            written.objects.extend(answered.to_json());
            self.note_created(resource, &object, &reply, &mut written).await?;
            let dropped = self.dropped_fields(resource, &sent, Method::POST, &reply).await;
            written.note = joined([written.note, dropped]);
            return Ok(written.with(self.alterations(trial, resource, &sent, &reply).await));
        }
        if !is_in_doubt {
            written = Written::new(Fate::Refused, reason(&reply));
        } else if resource.is_new {
            written = Written::new(Fate::Unchecked, "its definition returns first");
        } else {
            let why = format!("other objects return first; without them: {}", reply.message());
            written = Written::new(Fate::Unchecked, why);
        }
        written.objects.extend(object.to_json().filter(|_| is_in_doubt));
        Ok(written)
    }

    /// Decides on an object that was to be created, and whose name is taken.
    async fn meet(
        &self,
        resource: &Resource,
        object: Manifest,
        reply: &Reply,
    ) -> Result<Written, Stop> {
        let present = reply.object()?;
        if present.is_terminating() {
            let why = "its deletion is not finished: wait until it is gone, or end what its \
                       finalizers wait for";
            return Err(why.to_owned().into());
        }
        let resumed = Written { state: State::Written, ..Written::new(Fate::Unchanged, "") };
        if let Some(volume) = object.claim_volume() {
            if present.claim_volume().as_ref() == Some(&volume) {
                return Ok(resumed);
            }
            return Err(format!(
                "it was created anew, without its volume {volume}: stop its workload, give the new \
                 volume the reclaim policy Retain, and delete the new claim"
            )
            .into());
        }
        // An earlier attempt has created it, and its controller may have changed it since.
        if present.is_unfinished_copy_of(&object) && object.class() != Kind::Passive {
            return Ok(resumed);
        }
        if present.is_remake_of(&object) {
            return Ok(Written::new(Fate::Skip, "its controller has made it anew"));
        }
        let written = self.change_back(resource, object, reply, None).await?;
        Ok(if written.fate == Fate::Unchanged { resumed } else { written })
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
            self.cluster.resources.define(&created.body);
            if !self.is_dry {
                await_established(&self.cluster.proxy, &object_path(resource, object)).await?;
            }
        }
        Ok(())
    }

    /// Replaces the present object if it has the version that was `shown`; `None` if it was absent.
    async fn change_back(
        &self,
        resource: &Resource,
        object: Manifest,
        reply: &Reply,
        shown: Option<&str>,
    ) -> Result<Written, Stop> {
        let present = reply.object()?;
        // Stored values also differ in their metadata, and in a status that kube-apiserver keeps.
        let tried = self.replace(resource, object.clone(), reply, true).await?;
        let trial = self.try_replacement(resource, &object, reply).await?;
        if tried.status.is_success() && tried.object()?.to_json() == present.to_json() {
            let is_link_due = present.is_unfinished_copy_of(&object)
                || present.owners().iter().any(|it| self.returning.contains(&it.uid));
            if is_link_due && shown.is_some() {
                return Ok(Written::to_link());
            }
            // An earlier attempt may have replaced it.
            let state = if self.is_dry { State::Done } else { State::Written };
            let dropped = self.dropped_fields(resource, &object, Method::PUT, &tried).await;
            let written = Written { state, ..Written::new(Fate::Unchanged, dropped) };
            let proxy = &self.cluster.proxy;
            return Ok(written.with(trial.alterations(proxy, None, &object, &tried).await));
        }
        if shown != Some(reply.version()) {
            let how = if shown.is_some() { "changed" } else { "created" };
            return Err(format!(
                "it was {how} after the preview: preview it again, without --only-deleted"
            )
            .into());
        }
        if !tried.status.is_success() {
            return Err(reason(&tried).into());
        }
        let warning = if self.may_erase_volumes {
            String::new()
        } else {
            erasure::check(&self.cluster.proxy, &object, &tried.body, Some(&reply.body)).await?
        };
        let replaced = if self.is_dry {
            tried
        } else {
            self.replace(resource, object.clone(), reply, false).await?
        };
        let replaced = replaced.succeeded()?;
        let note = self.dropped_fields(resource, &object, Method::PUT, &replaced).await;
        let objects = vec![replaced.as_replacement(reply.version())?];
        let written =
            Written { objects, ..Written::new(Fate::ChangeBack, joined([warning, note])) };
        Ok(written.with(self.alterations(trial, resource, &object, &replaced).await))
    }

    async fn alterations(
        &self,
        trial: Trial,
        resource: &Resource,
        sent: &Manifest,
        reply: &Reply,
    ) -> String {
        let stored_at = (!self.is_dry).then(|| object_path(resource, sent));
        trial.alterations(&self.cluster.proxy, stored_at.as_deref(), sent, reply).await
    }

    async fn try_replacement(
        &self,
        resource: &Resource,
        object: &Manifest,
        present: &Reply,
    ) -> Result<Trial, Stop> {
        let object = in_place_of(present, object.clone())?;
        let path = object_path(resource, &object) + &self.query(true);
        Ok(Trial::of(&self.cluster.proxy, Method::PUT, &path, &object).await)
    }

    async fn replace(
        &self,
        resource: &Resource,
        object: Manifest,
        present: &Reply,
        is_dry: bool,
    ) -> Result<Reply, Stop> {
        let object = in_place_of(present, object)?;
        let path = object_path(resource, &object) + &self.query(is_dry);
        Ok(self.cluster.proxy.call(Method::PUT, &path, object.encode()).await?)
    }

    /// A note on the fields that kube-apiserver has dropped from `sent`; empty for none.
    async fn dropped_fields(
        &self,
        resource: &Resource,
        sent: &Manifest,
        method: Method,
        reply: &Reply,
    ) -> String {
        // Without strict validation, the warnings name those of JSON.
        let warnings = reply.warnings.iter().filter(|_| !self.is_strict).cloned();
        let absent = sent.absent_fields(&reply.body);
        if absent.is_empty() {
            return joined(warnings);
        }
        let own = object_path(resource, sent);
        let (method, path, body) = if !self.is_dry {
            (Method::GET, own, ("application/json", Vec::new()))
        } else if method == Method::POST {
            (method, resource.collection(&sent.namespace()) + &self.query(true), sent.encode())
        } else {
            (method, own + &self.query(true), sent.encode())
        };
        let answer = self.cluster.proxy.call_for_protobuf(method, &path, body).await;
        let has_status = reply.body.get("status").is_some();
        let is_lost = answer.is_some_and(|it| sent.has_lost_field(&it, has_status));
        let note = is_lost.then(|| format!("kube-apiserver DROPS {}", absent.join(", ")));
        joined(warnings.chain(note))
    }
}

/// The object keeps the owners that it has now.
fn in_place_of(present: &Reply, mut object: Manifest) -> Result<Manifest, String> {
    object.expect_version(present.version())?;
    object.set_owners(present.object()?.owners())?;
    Ok(object)
}

/// Several notes as one.
pub(super) fn joined(notes: impl IntoIterator<Item = String>) -> String {
    notes.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; ")
}

fn refusal(stop: Stop) -> Result<Written, CliError> {
    match stop {
        Stop::Refused(why) => Ok(Written::new(Fate::Refused, why)),
        Stop::Failed(error) => Err(error),
    }
}

fn object_path(resource: &Resource, object: &Manifest) -> String {
    resource.path(&object.namespace(), &object.name())
}
