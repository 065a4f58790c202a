//! Finds the objects of a plan that kube-apiserver may be unable to read, because their provider or
//! key has left its `EncryptionConfiguration`. One such object fails the lists of its resource, and
//! keeps kube-apiserver from becoming ready.

use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_sorted::SortedMap;
use quorate_undo::kubernetes::Object;

use super::{
    plan::{Plan, Step},
    scan::Scan,
};
use crate::{args::prefix_range, client::channel::Channel, print::shown_text};

const WAY_OUT: &str = "kube-apiserver may fail to read it, and then to start. Put that provider or \
    key first in its EncryptionConfiguration, create one such object, and apply the plan again";

/// The prefix of an object's resource or of a wider range, and the provider of its value.
type Storage = (Vec<u8>, Vec<u8>);

/// The numbers of a plan's objects that are stored like none of their resource's present ones.
#[derive(Debug, Default)]
pub(super) struct RetiredProviders(SortedMap<Storage, u64>);

impl RetiredProviders {
    pub(super) async fn of(channel: &Channel, plan: &mut Plan) -> Result<Self, CliError> {
        let mut planned = SortedMap::<Storage, u64>::new();
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            if let Some(storage) = storage_of(&entry.step).filter(|_| !entry.is_done) {
                *planned.entry(storage).or_default() += 1;
            }
        }
        let mut retired = SortedMap::new();
        for (storage, count) in planned {
            if is_retired(channel, &storage).await? {
                retired.insert(storage, count);
            }
        }
        Ok(Self(retired))
    }

    /// The preview's warnings.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(storage, count)| {
            format!("objects that will be refused: {count}. For each, {}", reason(storage))
        })
    }

    /// Why `step` is not written, if it is one of those objects.
    pub(super) fn refusal(&self, step: &Step) -> Option<String> {
        storage_of(step).filter(|it| self.0.contains_key(it)).as_ref().map(reason)
    }
}

fn storage_of(step: &Step) -> Option<Storage> {
    let resource = step.key.rsplitn(3, |byte| *byte == b'/').nth(2)?;
    Some(([resource, b"/"].concat(), provider_of(&step.value)?.to_vec()))
}

/// `k8s:enc:PROVIDER:VERSION:NAME:`, or nothing for an unencrypted object.
fn provider_of(value: &[u8]) -> Option<&[u8]> {
    if !value.starts_with(b"k8s:enc:") {
        return Object::of(value).map(|_| &[][..]);
    }
    value.get(..value.split_inclusive(|byte| *byte == b':').take(5).map(<[u8]>::len).sum())
}

/// A resource that has no objects, or may not be read, shows nothing.
async fn is_retired(channel: &Channel, (resource, provider): &Storage) -> Result<bool, CliError> {
    let (key, range_end) = prefix_range(resource);
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    match channel.unary(&RangeRequest { limit: 1, keys_only: true, ..range.clone() }).await {
        Err(error) if error.cause == Cause::Etcd(EtcdError::PermissionDenied) => return Ok(false),
        response => drop(response?),
    }
    let (mut objects, mut has_others) = (Scan::of_present(channel.clone(), range), false);
    while objects.peek().await?.is_some() {
        match provider_of(&objects.take().unwrap_or_default().value) {
            Some(own) if own == provider => return Ok(false),
            other => has_others |= other.is_some(),
        }
    }
    Ok(has_others)
}

fn reason((resource, provider): &Storage) -> String {
    let how = if provider.is_empty() {
        "unencrypted".to_owned()
    } else {
        format!("encrypted by {}", shown_text(provider))
    };
    format!("it is {how}, unlike all that {} has now, so {WAY_OUT}", shown_text(resource))
}
