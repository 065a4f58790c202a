//! Finds the objects of a plan that kube-apiserver may be unable to read, because their provider or
//! key has left its `EncryptionConfiguration`. One such object fails the lists of its resource, and
//! keeps kube-apiserver from becoming ready.

use std::collections::BTreeMap;

use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_undo::kubernetes::Object;

use super::{
    plan::{Plan, Step},
    scan::Scan,
};
use crate::{args::prefix_range, client::channel::Channel, print::shown_text};

const ENCRYPTED: &[u8] = b"k8s:enc:";
const WAY_OUT: &str = "kube-apiserver may fail to read it, and then to start. Put that provider or \
    key first in its EncryptionConfiguration, create one such object, and apply the plan again. \
    Then put the present one first, and REWRITE ALL OBJECTS of the resource before you remove the other";

/// The prefix of an object's resource or of a wider range, and the provider of its value.
type Storage = (Vec<u8>, Vec<u8>);

/// What a resource's present objects show of a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    InUse,
    Retired,
    /// The resource has no objects, or may not be read.
    None,
}

/// The numbers of a plan's objects by the way they are stored, and what is known of each way.
#[derive(Debug)]
pub(super) struct RetiredProviders {
    planned: BTreeMap<Storage, (u64, Evidence)>,
    /// The first of all of Kubernetes' objects is encrypted, as with the resource `*.*`.
    is_all_encrypted: bool,
}

impl RetiredProviders {
    pub(super) async fn of(channel: &Channel, plan: &mut Plan) -> Result<Self, CliError> {
        let mut planned = BTreeMap::<Storage, u64>::new();
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            if let Some(storage) = storage_of(&entry.step).filter(|_| !entry.is_done) {
                *planned.entry(storage).or_default() += 1;
            }
        }
        let mut found = BTreeMap::new();
        for (storage, count) in planned {
            let evidence = look_for(channel, &storage).await?;
            found.insert(storage, (count, evidence));
        }
        let is_all_encrypted = match found.iter().find(|(_, it)| it.1 == Evidence::None) {
            Some(((resource, _), _)) => is_first_encrypted(channel, resource).await?,
            None => false,
        };
        Ok(Self { planned: found, is_all_encrypted })
    }

    /// Whether kube-apiserver may encrypt the resource. Most encrypt nothing, or only Secrets.
    fn may_be_encrypted(&self, (resource, provider): &Storage) -> bool {
        !provider.is_empty()
            || resource.ends_with(b"/secrets/")
            || self.is_all_encrypted
            || self.planned.values().any(|it| it.1 == Evidence::Retired)
    }

    /// A key that is retired for one resource counts as retired for those that show nothing.
    fn evidence(&self, storage: &Storage) -> Evidence {
        let own = self.planned.get(storage).map_or(Evidence::InUse, |it| it.1);
        let mut alike = self.planned.iter().filter(|(other, _)| other.1 == storage.1);
        let is_retired = !storage.1.is_empty() && alike.any(|(_, it)| it.1 == Evidence::Retired);
        if own == Evidence::None && is_retired { Evidence::Retired } else { own }
    }

    /// The preview's warnings.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.planned.iter().filter_map(|(storage, (count, _))| match self.evidence(storage) {
            Evidence::Retired => Some(format!(
                "objects that will be refused: {count}. For each, {}",
                reason(storage)
            )),
            Evidence::None if self.may_be_encrypted(storage) => Some(format!(
                "objects of {} that are {}: {count}. No other one shows that kube-apiserver can \
                     read them, and if it cannot, it DOES NOT START until they are deleted: check \
                     its EncryptionConfiguration",
                shown_text(&storage.0),
                described(&storage.1)
            )),
            Evidence::None | Evidence::InUse => None,
        })
    }

    /// Why `step` is not written, if its provider seems retired.
    pub(super) fn refusal(&self, step: &Step) -> Option<String> {
        storage_of(step).filter(|it| self.evidence(it) == Evidence::Retired).as_ref().map(reason)
    }
}

fn storage_of(step: &Step) -> Option<Storage> {
    let resource = step.key.rsplitn(3, |byte| *byte == b'/').nth(2)?;
    Some(([resource, b"/"].concat(), provider_of(&step.value)?.to_vec()))
}

/// `k8s:enc:PROVIDER:VERSION:NAME:`, or nothing for an unencrypted object.
fn provider_of(value: &[u8]) -> Option<&[u8]> {
    if !value.starts_with(ENCRYPTED) {
        return Object::of(value).map(|_| &[][..]);
    }
    value.get(..value.split_inclusive(|byte| *byte == b':').take(5).map(<[u8]>::len).sum())
}

async fn look_for(channel: &Channel, (resource, provider): &Storage) -> Result<Evidence, CliError> {
    let (key, range_end) = prefix_range(resource);
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    match channel.unary(&RangeRequest { limit: 1, keys_only: true, ..range.clone() }).await {
        Err(error) if error.cause == Cause::Etcd(EtcdError::PermissionDenied) => {
            return Ok(Evidence::None);
        }
        response => drop(response?),
    }
    let mut objects = Scan::of_present(channel.clone(), range);
    let mut has_others = false;
    while objects.peek().await?.is_some() {
        match provider_of(&objects.take().unwrap_or_default().value) {
            Some(own) if own == provider => return Ok(Evidence::InUse),
            other => has_others |= other.is_some(),
        }
    }
    Ok(if has_others { Evidence::Retired } else { Evidence::None })
}

async fn is_first_encrypted(channel: &Channel, resource: &[u8]) -> Result<bool, CliError> {
    let root: Vec<_> = resource.split_inclusive(|byte| *byte == b'/').take(2).collect();
    let (key, range_end) = prefix_range(&root.concat());
    match channel.unary(&RangeRequest { key, range_end, limit: 1, ..<_>::default() }).await {
        Err(error) if error.cause == Cause::Etcd(EtcdError::PermissionDenied) => Ok(false),
        response => Ok(response?.kvs.first().is_some_and(|it| it.value.starts_with(ENCRYPTED))),
    }
}

fn described(provider: &[u8]) -> String {
    if provider.is_empty() {
        "unencrypted".to_owned()
    } else {
        format!("encrypted by {}", shown_text(provider))
    }
}

fn reason((_, provider): &Storage) -> String {
    format!("it is {}, unlike the present objects, so {WAY_OUT}", described(provider))
}
