//! The stored objects: their keys, their content, and the revision that each must have.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
};

use anyhow::Result;
use bytes::Bytes;
use fastrand::Rng;
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

use crate::{client::Channel, load::Workload, requests::TXN, writers::Writers};

/// The sizes of pods, each equally frequent.
const POD_BYTES: [usize; 11] =
    [1_000, 1_500, 2_000, 2_500, 3_000, 4_000, 5_000, 6_000, 9_000, 12_000, 20_000];
/// Their mean.
pub(crate) const OBJECT_BYTES_MEAN: u32 = 6_000;
const NODE_LEASE_BYTES: usize = 500;
/// A namespace has at most this many pods.
const NAMESPACE_PODS: u32 = 1_000;
const NODE_PODS: u32 = 30;
const NODES_MAX: u32 = 5_000;
/// Values are cut from a text of this size, far more than a block of any store.
const TEXT_BYTES: usize = 4 << 20;

/// A kind of object that is updated and watched.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resource {
    Pods,
    NodeLeases,
}

/// The objects of one cluster. Pods have the first numbers, and node leases the rest.
pub(crate) struct Objects {
    pub(super) prefix: String,
    pods: u32,
    nodes: u32,
    revisions: Vec<AtomicI64>,
    text: Bytes,
    /// The updates of each resource since its watches were created.
    updates: (AtomicU64, AtomicU64),
    put_bytes: AtomicU64,
}

impl Objects {
    fn new(load: &Workload) -> Self {
        let (pods, nodes) =
            (load.pods(), (load.pods() / NODE_PODS).min(NODES_MAX).max(load.clients));
        Self {
            prefix: load.prefix.clone(),
            pods,
            nodes,
            revisions: (0..pods + nodes).map(|_| AtomicI64::new(0)).collect(),
            text: text(),
            updates: Default::default(),
            put_bytes: AtomicU64::new(0),
        }
    }

    /// Creates all objects, many in each transaction.
    pub(super) async fn fill(
        channel: &Channel,
        writers: &Writers,
        load: &Workload,
    ) -> Result<Arc<Self>> {
        let objects = Arc::new(Self::new(load));
        let write = |numbers: Range<u32>| {
            let (channel, objects) = (channel.clone(), Arc::clone(&objects));
            async move {
                let put = |number| objects.put(objects.key(number), objects.size(number), 0);
                let success = numbers.clone().map(put).collect();
                let txn = pb::TxnRequest { success, ..Default::default() };
                let pb::TxnResponse { header, .. } = channel.write(TXN, &txn).await?;
                let revision = header.unwrap_or_default().revision;
                numbers.for_each(|number| objects.revision(number).store(revision, Relaxed));
                Ok(())
            }
        };
        load.fill(writers, objects.pods + objects.nodes, write).await?;
        objects.take_put_bytes();
        Ok(objects)
    }

    pub(super) fn numbers(&self, resource: Resource) -> Range<u32> {
        match resource {
            Resource::Pods => 0..self.pods,
            Resource::NodeLeases => self.pods..self.pods + self.nodes,
        }
    }

    pub(super) fn updates(&self, resource: Resource) -> &AtomicU64 {
        match resource {
            Resource::Pods => &self.updates.0,
            Resource::NodeLeases => &self.updates.1,
        }
    }

    /// The keys of a resource.
    pub(super) fn keys(&self, resource: Resource) -> Range<Bytes> {
        self.directory(match resource {
            Resource::Pods => "pods",
            Resource::NodeLeases => "leases",
        })
    }

    /// The keys of a random namespace, and their number.
    pub(super) fn random_namespace(&self) -> (Range<Bytes>, u32) {
        let namespace = fastrand::u32(..self.namespaces());
        let pods = (self.pods - namespace).div_ceil(self.namespaces());
        (self.directory(&format!("pods/team-{namespace}")), pods)
    }

    /// Pods that are created together lie in different namespaces, and their names in no order.
    pub(super) fn key(&self, number: u32) -> Bytes {
        let (prefix, name) = (&self.prefix, number.wrapping_mul(0x9e37_79b1));
        if number < self.pods {
            format!("{prefix}pods/team-{}/service-{name:08x}", number % self.namespaces()).into()
        } else {
            format!("{prefix}leases/kube-node-lease/node-{name:08x}").into()
        }
    }

