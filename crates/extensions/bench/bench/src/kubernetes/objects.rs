//! The stored objects: their keys, their values, and the revision that each must have.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

use super::samples::{self, Sample};
use crate::{client::Channel, load::Workload, requests::TXN, writers::Writers};

/// A namespace has at most this many pods.
const NAMESPACE_PODS: u32 = 1_000;
/// Without the setting `nodes`, there is a lease for this many pods, up to the next number.
const NODE_PODS: u32 = 30;
const IMPLIED_NODES_MAX: u32 = 5_000;

/// A kind of object. An API server has a connection for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Pods,
    Leases,
    Nodes,
    /// Created and never updated, so they have no numbers.
    Events,
}

impl Resource {
    pub(super) const ALL: [Self; 4] = [Self::Pods, Self::Leases, Self::Nodes, Self::Events];

    /// Its directory, as Kubernetes names it.
    fn name(self) -> &'static str {
        match self {
            Self::Pods => "pods",
            Self::Leases => "leases",
            Self::Nodes => "minions",
            Self::Events => "events",
        }
    }
}

/// The objects of one resource.
struct Collection {
    samples: Vec<Sample>,
    /// The revision of each object's last write, by its number.
    revisions: Vec<AtomicI64>,
    /// The updates since the watches were created.
    updates: AtomicU64,
}

/// The objects of one cluster.
pub(crate) struct Objects {
    prefix: String,
    pods: Collection,
    leases: Collection,
    nodes: Collection,
    events: Collection,
    /// The time from which the values' stamps count, in microseconds.
    epoch: Instant,
    put_bytes: AtomicU64,
}

impl Objects {
    fn new(load: &Workload) -> Result<Self> {
        let collection = |texts: &[&str], count: u32| {
            anyhow::Ok(Collection {
                samples: texts.iter().copied().map(Sample::parse).collect::<Result<_>>()?,
                revisions: (0..count).map(|_| AtomicI64::new(0)).collect(),
                updates: AtomicU64::new(0),
            })
        };
        let implied = (load.pods() / NODE_PODS).min(IMPLIED_NODES_MAX).max(load.clients);
        Ok(Self {
            prefix: load.prefix.clone(),
            pods: collection(&samples::PODS, load.pods())?,
            leases: collection(&[samples::LEASE], load.nodes.unwrap_or(implied))?,
            nodes: collection(&[samples::NODE], load.churning_nodes())?,
            events: collection(&[samples::EVENT], 0)?,
            epoch: Instant::now(),
            put_bytes: AtomicU64::new(0),
        })
    }

    /// Creates all objects, many in each transaction.
    pub(super) async fn fill(
        channel: &Channel,
        writers: &Writers,
        load: &Workload,
    ) -> Result<Arc<Self>> {
        let objects = Arc::new(Self::new(load)?);
        for resource in Resource::ALL {
            let write = |numbers: Range<u32>| {
                let channel = channel.clone();
                let objects = Arc::clone(&objects);
                async move {
                    let put = |number| pb::RequestOp {
                        request: Some(Request::RequestPut(objects.put(resource, number))),
                    };
                    let success = numbers.clone().map(put).collect();
                    let txn = pb::TxnRequest { success, ..Default::default() };
                    let pb::TxnResponse { header, .. } = channel.write(TXN, &txn).await?;
                    let revision = header.unwrap_or_default().revision;
                    for number in numbers {
                        objects.revision(resource, number).store(revision, Relaxed);
                    }
                    Ok(())
                }
            };
            load.fill(writers, objects.count(resource), write).await?;
        }
        objects.take_put_bytes();
        Ok(objects)
    }

    pub(super) fn count(&self, resource: Resource) -> u32 {
        self.of(resource).revisions.len().try_into().unwrap_or(u32::MAX)
    }

    pub(super) fn updates(&self, resource: Resource) -> &AtomicU64 {
        &self.of(resource).updates
    }

    /// The keys of a resource.
    pub(super) fn keys(&self, resource: Resource) -> Range<Bytes> {
        self.directory(resource.name())
    }

    /// The keys of the pods of a random namespace, and their number.
    pub(super) fn random_namespace(&self) -> (Range<Bytes>, u32) {
        let namespace = fastrand::u32(..self.namespaces());
        let pods = (self.count(Resource::Pods) - namespace).div_ceil(self.namespaces());
        (self.directory(&format!("pods/team-{namespace}")), pods)
    }

