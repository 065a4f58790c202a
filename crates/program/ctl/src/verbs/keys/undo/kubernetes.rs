//! Checks a plan against the Kubernetes objects around its keys, which may be outside of its range.

use std::collections::BTreeSet;

use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_undo::kubernetes::{Namespace, Object, is_terminating};

use super::plan::{Plan, Step};
use crate::{client::channel::Channel, print::shown_text};

/// The namespaces that a plan's objects belong to.
#[derive(Debug, Default)]
pub(super) struct Namespaces {
    /// Why the plan must not be written.
    pub(super) refusal: Option<String>,
    /// The plan ends the deletion of one.
    pub(super) ends_deletion: bool,
}

impl Namespaces {
    pub(super) async fn of(channel: &Channel, plan: &mut Plan) -> Result<Self, CliError> {
        let mut needed = BTreeSet::new();
        let mut written = BTreeSet::new();
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            let Step { key, value, mod_revision, .. } = entry.step;
            match Object::of(&value).filter(|_| !entry.is_done) {
                // An encrypted one shows only by its key.
                Some(object) if object.is_namespace() || key == plan.head.kubernetes_namespace => {
                    needed.insert(key.to_vec());
                    written.insert((key.to_vec(), mod_revision));
                }
                Some(_) => needed.extend(Namespace::keys_for(&key)),
                None => {}
            }
        }
        let mut found = Self::default();
        for key in needed {
            let (state, revision) = match read(channel, key.clone()).await? {
                Some(now) if is_terminating(&now.value) => ("terminating", now.mod_revision),
                None if key == plan.head.kubernetes_namespace => ("deleted", 0),
                Some(_) | None => continue,
            };
            if written.contains(&(key.clone(), revision)) {
                found.ends_deletion |= revision > 0;
            } else {
                found.refusal = Some(format!(
                    "the namespace is {state} ({}), so its objects cannot return alone: run undo \
                     with --kubernetes-namespace, and without --apply",
                    shown_text(&key)
                ));
            }
        }
        Ok(found)
    }
}

/// Whether `step` writes a volume that Kubernetes would erase, since its claim is not there.
pub(super) async fn erases_volume(channel: &Channel, step: &Step) -> Result<bool, CliError> {
    let Some(volume) = Object::of(&step.value) else { return Ok(false) };
    let Some(key) = volume.vital_claim(&step.key) else { return Ok(false) };
    let claim = read(channel, key).await?.and_then(|it| Object::of(&it.value));
    Ok(!claim.is_some_and(|claim| claim.holds(&volume)))
}

/// A key that the user may not read counts as absent.
pub(super) async fn read(channel: &Channel, key: Vec<u8>) -> Result<Option<KeyValue>, CliError> {
    match channel.unary(&RangeRequest { key: key.into(), ..RangeRequest::default() }).await {
        Err(error) if error.cause == Cause::Etcd(EtcdError::PermissionDenied) => Ok(None),
        response => Ok(response?.kvs.pop()),
    }
}
