//! An API server's connections to its member: one for each resource, which carries the requests and
//! the watch.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use prost::Message;
use quorate_dial::{
    Target,
    grpc::{CallError, Code},
};
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb as pb;

use super::objects::Resource;
use crate::{client::Channel, requests::GRANT};

/// A lease is given to at most this many events, and for this long.
const LEASE_EVENTS: u32 = 1_000;
const LEASE_REUSE: Duration = Duration::from_secs(5);
/// Far below Kubernetes' hour, so that events expire during a run.
const LEASE_TTL: Duration = Duration::from_secs(20);
/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The number of requests that were repeated; `None` if a refusal ends the run.
pub(super) type Retries = Option<Arc<AtomicU64>>;

pub(super) struct ApiServer {
    /// In the order of [`Resource::ALL`].
    connections: Vec<Arc<Connection>>,
    /// Locked during a grant, so that the workers share one.
    lease: tokio::sync::Mutex<Option<EventLease>>,
}

/// The etcd lease with which events expire.
#[derive(Clone, Copy)]
pub(super) struct EventLease {
    pub(super) id: i64,
    asked: Instant,
    events: u32,
}

impl EventLease {
    pub(super) fn may_have_expired(&self) -> bool {
        self.asked.elapsed() >= LEASE_TTL
    }
}

impl ApiServer {
    pub(super) async fn connect(member: &Target, retries: &Retries) -> Result<Arc<Self>> {
        let mut connections = Vec::new();
        for _ in Resource::ALL {
            connections.push(Connection::open(member, retries).await?);
        }
        Ok(Arc::new(Self { connections, lease: tokio::sync::Mutex::default() }))
    }

    pub(super) fn connection(&self, resource: Resource) -> &Arc<Connection> {
        self.connections.get(resource as usize).expect("each resource has a connection")
    }

    /// The lease for one more event.
    pub(super) async fn event_lease(&self) -> Result<EventLease> {
        let is_usable =
            |it: &EventLease| it.events < LEASE_EVENTS && it.asked.elapsed() < LEASE_REUSE;
        let mut kept = self.lease.lock().await;
        let lease = if let Some(lease) = kept.filter(is_usable) {
            lease
        } else {
            let asked = Instant::now();
            let ttl = LEASE_TTL.as_secs().try_into()?;
            let grant = pb::LeaseGrantRequest { id: 0, ttl };
            let pb::LeaseGrantResponse { id, .. } =
                self.connection(Resource::Events).call(GRANT, &grant).await?;
            EventLease { id, asked, events: 0 }
        };
        Ok(*kept.insert(EventLease { events: lease.events + 1, ..lease }))
    }
}

/// A connection that can be replaced while it is in use.
pub(super) struct Connection {
    member: Target,
    channel: Mutex<Arc<Channel>>,
    retries: Retries,
}

impl Connection {
    pub(super) async fn open(member: &Target, retries: &Retries) -> Result<Arc<Self>> {
        let channel = Mutex::new(Arc::new(Channel::connect(member).await?));
        Ok(Arc::new(Self { member: member.clone(), channel, retries: retries.clone() }))
    }

    pub(super) fn channel(&self) -> Arc<Channel> {
        Arc::clone(&self.lock())
    }

    /// Dials again. The old connection closes when its calls have ended, so no write is in doubt.
    pub(super) async fn reconnect(&self) -> Result<()> {
        let channel = Arc::new(Channel::connect(&self.member).await?);
        *self.lock() = channel;
        Ok(())
    }

    /// Whether a request may reach the cluster twice.
    pub(super) fn repeats(&self) -> bool {
        self.retries.is_some()
    }

    /// Makes a unary call. If it [repeats](Self::repeats), it does so while the cluster is
    /// overloaded, until the run's time limit.
    pub(super) async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        loop {
            match (self.channel().unary(path, request).await, &self.retries) {
                (Err(error), Some(retries)) if is_overload(&error) => retries.fetch_add(1, Relaxed),
                (outcome, _) => return outcome,
            };
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Channel>> {
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn has_code(error: &anyhow::Error, wanted: Code) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Status { code, .. }) if *code == wanted)
}

/// Timeouts and changes of leader are `Unavailable`. A full quota shares its code with too many
/// requests, and does not pass.
fn is_overload(error: &anyhow::Error) -> bool {
    has_code(error, Code::Unavailable)
        || has_code(error, Code::DeadlineExceeded)
        || matches!(
            error.downcast_ref(),
            Some(CallError::Status { code: Code::ResourceExhausted, message })
                if EtcdError::from_text(message) == Some(EtcdError::TooManyRequests)
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_refusal_is_an_overload() {
        for (code, message, passes) in [
            (Code::Unavailable, "etcdserver: request timed out", true),
            (Code::ResourceExhausted, "etcdserver: too many requests", true),
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", false),
            (Code::InvalidArgument, "etcdserver: request is too large", false),
        ] {
            let error = CallError::Status { code, message: message.into() }.into();
            assert_eq!(is_overload(&error), passes, "{message}");
        }
    }
}