    /// Pods that are created together lie in different namespaces, and all names in no order.
    pub(super) fn key(&self, resource: Resource, number: u32) -> Bytes {
        let prefix = &self.prefix;
        let name = number.wrapping_mul(0x9e37_79b1);
        let directory = resource.name();
        let team = number % self.namespaces();
        Bytes::from(match resource {
            Resource::Pods => format!("{prefix}{directory}/team-{team}/service-{name:08x}"),
            Resource::Leases => format!("{prefix}{directory}/kube-node-lease/node-{name:08x}"),
            Resource::Nodes => format!("{prefix}{directory}/node-{name:08x}"),
            Resource::Events => {
                format!(
                    "{prefix}{directory}/team-{team}/service-{name:08x}.{:x}",
                    fastrand::u64(..)
                )
            }
        })
    }

    pub(super) fn size(&self, resource: Resource, number: u32) -> usize {
        self.sample(resource, number).size()
    }

    /// The bytes of all objects' values.
    pub(super) fn bytes(&self) -> usize {
        let sizes = |resource| (0..self.count(resource)).map(move |it| self.size(resource, it));
        Resource::ALL.into_iter().flat_map(sizes).sum()
    }

    pub(super) fn revision(&self, resource: Resource, number: u32) -> &AtomicI64 {
        self.of(resource).revisions.get(number as usize).expect("each object has a revision")
    }

    /// A put of the object's next value, which holds the present time.
    pub(super) fn put(&self, resource: Resource, number: u32) -> pb::PutRequest {
        let stamp = self.epoch.elapsed().as_micros().try_into().unwrap_or(u64::MAX);
        let key = self.key(resource, number);
        let value = self.sample(resource, number).value(number.into(), stamp);
        self.put_bytes.fetch_add((key.len() + value.len()) as u64, Relaxed);
        pb::PutRequest { key, value, ..Default::default() }
    }

    /// The time of the [put](Self::put) of this value; `None` if it is empty.
    pub(super) fn put_at(&self, value: &[u8]) -> Option<Instant> {
        self.epoch.checked_add(Duration::from_micros(samples::stamp(value)?))
    }

    /// The bytes of the pairs that were put since the last call.
    pub(super) fn take_put_bytes(&self) -> u64 {
        self.put_bytes.swap(0, Relaxed)
    }

    fn of(&self, resource: Resource) -> &Collection {
        match resource {
            Resource::Pods => &self.pods,
            Resource::Leases => &self.leases,
            Resource::Nodes => &self.nodes,
            Resource::Events => &self.events,
        }
    }

    fn sample(&self, resource: Resource, number: u32) -> &Sample {
        let samples = &self.of(resource).samples;
        samples.get(number as usize % samples.len()).expect("a remainder is less than the length")
    }

    fn namespaces(&self) -> u32 {
        self.count(Resource::Pods).div_ceil(NAMESPACE_PODS)
    }

    fn directory(&self, name: &str) -> Range<Bytes> {
        format!("{}{name}/", self.prefix).into()..format!("{}{name}0", self.prefix).into()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::load::Scope;

    fn objects(load: &str) -> Objects {
        Objects::new(&Workload::parse_all(&[load.into()], "/", Scope::STARTED).unwrap()[0]).unwrap()
    }

    #[test]
    fn objects_have_the_asked_size() {
        let bytes = objects("kubernetes,size=20").bytes();
        assert!((19_900_000..20_100_000).contains(&bytes), "{bytes}");
    }

    #[test]
    fn objects_fill_their_directories_and_namespaces() {
        let objects = &objects("kubernetes,size=20,nodes=700,churn=10");
        let keys = |resource| (0..objects.count(resource)).map(move |it| objects.key(resource, it));
        let keys: BTreeSet<_> = Resource::ALL.into_iter().flat_map(keys).collect();
        let counts = Resource::ALL.map(|resource| keys.range(objects.keys(resource)).count());
        assert_eq!(counts, [3_333, 700, 70, 0]);
        for (namespace, pods) in (0..20).map(|_| objects.random_namespace()) {
            assert_eq!(keys.range(namespace).count(), pods as usize);
        }
    }
}
