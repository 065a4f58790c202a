//! Counts the decisions of an undo, and words what its user must know before confirming it.

use serde::{Deserialize, Serialize};

use crate::{
    kubernetes::Kind,
    quota,
    rules::{Action, Compared},
};

/// The numbers of keys, by their [`Action`] and by what is special about their writes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Tally {
    bring_back: u64,
    change_back: u64,
    delete: u64,
    leave_out: u64,
    skip_leased: u64,
    skip_lock: u64,
    skip_terminating: u64,
    skip_rebound: u64,
    skip_retained: u64,
    with_lease: u64,
    without_lease: u64,
    before_deletion: u64,
    live_leases: u64,
    kubernetes_objects: u64,
    unreadable_objects: u64,
    deleted_volumes: u64,
    controlled_objects: u64,
    older_definitions: u64,
    allocations: u64,
    rights: u64,
    dropped_claims: u64,
    dropped_objects: u64,
    ended_deletions: u64,
    kept_objects: u64,
    created_anew: u64,
    /// The key of one of those, escaped.
    #[serde(skip_serializing_if = "String::is_empty")]
    created_anew_key: String,
    /// The estimated growth of the data.
    pub needed_bytes: u64,
}

/// One count of a [`Tally`].
#[derive(Debug, Serialize)]
pub struct Count {
    /// Its name in the format `fields`.
    pub name: &'static str,
    /// The number of keys.
    pub keys: u64,
    /// The count as a line of a preview.
    pub text: String,
    /// The flag of `ctl undo` that changes these keys' fate, with its effect; empty for none.
    pub hint: &'static str,
}

impl Tally {
    /// Counts a key. Returns the number of keys with this action so far.
    pub fn add(&mut self, key: &Compared<'_>, action: Action) -> u64 {
        let [then, now] = key.objects();
        let [lease_then, _] = key.leases();
        let was = |kind| then.is_some_and(|it| it.kind == kind);
        let dropped = now.filter(|now| then.is_none_or(|it| it.uid != now.uid)).map(|it| it.kind);
        for (count, applies) in [
            (&mut self.kubernetes_objects, then.or(now).is_some()),
            (&mut self.allocations, then.or(now).is_some() && holds_allocation(key.key)),
            (&mut self.rights, then.is_some() && gives_rights(key.key)),
            (&mut self.with_lease, lease_then != 0 && !key.is_lease_gone),
            (&mut self.without_lease, key.is_lease_gone),
            (&mut self.before_deletion, key.is_before_deletion),
            (&mut self.live_leases, key.has_live_lease()),
            (&mut self.unreadable_objects, was(Kind::Unreadable)),
            (&mut self.deleted_volumes, was(Kind::Volume) && now.is_none()),
            (&mut self.controlled_objects, was(Kind::Pod) || was(Kind::Other)),
            (&mut self.older_definitions, was(Kind::Definition) && now.is_some()),
            (&mut self.dropped_claims, dropped == Some(Kind::Claim)),
            (&mut self.dropped_objects, dropped.is_some_and(|it| it != Kind::Claim)),
            (
                &mut self.ended_deletions,
                was(Kind::Namespace) && now.is_some_and(|it| it.is_terminating),
            ),
        ] {
            *count = count.saturating_add(u64::from(applies && action.is_write()));
        }
        if action == Action::SkipRetained && !was(Kind::Volume) {
            self.kept_objects = self.kept_objects.saturating_add(1);
            // One with an owner is made to match that owner.
            if key.is_created_anew() && now.is_some_and(|it| it.owner.is_none()) {
                self.created_anew = self.created_anew.saturating_add(1);
                self.created_anew_key = key.key.escape_ascii().to_string();
            }
        }
        if action.is_write() {
            let value_bytes = key.then.as_ref().map_or(0, |it| it.value_bytes);
            let bytes = quota::write_bytes(key.key, value_bytes);
            self.needed_bytes = self.needed_bytes.saturating_add(bytes);
        }
        let count = match action {
            Action::BringBack => &mut self.bring_back,
            Action::ChangeBack => &mut self.change_back,
            Action::Delete => &mut self.delete,
            Action::LeaveOut => &mut self.leave_out,
            Action::SkipLeased => &mut self.skip_leased,
            Action::SkipLock => &mut self.skip_lock,
            Action::SkipTerminating => &mut self.skip_terminating,
            Action::SkipRebound => &mut self.skip_rebound,
            Action::SkipRetained => &mut self.skip_retained,
        };
        *count = count.saturating_add(1);
        *count
    }

    /// Whether a key is put.
    pub fn has_puts(&self) -> bool {
        self.bring_back > 0 || self.change_back > 0
    }

    /// All counts, in the order of a preview.
    pub fn counts(&self) -> Vec<Count> {
        let count = |name, keys: u64, text: &str, hint| Count {
            name,
            keys,
            text: text.replace('#', &keys.to_string()),
            hint,
        };
        vec![
            count("BringBack", self.bring_back, "Bring back: #", ""),
            count("ChangeBack", self.change_back, "Change back: #", ""),
            count(
                "Delete",
                self.delete,
                "DELETE: #, which did not exist then",
                "--only-deleted keeps them",
            ),
            count(
                "LeaveOut",
                self.leave_out,
                "Leave out: #, whose lease is gone",
                "--without-lease writes them",
            ),
            count(
                "SkipLeased",
                self.skip_leased,
                "Skip leased: #, whose lease is alive, and which may be locks",
                "--live-leases includes them",
            ),
            count(
                "SkipLock",
                self.skip_lock,
                "Skip lock: #, since only its clients may take or release a lock",
                "",
            ),
            count(
                "SkipTerminating",
                self.skip_terminating,
                "Skip terminating: #, which had a deletionTimestamp, and would be deleted again",
                "give --to a revision before the one in THEN",
            ),
            count(
                "SkipRebound",
                self.skip_rebound,
                "Skip rebound: #, since another claim has the volume now",
                "",
            ),
            count(
                "SkipRetained",
                self.skip_retained,
                "Skip retained: #, since an old reclaim policy, owner or UID could do harm now",
                "",
            ),
            count("WithLease", self.with_lease, "With their lease: #, which expire with it", ""),
            count(
                "WithoutLease",
                self.without_lease,
                "Without their lease: #, which will never expire",
                "",
            ),
            count(
                "BeforeDeletion",
                self.before_deletion,
                "As before their deletion began: #, which were terminating then",
                "",
            ),
        ]
    }

