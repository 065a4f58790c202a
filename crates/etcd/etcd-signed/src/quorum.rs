//! The connections to the members, and the wait for a reply that enough of them have signed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate_dial::{
    Target,
    grpc::{CallError, Channel},
};
use tokio::{
    sync::Mutex,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, Status};

use crate::wire::{Ask, Confirmation, REPLY_BYTES_MAX, RequestId, SUBMIT_PATH, Submission};

/// How long a member has to get a request executed, before the next one is asked to order it.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long slower members may still answer after a confirmation. Servers limit stream resets.
const GRACE: Duration = Duration::from_secs(1);
/// A dial may take this long.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed dial.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);
/// The length at which a member's error text is cut.
const ERROR_CHARS_MAX: usize = 400;

/// The number of faulty members that a cluster of this size tolerates; at least one.
pub fn faulty(members: usize) -> usize {
    (members.saturating_sub(1) / 3).max(1)
}

#[derive(Debug, Default)]
enum Connection {
    #[default]
    Closed,
    Open(Channel),
    Failed(Instant, String),
}

/// A connection to one endpoint, which is dialled when it is needed.
#[derive(Debug)]
pub(crate) struct Link {
    name: String,
    target: Target,
    connection: Mutex<Connection>,
}

impl Link {
    pub(crate) fn new((name, target): (String, Target)) -> Arc<Self> {
        Arc::new(Self { name, target, connection: Mutex::default() })
    }

    pub(crate) async fn channel(&self) -> Result<Channel, String> {
        let mut connection = self.connection.lock().await;
        match &*connection {
            Connection::Open(channel) => return Ok(channel.clone()),
            Connection::Failed(at, why) if at.elapsed() < REDIAL_PAUSE => return Err(why.clone()),
            Connection::Closed | Connection::Failed(..) => {}
        }
        let dialled = match timeout(DIAL_TIMEOUT, Box::pin(Channel::connect(&self.target))).await {
            Ok(Ok(channel)) => Ok(channel.with_response_bytes_max(REPLY_BYTES_MAX + (1 << 20))),
            Ok(Err(error)) => Err(format!("cannot connect: {error}")),
            Err(_) => Err("the connection attempt timed out".to_owned()),
        };
        *connection = match &dialled {
            Ok(channel) => Connection::Open(channel.clone()),
            Err(why) => Connection::Failed(Instant::now(), why.clone()),
        };
        dialled
    }

    /// Describes a failed call, and gives up the connection if it broke.
    pub(crate) async fn failed(&self, error: CallError) -> String {
        if matches!(error, CallError::Broken(_)) {
            *self.connection.lock().await = Connection::Closed;
        }
        let CallError::Status { code, message } = error else { return error.to_string() };
        if code == Code::Unimplemented {
            return "it does not run this release with --consensus bft".to_owned();
        }
        let text = message.trim_start_matches("etcdserver: ").chars();
        text.filter(|it| !it.is_control()).take(ERROR_CHARS_MAX).collect()
    }

    async fn submit(&self, ask: Ask) -> Result<Confirmation, String> {
        match self.channel().await?.unary(SUBMIT_PATH, &Submission { ask: Some(ask) }).await {
            Ok(confirmation) => Ok(confirmation),
            Err(error) => Err(self.failed(error).await),
        }
    }
}

/// The valid confirmations of one request, by endpoint.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<usize, Confirmation>);

impl Tally {
    /// Adds a confirmation. Returns those with its body, once `needed` members have signed it. An
    /// endpoint counts once, and so does a member that answers at several.
    pub fn add(
        &mut self,
        at: usize,
        new: Confirmation,
        needed: usize,
    ) -> Option<Vec<Confirmation>> {
        let body = new.body.clone();
        self.0.insert(at, new);
        let agreeing = || self.0.values().filter(|it| it.body == body);
        let members: BTreeSet<_> = agreeing().map(|it| it.member).collect();
        (members.len() >= needed).then(|| agreeing().cloned().collect())
    }
}

