//! Finds the listed keys that are still deleted, and the recorded start of each deletion.
//!
//! Kubernetes deletes a namespace in many revisions: it marks the namespace, deletes its objects,
//! and then its key. Helm likewise marks the record of a release before it deletes the objects. An
//! undo must go back to before the mark.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_proto::inspect::KeyChange;
use quorate_sorted::SharedSort;
use quorate_undo::{
    kubernetes::{Object, is_terminating},
    rules::is_lock_key,
};

use super::helm;

/// The default prefix of all of Kubernetes' keys, which kube-apiserver's `--etcd-prefix` changes.
pub(super) const REGISTRY: &str = "/registry/";
/// The folder of its namespaces' own keys, below that prefix.
pub(super) const NAMESPACES: &str = "namespaces/";
/// A prefix of more folders than this is not found.
const ROOT_DEPTH_MAX: usize = 8;
/// The folders of Kubernetes' events and locks, which no undo brings back.
const ROUTINE_FOLDERS: [&str; 4] = ["events/", "leases/", "masterleases/", "peerserverleases/"];
/// The folders in which Kubernetes' controllers delete objects all the time.
const CHURNING_FOLDERS: [&str; 5] =
    ["pods/", "replicasets/", "controllerrevisions/", "endpointslices/", "jobs/"];

/// What was marked before its keys were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Marked<'a> {
    Namespace(&'a str),
    /// The deletion may have begun at any earlier revision.
    EncryptedNamespace(&'a str),
    Release(&'a str),
    /// The mark is taken to be the last update of the release's record.
    EncryptedRelease(&'a str),
}

impl<'a> Marked<'a> {
    pub(super) fn namespace(self) -> Option<&'a str> {
        match self {
            Self::Namespace(name) | Self::EncryptedNamespace(name) => Some(name),
            Self::Release(_) | Self::EncryptedRelease(_) => None,
        }
    }
}

/// The last change of a key that is still absent.
#[derive(Debug)]
pub(super) struct Deletion<'a> {
    pub(super) change: &'a KeyChange,
    /// The key's listed changes, the latest first.
    pub(super) versions: Vec<&'a KeyChange>,
    /// The revision of the mark, or else its own.
    pub(super) start: i64,
    pub(super) marked: Option<Marked<'a>>,
    /// The prefix of the Kubernetes that the key belongs to.
    pub(super) root: Option<&'a str>,
    /// The key is of a kind that controllers delete all the time.
    pub(super) is_churn: bool,
}

impl Deletion<'_> {
    /// Whether the key existed just before `revision`, so that an undo to then brings it back.
    pub(super) fn existed_before(&self, revision: i64) -> bool {
        let next = self.versions.iter().rfind(|it| it.revision >= revision);
        next.is_some_and(|it| !is_creation(it))
    }
}

pub(super) fn is_creation(change: &KeyChange) -> bool {
    !change.is_deletion && change.version == 1
}

/// The prefixes below which Kubernetes may keep the key `name`, or the keys that begin with it.
pub(super) fn possible_roots(name: &[u8], is_prefix: bool) -> Vec<String> {
    let name = str::from_utf8(name).unwrap_or_default();
    // An object's key has a resource and a name behind the prefix.
    let folders = if is_prefix { name } else { name.rsplitn(3, '/').nth(2).unwrap_or_default() };
    let folders = format!("{}/", folders.trim_end_matches('/'));
    let ends = folders.match_indices('/').skip(1).take(ROOT_DEPTH_MAX);
    let roots = ends.filter_map(|(end, _)| folders.get(..=end)).filter(|it| it.starts_with('/'));
    let default = (is_prefix && REGISTRY.starts_with(name)).then_some(REGISTRY);
    roots.chain(default).map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The deletions among `changes`, the latest first, without those of locks, events and expired
/// keys. `marks` has, with values, the changes in [`NAMESPACES`] of the [`possible_roots`] and
/// those of Helm's records. Both have the latest change of a key, and of a release, first.
pub(super) fn still_deleted<'a>(
    changes: impl Iterator<Item = &'a KeyChange>,
    marks: impl Iterator<Item = &'a KeyChange>,
) -> Vec<Deletion<'a>> {
    let marks = Marks::new(marks);
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for change in changes {
        keys.entry(&change.key).or_default().push(change);
    }
    let deletion = |versions: Vec<&'a KeyChange>| {
        let change = *versions.first().filter(|it| it.is_deletion)?;
        let key = str::from_utf8(&change.key).unwrap_or_default();
        // Of prefixes within each other, the innermost sorts last.
        let root = marks.roots.iter().copied().rfind(|it| key.starts_with(it));
        let path = root.and_then(|it| key.strip_prefix(it)).unwrap_or_default();
        if change.author.as_ref().is_some_and(|it| it.is_expiry)
            || versions.iter().any(|it| is_lock_key(&it.key, it.lease))
            || ROUTINE_FOLDERS.iter().any(|it| path.starts_with(it))
        {
            return None;
        }
        let mark = root.and_then(|root| {
            marks.of_namespace(root, path, change.revision).or_else(|| marks.of_release(change))
        });
        Some(Deletion {
            change,
            versions,
            start: mark.map_or(change.revision, |(revision, _)| revision),
            marked: mark.map(|(_, marked)| marked),
            root,
            is_churn: CHURNING_FOLDERS.iter().any(|it| path.starts_with(it)),
        })
    };
    let mut deletions: Vec<_> = keys.into_values().filter_map(deletion).collect();
    deletions.shared_sort_by_key(|it| -it.change.revision);
    deletions
}