    /// Why nothing may be written. Old policies and Services may not select a new workload's pods.
    pub fn refusal(&self) -> Option<String> {
        let Self { created_anew, created_anew_key, .. } = self;
        (*created_anew > 0).then(|| {
            format!(
                "objects that were deleted and created anew since: {created_anew}, such as \
                 {created_anew_key}. Their old UIDs would get their dependents deleted, and the \
                 other old objects may not fit them. Undo only deleted keys (--only-deleted) or a \
                 narrower range, or first delete those objects with --cascade=orphan"
            )
        })
    }

    /// The harm that the writes may do.
    pub fn warnings(&self) -> Vec<String> {
        let all = [
            (
                self.kubernetes_objects,
                "objects of Kubernetes",
                "This undo writes behind kube-apiserver, and one object that it would have refused \
                 can break a resource for the whole cluster. The safe command is `quorate ctl undo \
                 --kubeconfig`",
            ),
            (
                self.live_leases,
                "keys with a live lease",
                "If one is a lock, it may get two holders, or return after its release",
            ),
            (
                self.without_lease,
                "keys that lose their lease",
                "If one is a lock, it is held for ever",
            ),
            (
                self.unreadable_objects,
                "encrypted or damaged objects",
                "Kubernetes deletes those again that were terminating then, or whose owner is gone \
                 or has a new UID. If their key has left its EncryptionConfiguration, \
                 kube-apiserver DOES NOT START until they are deleted",
            ),
            (self.rights, RIGHTS, RIGHTS_RETURN),
            (
                self.deleted_volumes,
                "deleted PersistentVolumes",
                "Only the objects return: check that their storage still exists. Under the reclaim \
                 policy Delete, each needs its claim back too",
            ),
            (
                self.dropped_claims,
                "newer PersistentVolumeClaims that are deleted or replaced",
                "Kubernetes may then erase their volumes. Restart the pods that use them",
            ),
            (
                self.kept_objects,
                "objects that keep their present owner, manager or UID",
                "They are not undone, and may not fit the others: check that Services and policies \
                 select the pods, and that claims have the right volumes",
            ),
            (
                self.controlled_objects,
                "pods, workloads and other objects that a controller acts on",
                "They change at once, without a rollout, and pods return with their old status: \
                 expect DOWNTIME until they have started. To match an older version a controller \
                 may delete claims, which ERASES THEIR VOLUMES: first give the volumes in use the \
                 reclaim policy Retain. It may also create an empty claim before the old one \
                 returns: then undo again, without --only-deleted",
            ),
            (
                self.allocations,
                "Services, Nodes and other objects that hold addresses, ports or devices",
                "An undo passes no allocator, so TWO OBJECTS may get the same one, and both fail. \
                 Afterwards look for duplicates (`kubectl get services,nodes -A -o yaml`), and \
                 delete one of each pair. Then restart kube-apiserver and the controller manager, \
                 even if there were none. Only then create any, without the old address or ports",
            ),
            (
                self.older_definitions,
                "CustomResourceDefinitions that get an older schema",
                "The next write of each of their objects DROPS THE FIELDS that this schema lacks",
            ),
            (
                self.dropped_objects,
                "newer objects that are deleted or replaced",
                "Kubernetes then deletes all that they own, and with a claim may ERASE ITS VOLUME. \
                 A Service is DOWN while it lacks pods or endpoints; `kubectl rollout undo` avoids \
                 that. Preview again afterwards, since a controller may put one back. \
                 --only-deleted keeps them",
            ),
            (
                self.ended_deletions,
                "namespaces whose deletion is ended",
                "Their controller may go on for a while: repeat the undo until nothing is left",
            ),
        ];
        let found = all.into_iter().filter(|(keys, ..)| *keys > 0);
        found.map(|(keys, what, harm)| format!("{what}: {keys}. {harm}")).collect()
    }
}

/// The last folders of a key, innermost first. They tell a kind whose value is encrypted.
fn folders(key: &[u8]) -> Vec<&[u8]> {
    key.rsplit(|byte| *byte == b'/').skip(1).take(3).collect()
}

/// The objects for which [`gives_rights`] holds, in a warning.
pub const RIGHTS: &str = "roles, their bindings and service accounts";
/// The warning about them.
pub const RIGHTS_RETURN: &str = "RIGHTS AND TOKENS RETURN that were revoked since, also on \
    purpose: check these objects, or undo a narrower range";

/// Whether the key is that of a role, a binding or a service account.
pub fn gives_rights(key: &[u8]) -> bool {
    matches!(
        folders(key)[..],
        [b"clusterroles" | b"clusterrolebindings", ..]
            | [_, b"roles" | b"rolebindings" | b"serviceaccounts", ..]
    )
}

fn holds_allocation(key: &[u8]) -> bool {
    matches!(
        folders(key)[..],
        [b"minions" | b"ranges" | b"ipaddresses" | b"servicecidrs", ..]
            | [_, b"resourceclaims", ..]
            | [_, b"specs", b"services"]
    )
}
