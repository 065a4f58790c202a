//! Finds the deletion for which `history` offers an undo.
//!
//! Kubernetes deletes a namespace in many revisions: it marks the namespace, deletes its objects,
//! and then its key. The undo must go back to before the mark.

use quorate_etcd_proto::inspect::KeyChange;
use quorate_sorted::{SortedMap, SortedSet};
use quorate_undo::{kubernetes::is_terminating, rules::is_lock_key};

/// The prefix of all of Kubernetes' keys.
pub(super) const REGISTRY: &str = "/registry/";
/// The prefix of its namespaces' own keys.
pub(super) const NAMESPACES: &str = "/registry/namespaces/";

/// A deletion whose keys are still absent.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Deletion<'a> {
    /// The revision at which it began.
    pub(super) revision: i64,
    /// The Kubernetes namespace that it has deleted.
    pub(super) namespace: Option<&'a str>,
    /// That namespace is encrypted, so the deletion may have begun at any earlier revision.
    pub(super) is_start_hidden: bool,
}

/// The latest deletion of a namespace that `changes` took part in, or else their latest deletion.
/// `namespaces` are the changes below [`NAMESPACES`], with values. Both have the latest first.
pub(super) fn latest<'a>(
    changes: impl Iterator<Item = &'a KeyChange>,
    namespaces: impl Iterator<Item = &'a KeyChange>,
) -> Option<Deletion<'a>> {
    let mut versions = SortedMap::<_, Vec<_>>::new();
    for change in namespaces {
        versions.entry(namespace_of(&change.key)).or_default().push(change);
    }
    let changes: Vec<_> = changes.collect();
    let locks: SortedSet<_> =
        changes.iter().filter(|it| is_lock_key(&it.key, it.lease)).map(|it| &it.key).collect();
    let mut seen = SortedSet::new();
    let mut plain = None;
    for change in changes {
        let has_expired = change.author.as_ref().is_some_and(|it| it.is_expiry);
        let is_meant = has_expired || locks.contains(&&change.key);
        if !seen.insert(&change.key) || !change.is_deletion || is_meant {
            continue;
        }
        let namespace = namespace_of(&change.key);
        let before = versions.get(&namespace).into_iter().flatten();
        let mut before = before.skip_while(|it| it.revision >= change.revision).peekable();
        if change.key.starts_with(NAMESPACES.as_bytes())
            && before.peek().is_some_and(|it| it.value.starts_with(b"k8s:enc:"))
        {
            return Some(Deletion { revision: change.revision, namespace, is_start_hidden: true });
        }
        if let Some(mark) = before.take_while(|it| is_terminating(&it.value)).last() {
            return Some(Deletion { revision: mark.revision, namespace, ..Deletion::default() });
        }
        plain = plain.or(Some(Deletion { revision: change.revision, ..Deletion::default() }));
    }
    plain
}

/// The namespace that a key stands for, or that its object lies in.
fn namespace_of(key: &[u8]) -> Option<&str> {
    let key = str::from_utf8(key).ok()?;
    let of_object = || key.strip_prefix(REGISTRY)?.split_once('/')?.1.rsplit('/').nth(1);
    key.strip_prefix(NAMESPACES).or_else(of_object)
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
            let expected = Deletion { revision, namespace, is_start_hidden: false };
            assert_eq!(found, Some(expected), "{key} at {at}");
        }
        let encrypted = KeyChange { value: "k8s:enc:x".into(), ..version(8, "{}") };
        let shop = [deleted(SHOP, 9), encrypted];
        assert!(latest(shop.iter(), shop.iter()).unwrap().is_start_hidden);
    }
}
