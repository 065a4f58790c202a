//! Finds the deletion for which `history` offers an undo.
//!
//! Kubernetes deletes a namespace in many revisions: it marks the namespace, deletes its objects,
//! and then its key. The undo must go back to before the mark.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_proto::inspect::KeyChange;
use quorate_undo::{
    kubernetes::{Object, is_terminating},
    rules::is_lock_key,
};

/// The default prefix of all of Kubernetes' keys, which kube-apiserver's `--etcd-prefix` changes.
pub(super) const REGISTRY: &str = "/registry/";
/// The folder of its namespaces' own keys, below that prefix.
pub(super) const NAMESPACES: &str = "namespaces/";
/// A prefix of more folders than this is not found.
const ROOT_DEPTH_MAX: usize = 8;

/// A deletion whose keys are still absent.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Deletion<'a> {
    /// The revision at which it began.
    pub(super) revision: i64,
    /// The prefix of the Kubernetes that its keys belong to.
    pub(super) root: Option<&'a str>,
    /// The Kubernetes namespace that it has deleted.
    pub(super) namespace: Option<&'a str>,
    /// That namespace is encrypted, so the deletion may have begun at any earlier revision.
    pub(super) is_start_hidden: bool,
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

/// The latest deletion of a namespace that `changes` took part in, or else their latest deletion.
/// `namespaces` are the changes in [`NAMESPACES`] of the [`possible_roots`], with values. Both have
/// the latest change of a key first.
pub(super) fn latest<'a>(
    changes: impl Iterator<Item = &'a KeyChange>,
    namespaces: impl Iterator<Item = &'a KeyChange>,
) -> Option<Deletion<'a>> {
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    let mut roots = BTreeSet::new();
    roots.insert(REGISTRY);
    for change in namespaces {
        let Some((folder, name)) =
            str::from_utf8(&change.key).ok().and_then(|it| it.rsplit_once('/'))
        else {
            continue;
        };
        let Some(root) = folder.strip_suffix("namespaces") else { continue };
        versions.entry((root, name)).or_default().push(change);
        let is_encrypted = change.value.starts_with(b"k8s:enc:");
        if is_encrypted || Object::of(&change.value).is_some_and(|it| it.is_namespace()) {
            roots.insert(root);
        }
    }
    let changes: Vec<_> = changes.collect();
    let locks: BTreeSet<_> =
        changes.iter().filter(|it| is_lock_key(&it.key, it.lease)).map(|it| &it.key).collect();
    let mut seen = BTreeSet::new();
    let mut plain = None;
    for change in changes {
        let has_expired = change.author.as_ref().is_some_and(|it| it.is_expiry);
        let is_meant = has_expired || locks.contains(&&change.key);
        if !seen.insert(&change.key) || !change.is_deletion || is_meant {
            continue;
        }
        let key = str::from_utf8(&change.key).unwrap_or_default();
        // Of prefixes within each other, the innermost sorts last.
        let root = roots.iter().copied().rfind(|it| key.starts_with(it));
        let path = root.and_then(|it| key.strip_prefix(it)).unwrap_or_default();
        let namespace = namespace_of(path);
        let before = root.zip(namespace).and_then(|it| versions.get(&it)).into_iter().flatten();
        let mut before = before.skip_while(|it| it.revision >= change.revision).peekable();
        let found = Deletion { revision: change.revision, root, ..Deletion::default() };
        if path.starts_with(NAMESPACES)
            && before.peek().is_some_and(|it| it.value.starts_with(b"k8s:enc:"))
        {
            return Some(Deletion { namespace, is_start_hidden: true, ..found });
        }
        if let Some(mark) = before.take_while(|it| is_terminating(&it.value)).last() {
            return Some(Deletion { revision: mark.revision, namespace, ..found });
        }
        plain = plain.or(Some(found));
    }
    plain
}

/// The namespace that a key stands for, or that its object lies in, by its path below the prefix.
fn namespace_of(path: &str) -> Option<&str> {
    path.strip_prefix(NAMESPACES).or_else(|| path.split_once('/')?.1.rsplit('/').nth(1))
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::inspect::Author;

    use super::*;

    fn deleted(key: &'static str, revision: i64) -> KeyChange {
        KeyChange { key: key.into(), revision, is_deletion: true, ..KeyChange::default() }
    }

    #[test]
    fn locks_and_expired_and_recreated_keys_get_no_undo() {
        let expiry = Some(Author { is_expiry: true, ..Author::default() });
        let changes = [
            deleted("lock/2a", 11),
            KeyChange { is_deletion: false, lease: 0x2a, ..deleted("lock/2a", 10) },
            KeyChange { author: expiry, ..deleted("lock", 9) },
            KeyChange { is_deletion: false, ..deleted("a", 8) },
            deleted("a", 7),
            deleted("b", 6),
            deleted("c", 5),
        ];
        let found = latest(changes.iter(), [].iter());
        assert_eq!(found, Some(Deletion { revision: 6, ..Deletion::default() }));
    }

    #[test]
    fn any_folder_above_a_key_may_be_the_prefix_of_kubernetes() {
        assert_eq!(possible_roots(b"/t/a/pods/shop/web", false), ["/t/", "/t/a/", "/t/a/pods/"]);
        assert_eq!(possible_roots(b"/t", true), ["/t/"]);
        assert_eq!(possible_roots(b"/", true), [REGISTRY]);
        assert!(possible_roots(b"/app/mode", false).is_empty());
        assert!(possible_roots(b"a/b/c/d", false).is_empty());
        assert_eq!(possible_roots("/a".repeat(99).as_bytes(), true).len(), ROOT_DEPTH_MAX);
    }

    #[test]
    fn deletion_of_a_namespace_begins_at_its_mark() {
        const SHOP: &str = "/registry/namespaces/shop";
        let version = |revision, metadata: &str| {
            let value =
                format!(r#"{{"apiVersion":"v1","kind":"Namespace","metadata":{metadata}}}"#);
            KeyChange { is_deletion: false, value: value.into(), ..deleted(SHOP, revision) }
        };
        let mark = r#"{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#;
        let shop = [deleted(SHOP, 9), version(8, mark), version(5, mark), version(2, "{}")];
        for (key, at, revision, namespace) in [
            (SHOP, 9, 5, Some("shop")),
            ("/registry/services/specs/shop/web", 6, 5, Some("shop")),
            ("/registry/pods/shop/web", 4, 4, None),
            ("/registry/pods/shop/web", 10, 10, None),
            ("/registry/pods/shopping/shop", 6, 6, None),
        ] {
            let changes = [deleted(key, at)];
            let found = latest(changes.iter(), shop.iter());
            let root = Some(REGISTRY);
            let expected = Deletion { revision, root, namespace, is_start_hidden: false };
            assert_eq!(found, Some(expected), "{key} at {at}");
        }
        let encrypted = KeyChange { value: "k8s:enc:x".into(), ..version(8, "{}") };
        let shop = [deleted(SHOP, 9), encrypted];
        assert!(latest(shop.iter(), shop.iter()).unwrap().is_start_hidden);
    }
}