    pub(super) fn size(&self, number: u32) -> usize {
        let of_pod = POD_BYTES.get(number as usize % POD_BYTES.len());
        *of_pod.filter(|_| number < self.pods).unwrap_or(&NODE_LEASE_BYTES)
    }

    /// The bytes of all objects' values.
    pub(super) fn bytes(&self) -> usize {
        (0..self.pods + self.nodes).map(|number| self.size(number)).sum()
    }

    pub(super) fn revision(&self, number: u32) -> &AtomicI64 {
        self.revisions.get(number as usize).expect("each object has a revision")
    }

    /// A put of a new value of this size.
    pub(super) fn put(&self, key: Bytes, bytes: usize, lease: i64) -> pb::RequestOp {
        self.put_bytes.fetch_add((key.len() + bytes) as u64, Relaxed);
        let start = fastrand::usize(..TEXT_BYTES - bytes);
        let value = self.text.slice(start..start + bytes);
        let put = pb::PutRequest { key, value, lease, ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    }

    /// The bytes of the pairs that were put since the last call.
    pub(super) fn take_put_bytes(&self) -> u64 {
        self.put_bytes.swap(0, Relaxed)
    }

    fn namespaces(&self) -> u32 {
        self.pods.div_ceil(NAMESPACE_PODS)
    }

    fn directory(&self, name: &str) -> Range<Bytes> {
        format!("{}{name}/", self.prefix).into()..format!("{}{name}0", self.prefix).into()
    }
}

/// JSON with the fields of a pod, and random names, ids and times.
fn text() -> Bytes {
    let (mut text, mut rng) = (String::new(), Rng::with_seed(1));
    while text.len() < TEXT_BYTES {
        let (name, id, small) = (rng.u32(..), rng.u128(..), rng.u8(10..60));
        let field = match rng.u8(..6) {
            0 => format!(
                r#"{{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"service-{name:x}","uid":"{id:x}","controller":true,"blockOwnerDeletion":true}},"#
            ),
            1 => format!(
                r#"{{"name":"app-{name:x}","image":"example/app@sha256:{id:x}","resources":{{"requests":{{"cpu":"{small}0m","memory":"256Mi"}}}},"terminationMessagePath":"/dev/termination-log","imagePullPolicy":"IfNotPresent"}},"#
            ),
            2 => format!(
                r#"{{"type":"Ready","status":"True","lastProbeTime":null,"lastTransitionTime":"2026-01-01T10:{small}:00Z"}},"#
            ),
            3 => format!(
                r#"{{"name":"kube-api-access-{name:x}","readOnly":true,"mountPath":"/var/run/secrets/kubernetes.io/serviceaccount"}},"#
            ),
            4 => format!(r#"{{"name":"SETTING_{small}","value":"{name}"}},"#),
            _ => format!(
                r#""k:{{\"name\":\"app-{name:x}\"}}":{{".":{{}},"f:image":{{}},"f:imagePullPolicy":{{}},"f:name":{{}},"f:resources":{{}}}},"#
            ),
        };
        text += &field;
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::load::Scope;

    #[test]
    fn objects_have_the_asked_size_and_fill_their_namespaces() {
        let loads = Workload::parse_all(&["kubernetes,size=20".into()], "/", Scope::STARTED);
        let objects = Objects::new(&loads.unwrap()[0]);
        assert!((19_900_000..20_100_000).contains(&objects.bytes()), "{}", objects.bytes());
        let keys: BTreeSet<_> =
            (0..objects.pods + objects.nodes).map(|it| objects.key(it)).collect();
        for resource in [Resource::Pods, Resource::NodeLeases] {
            assert_eq!(keys.range(objects.keys(resource)).count(), objects.numbers(resource).len());
        }
        for (namespace, pods) in (0..20).map(|_| objects.random_namespace()) {
            assert_eq!(keys.range(namespace).count(), pods as usize);
        }
    }
}
