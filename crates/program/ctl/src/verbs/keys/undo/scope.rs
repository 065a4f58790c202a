//! The keys that an undo covers.

use bytes::Bytes;
use quorate_cli_common::CliError;
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_undo::kubernetes::Namespace;

use super::UndoArgs;
use crate::{
    args::{bad_arguments, bytes, prefix_range},
    print::shown_text,
    verbs::keys::command::{flag, operand},
};

pub(super) enum Scope {
    Key(Bytes),
    Prefix(Bytes),
    Kubernetes(Namespace),
}

impl Scope {
    pub(super) fn of(args: &UndoArgs) -> Result<Self, CliError> {
        // `--prefix` has a value of its own, or else turns the key into one, as for `get`.
        let (key, prefix) = match (args.name.clone().map(bytes), args.prefix.as_deref()) {
            (key, None) => (key, None),
            (Some(key), Some([])) => (None, Some(key)),
            (None, Some([prefix])) => (None, Some(bytes(prefix.clone()))),
            _ => return Err(bad_arguments("give one prefix: --prefix PREFIX, or PREFIX --prefix")),
        };
        if let Some(name) = &args.kubernetes_namespace {
            let namespace = Namespace::new(prefix.as_deref(), name);
            let named = |why| bad_arguments(format!("--kubernetes-namespace: {why}"));
            return namespace.map(Self::Kubernetes).map_err(named);
        }
        match (key, prefix) {
            (Some(key), _) if !key.is_empty() => Ok(Self::Key(key)),
            (_, Some(prefix)) if !prefix.is_empty() => Ok(Self::Prefix(prefix)),
            _ if args.all_keys => Ok(Self::Prefix(Bytes::new())),
            _ => Err(bad_arguments(
                "give a key or a --prefix that is not empty, --kubernetes-namespace, or --all-keys",
            )),
        }
    }

    /// The beginning of all its keys.
    pub(super) fn prefix(&self) -> Bytes {
        match self {
            Self::Key(prefix) | Self::Prefix(prefix) => prefix.clone(),
            Self::Kubernetes(namespace) => namespace.root.clone().into(),
        }
    }

    /// The range that is read.
    pub(super) fn range(&self) -> RangeRequest {
        let (key, range_end) = match self {
            Self::Key(key) => (key.clone(), Bytes::new()),
            Self::Prefix(_) | Self::Kubernetes(_) => prefix_range(&self.prefix()),
        };
        RangeRequest { key, range_end, ..RangeRequest::default() }
    }

    /// Whether a key of the range is covered. A volume that did not exist then is not.
    pub(super) fn covers(&self, key: &[u8], then: Option<&KeyValue>) -> bool {
        let Self::Kubernetes(namespace) = self else { return true };
        namespace.contains(key, then.map_or_default(|it| &*it.value))
    }

    /// Whether any key is covered, given its old version.
    pub(super) fn has(&self, key: &[u8], then: &KeyValue) -> bool {
        match self {
            Self::Key(own) => own == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Kubernetes(_) => self.covers(key, Some(then)),
        }
    }

    /// The last arguments of a command with this scope.
    pub(super) fn arguments(&self) -> String {
        match self {
            Self::Key(key) => operand(key),
            Self::Prefix(prefix) if prefix.is_empty() => "--all-keys".to_owned(),
            Self::Prefix(prefix) => flag("prefix", prefix),
            Self::Kubernetes(Namespace { root, name }) => {
                format!("{} {}", flag("prefix", root), flag("kubernetes-namespace", name))
            }
        }
    }

    /// The last line of a preview without any key.
    pub(super) fn nothing_to_undo(&self) -> &'static str {
        if let Self::Key(_) = self {
            "There is nothing to undo. This is one key; --prefix includes the keys below it."
        } else {
            "There is nothing to undo."
        }
    }

    pub(super) fn title(&self) -> String {
        match self {
            Self::Key(key) => format!("the key {}", shown_text(key)),
            Self::Prefix(prefix) if prefix.is_empty() => "all keys".to_owned(),
            Self::Prefix(prefix) => shown_text(prefix),
            Self::Kubernetes(namespace) => format!("the Kubernetes namespace {}", namespace.name),
        }
    }
}