/// The versions of the objects that may have a mark, the latest first.
struct Marks<'a> {
    roots: BTreeSet<&'a str>,
    /// By the root and the name.
    namespaces: BTreeMap<(&'a str, &'a str), Vec<&'a KeyChange>>,
    releases: BTreeMap<(&'a str, &'a str), Vec<&'a KeyChange>>,
}

impl<'a> Marks<'a> {
    fn new(changes: impl Iterator<Item = &'a KeyChange>) -> Self {
        let mut this = Self {
            roots: BTreeSet::from([REGISTRY]),
            namespaces: BTreeMap::new(),
            releases: BTreeMap::new(),
        };
        for change in changes {
            if let Some(release) = helm::release_of(&change.key) {
                this.releases.entry(release).or_default().push(change);
                continue;
            }
            let key = str::from_utf8(&change.key).unwrap_or_default();
            let Some((folder, name)) = key.rsplit_once('/') else { continue };
            let Some(root) = folder.strip_suffix("namespaces") else { continue };
            this.namespaces.entry((root, name)).or_default().push(change);
            if is_encrypted(change) || Object::of(&change.value).is_some_and(|it| it.is_namespace())
            {
                this.roots.insert(root);
            }
        }
        this
    }

    /// The mark of the namespace, if that was terminating when `path` was deleted at `revision`.
    fn of_namespace(
        &self,
        root: &'a str,
        path: &'a str,
        revision: i64,
    ) -> Option<(i64, Marked<'a>)> {
        let name = namespace_of(path)?;
        let versions = self.namespaces.get(&(root, name))?.iter();
        let mut before = versions.skip_while(|it| it.revision >= revision).peekable();
        if path.starts_with(NAMESPACES) && before.peek().is_some_and(|it| is_encrypted(it)) {
            return Some((revision, Marked::EncryptedNamespace(name)));
        }
        let mark = before.take_while(|it| is_terminating(&it.value)).last()?;
        Some((mark.revision, Marked::Namespace(name)))
    }

    /// The mark of the release, if `helm uninstall` has deleted this record.
    fn of_release(&self, deletion: &'a KeyChange) -> Option<(i64, Marked<'a>)> {
        let (folder, name) = helm::release_of(&deletion.key)?;
        let versions = self.releases.get(&(folder, name))?.iter();
        let mut before =
            versions.filter(|it| it.revision < deletion.revision && !it.is_deletion).peekable();
        if let Some(last) = before.peek().filter(|it| is_encrypted(it)) {
            let is_mark = last.version > helm::DEPLOYED_VERSION;
            return is_mark.then_some((last.revision, Marked::EncryptedRelease(name)));
        }
        let mark = before.take_while(|it| helm::is_uninstalling(&it.value)).last()?;
        Some((mark.revision, Marked::Release(name)))
    }
}

fn is_encrypted(change: &KeyChange) -> bool {
    change.value.starts_with(b"k8s:enc:")
}

/// The namespace that a key stands for, or that its object lies in, by its path below the prefix.
fn namespace_of(path: &str) -> Option<&str> {
    path.strip_prefix(NAMESPACES).or_else(|| path.split_once('/')?.1.rsplit('/').nth(1))
}
