//! The keys of one Kubernetes namespace, which lie under a prefix for each resource.

use super::Object;

/// The default of kube-apiserver's `--etcd-prefix`.
const ROOT_DEFAULT: &[u8] = b"/registry";

/// A namespace, its objects, and the volumes that are bound to its claims.
#[derive(Clone, Debug)]
pub struct Namespace {
    /// The prefix of all of Kubernetes' keys, with its last slash.
    pub root: Vec<u8>,
    /// The namespace's name.
    pub name: String,
}

impl Namespace {
    /// `root` is kube-apiserver's `--etcd-prefix`. Refuses a name that no namespace can have.
    pub fn new(root: Option<&[u8]>, name: &str) -> Result<Self, &'static str> {
        if name.is_empty() || !name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        {
            return Err("give one namespace's name, of lower-case letters, digits and hyphens");
        }
        let root = root.unwrap_or(ROOT_DEFAULT);
        let root = [root.strip_suffix(b"/").unwrap_or(root), b"/"].concat();
        Ok(Self { root, name: name.to_owned() })
    }

    /// The key of the `Namespace` object.
    pub fn key(&self) -> Vec<u8> {
        [self.root.as_slice(), b"namespaces/", self.name.as_bytes()].concat()
    }

    /// The keys that the namespace of the object at `key` may have: the root is not known, and a
    /// resource's path has one part or two.
    pub fn keys_for(key: &[u8]) -> Vec<Vec<u8>> {
        let parts: Vec<_> = key.split(|byte| *byte == b'/').collect();
        let [root @ .., _, name, _] = parts.as_slice() else { return Vec::new() };
        let roots = [root].into_iter().chain(root.split_last().map(|(_, root)| root));
        roots.map(|root| [root, &[b"namespaces", name]].concat().join(&b'/')).collect()
    }

    /// Whether a key belongs to it. Only a volume is judged by its value, which may be encrypted.
    pub fn contains(&self, key: &[u8], value: &[u8]) -> bool {
        let Some(path) = key.strip_prefix(self.root.as_slice()) else { return false };
        let mut parts = path.split(|byte| *byte == b'/');
        let first = parts.next().unwrap_or_default();
        // A custom resource follows its group, and `services` holds `specs` and `endpoints`.
        if first.contains(&b'.') || first == b"services" {
            parts.next();
        }
        match (first, parts.next(), parts.next()) {
            (b"persistentvolumes", ..) => Object::of(value).is_some_and(|volume| {
                !volume.is_released && volume.claim.is_some_and(|(name, _)| name == self.name)
            }),
            (b"namespaces", Some(name), None) | (_, Some(name), Some(_)) => {
                name == self.name.as_bytes()
            }
            _ => false,
        }
    }
}