/// All endpoints.
#[derive(Debug)]
pub(crate) struct Quorum {
    links: Vec<Arc<Link>>,
    /// The endpoint that is asked first to order a request.
    preferred: AtomicUsize,
    timeout: Duration,
}

impl Quorum {
    pub(crate) fn new(links: Vec<Arc<Link>>, timeout: Duration) -> Self {
        Self { links, preferred: AtomicUsize::new(0), timeout }
    }

    /// Has one member after the other `order` the request `id`, until enough have confirmed the
    /// same reply. `check` verifies a confirmation, and returns how many its body needs.
    pub(crate) async fn confirm(
        &self,
        id: RequestId,
        order: Ask,
        check: impl Fn(&Confirmation) -> Result<usize, String>,
    ) -> Result<Vec<Confirmation>, Status> {
        let start = |calls: &mut JoinSet<_>, at: usize, orders: bool| {
            let ask = if orders { order.clone() } else { Ask::Await(Bytes::copy_from_slice(&id)) };
            if let Some(link) = self.links.get(at).cloned() {
                calls.spawn(async move { (at, orders, link.submit(ask).await) });
            }
        };
        let (mut calls, mut orderer) = (JoinSet::new(), self.preferred.load(Relaxed));
        for at in 0..self.links.len() {
            start(&mut calls, at, at == orderer);
        }
        let (mut tally, mut problems) = (Tally::default(), BTreeMap::new());
        let (deadline, mut turn_ends) = (Instant::now() + self.timeout, Instant::now() + PATIENCE);
        let mut refusals = 0;
        while refusals < self.links.len() && Instant::now() < deadline {
            tokio::select! {
                biased;
                Some(Ok((at, orders, reply))) = calls.join_next() => {
                    match reply.and_then(|it| Ok((check(&it)?, it))) {
                        Ok((needed, confirmation)) => {
                            problems.insert(at, "too few members gave its answer".to_owned());
                            let Some(agreeing) = tally.add(at, confirmation, needed) else {
                                continue;
                            };
                            self.preferred.store(orderer, Relaxed);
                            let rest = async move { while calls.join_next().await.is_some() {} };
                            tokio::spawn(timeout(GRACE, rest));
                            return Ok(agreeing);
                        }
                        Err(why) => drop(problems.insert(at, why)),
                    }
                    if !(orders && at == orderer) {
                        continue;
                    }
                    refusals += 1;
                }
                () = sleep_until(turn_ends.min(deadline)) => refusals = 0,
            }
            (orderer, turn_ends) = ((orderer + 1) % self.links.len(), Instant::now() + PATIENCE);
            if refusals < self.links.len() && Instant::now() < deadline {
                start(&mut calls, orderer, true);
            }
        }
        Err(self.unconfirmed(&problems))
    }

    fn unconfirmed(&self, problems: &BTreeMap<usize, String>) -> Status {
        let mut endpoints = BTreeMap::<&str, Vec<&str>>::new();
        for (at, link) in self.links.iter().enumerate() {
            let why = problems.get(&at).map_or("no answer", String::as_str);
            endpoints.entry(why).or_default().push(&link.name);
        }
        let told: Vec<_> =
            endpoints.iter().map(|(why, names)| format!("{}: {why}", names.join(", "))).collect();
        Status::unavailable(format!(
            "etcdserver: too few members confirm the request, so its outcome is unknown ({})",
            told.join("; ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_and_members_count_once() {
        let mut tally = Tally::default();
        let mut add = |at, member, body: &'static str| {
            let confirmation = Confirmation { member, body: body.into(), ..Default::default() };
            tally.add(at, confirmation, 2).is_some()
        };
        assert!(!add(0, 1, "lie"));
        assert!(!add(1, 1, "lie"), "one member at two endpoints");
        assert!(!add(1, 1, "other") && !add(0, 2, "lie"), "two keys at one endpoint");
        assert!(!add(2, 3, "truth") && add(3, 4, "truth"));
    }
}
