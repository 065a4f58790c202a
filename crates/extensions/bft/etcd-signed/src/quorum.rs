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
use quorate_keys::signing::sha256;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, Status};

use crate::{
    bugs::{ClientBug, has},
    wire::{Ask, Confirmation, REPLY_BYTES_MAX, REVOKED_BODY, RequestId, SUBMIT_PATH, Submission},
};

/// How long a member has to get a request executed, before the next one is asked to order it.
const PATIENCE: Duration = Duration::from_secs(1);
/// The longest such turn.
const PATIENCE_MAX: Duration = Duration::from_secs(8);
/// The size of one confirmation.
const MESSAGE_BYTES_MAX: usize = REPLY_BYTES_MAX + (1 << 20);
/// The bytes of one connection's responses that are being read or verified.
const LINK_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;
/// The largest body that is kept for a proof. Of a larger one, only the hash is compared.
pub(crate) const PROVABLE_BYTES_MAX: usize = 4 << 20;
/// The length at which a kept certificate or signature is cut. Valid ones are shorter.
const CREDENTIAL_BYTES_MAX: usize = 128 << 10;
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

/// The length of a turn after this many have run out. The first f may be liars'. Later ones double:
/// the cluster is slow, and each copy of the request adds to its load.
fn patience(expired: usize, endpoints: usize) -> Duration {
    let doublings = (expired + 1).saturating_sub(faulty(endpoints)).min(16);
    (PATIENCE * (1 << doublings)).min(PATIENCE_MAX)
}

/// Tells what each endpoint did, with equal reasons together.
pub(crate) fn described<'a>(links: &[Arc<Link>], why: impl Fn(usize) -> Option<&'a str>) -> String {
    let mut endpoints = BTreeMap::<&str, Vec<&str>>::new();
    for (at, link) in links.iter().enumerate() {
        endpoints.entry(why(at).unwrap_or("no answer")).or_default().push(&link.name);
    }
    let told: Vec<_> =
        endpoints.iter().map(|(why, names)| format!("{}: {why}", names.join(", "))).collect();
    told.join("; ")
}

/// A reply with the room that it takes, or the cause of a failure.
type Submitted = Result<(Confirmation, OwnedSemaphorePermit), String>;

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
    /// Each link has its own, so that a liar uses up only that.
    room: Arc<Semaphore>,
}

impl Link {
    pub(crate) fn new((name, target): (String, Target)) -> Arc<Self> {
        let room = Arc::new(Semaphore::new(LINK_BYTES_MAX));
        Arc::new(Self { name, target, connection: Mutex::default(), room })
    }

    /// Room for a response of this size, if there is some now.
    pub(crate) fn try_room(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.room).try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    pub(crate) async fn channel(&self) -> Result<Channel, String> {
        let mut connection = self.connection.lock().await;
        match &*connection {
            Connection::Open(channel) => return Ok(channel.clone()),
            Connection::Failed(at, why) if at.elapsed() < REDIAL_PAUSE => return Err(why.clone()),
            Connection::Closed | Connection::Failed(..) => {}
        }
        let dial = Channel::connect_untrusted(&self.target);
        let dialled = match timeout(DIAL_TIMEOUT, dial).await {
            Ok(Ok(channel)) => Ok(channel.with_response_bytes_max(MESSAGE_BYTES_MAX)),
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

    async fn submit(&self, ask: Ask) -> Submitted {
        let channel = self.channel().await?;
        let reply = async {
            let mut call = channel.request(SUBMIT_PATH, &Submission { ask: Some(ask) }).await?;
            let bytes = call.next_bytes().await?.try_into().unwrap_or(u32::MAX);
            let room = Arc::clone(&self.room).acquire_many_owned(bytes).await;
            let room = room.map_err(|_| CallError::Incomplete("a response"))?;
            let confirmation: Confirmation = call.next().await?;
            call.finish().await.map(|()| (confirmation, room))
        };
        match reply.await {
            Ok(reply) => Ok(reply),
            Err(error) => Err(self.failed(error).await),
        }
    }
}

/// The valid confirmations of one request, by endpoint. It keeps only the hash of each body, since
/// the confirmation that completes a quorum brings the body again.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<usize, ([u8; 32], Confirmation)>);

impl Tally {
    /// Adds a confirmation. Returns those with its body, without certificates and signatures, once
    /// `needed` members have signed it. An endpoint counts once, and so does a member that answers
    /// at several.
    pub fn add(
        &mut self,
        at: usize,
        new: Confirmation,
        needed: usize,
    ) -> Option<Vec<Confirmation>> {
        let Confirmation { member, body, max_request_bytes, max_txn_ops, .. } = new;
        let kept = Confirmation { member, max_request_bytes, max_txn_ops, ..Default::default() };
        let digest = sha256(&[&body]);
        self.0.insert(at, (digest, kept));
        let agreeing = || self.0.values().filter(|it| it.0 == digest).map(|it| &it.1);
        let members: BTreeSet<_> = agreeing().map(|it| it.member).collect();
        let count = if has(ClientBug::EndpointsCount) { agreeing().count() } else { members.len() };
        let whole = |it: &Confirmation| Confirmation { body: body.clone(), ..it.clone() };
        (count >= needed).then(|| agreeing().map(whole).collect())
    }
}

/// A bounded copy of a reply, which takes no room in its link.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub(crate) endpoint: usize,
    pub(crate) reply: Confirmation,
    /// Otherwise the body is replaced by its hash.
    pub(crate) is_whole: bool,
    pub(crate) is_verified: bool,
}

impl Heard {
    pub(crate) fn of(endpoint: usize, reply: &Confirmation, is_verified: bool) -> Self {
        let cut = |bytes: &[u8]| bytes.get(..CREDENTIAL_BYTES_MAX).unwrap_or(bytes).to_vec();
        let is_whole = reply.body.len() <= PROVABLE_BYTES_MAX;
        let body = if is_whole { reply.body.to_vec() } else { sha256(&[&reply.body]).to_vec() };
        let reply = Confirmation {
            body: body.into(),
            certificate: cut(&reply.certificate).into(),
            signature: cut(&reply.signature),
            ..*reply
        };
        Self { endpoint, reply, is_whole, is_verified }
    }

    pub(crate) fn has_body_of(&self, other: &Self) -> bool {
        self.is_whole == other.is_whole && self.reply.body == other.reply.body
    }
}

/// All replies to a confirmed request.
#[derive(Debug)]
pub(crate) struct Replies {
    /// The one that completed the quorum.
    pub(crate) deciding: Heard,
    /// The first and the last of each endpoint before it.
    pub(crate) earlier: Vec<Heard>,
    /// The open calls, each with its endpoint and whether it orders the request.
    pub(crate) pending: JoinSet<(usize, bool, Submitted)>,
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
    ) -> Result<(Vec<Confirmation>, Replies), Status> {
        let start = |calls: &mut JoinSet<_>, at: usize, orders: bool| {
            let ask = if orders { order.clone() } else { Ask::Await(Bytes::copy_from_slice(&id)) };
            if let Some(link) = self.links.get(at).cloned() {
                calls.spawn(async move { (at, orders, link.submit(ask).await) });
            }
        };
        let mut calls = JoinSet::new();
        let mut orderer = self.preferred.load(Relaxed);
        for at in 0..self.links.len() {
            start(&mut calls, at, at == orderer);
        }
        let mut tally = Tally::default();
        let mut problems = BTreeMap::new();
        let deadline = Instant::now() + self.timeout;
        let mut turn_ends = Instant::now() + PATIENCE;
        let mut refusals = 0;
        let mut expired = 0;
        let mut earlier = BTreeMap::new();
        while refusals < self.links.len() && Instant::now() < deadline {
            tokio::select! {
                biased;
                Some(Ok((at, orders, reply))) = calls.join_next() => {
                    // The tally counts an endpoint's last reply, which must not hide its first.
                    let place = (at, earlier.contains_key(&(at, false)));
                    match reply.map(|it| (check(&it.0), it)) {
                        Ok((Ok(needed), (confirmation, _room))) => {
                            let heard = Heard::of(at, &confirmation, true);
                            problems.insert(at, "too few members gave its answer".to_owned());
                            // Only a member that gets the envelope can refuse its key.
                            let is_refusal = confirmation.body == REVOKED_BODY;
                            if let Some(agreeing) = tally.add(at, confirmation, needed) {
                                self.preferred.store(orderer, Relaxed);
                                let earlier = earlier.into_values().collect();
                                let replies = Replies { deciding: heard, earlier, pending: calls };
                                return Ok((agreeing, replies));
                            }
                            earlier.insert(place, heard);
                            if !is_refusal {
                                continue;
                            }
                        }
                        Ok((Err(why), (confirmation, _room))) => {
                            earlier.entry(place).or_insert(Heard::of(at, &confirmation, false));
                            problems.insert(at, why);
                        }
                        Err(why) => drop(problems.insert(at, why)),
                    }
                    if !(orders && at == orderer) {
                        continue;
                    }
                    refusals += 1;
                }
                () = sleep_until(turn_ends.min(deadline)) => (refusals, expired) = (0, expired + 1),
            }
            orderer = (orderer + 1) % self.links.len();
            turn_ends = Instant::now() + patience(expired, self.links.len());
            if refusals < self.links.len() && Instant::now() < deadline {
                start(&mut calls, orderer, true);
            }
        }
        Err(self.unconfirmed(&problems))
    }

    fn unconfirmed(&self, problems: &BTreeMap<usize, String>) -> Status {
        Status::unavailable(format!(
            "etcdserver: too few members confirm the request, so its outcome is unknown ({})",
            described(&self.links, |at| problems.get(&at).map(String::as_str))
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_double_once_f_members_have_had_one() {
        let turns = |endpoints| [0, 1, 2, 3, 99].map(|it| patience(it, endpoints).as_secs());
        assert_eq!([turns(4), turns(7)], [[1, 2, 4, 8, 8], [1, 1, 2, 4, 8]]);
    }

    #[test]
    fn unconfirmed_bodies_are_not_kept_and_each_link_has_its_own_room() {
        let mut tally = Tally::default();
        let body = Bytes::from(vec![7; 1 << 10]);
        let certificate = body.clone();
        let signature = body.to_vec();
        let lie = Confirmation { body: body.clone(), certificate, signature, ..Default::default() };
        assert!(tally.add(0, lie, 2).is_none() && body.is_unique());

        let link = || Link::new((String::new(), Target::parse("127.0.0.1:1", None).unwrap()));
        let liar = link();
        let honest = link();
        let held = [(); 2].map(|()| liar.try_room(MESSAGE_BYTES_MAX).unwrap());
        assert!(liar.try_room(1).is_none() && honest.try_room(MESSAGE_BYTES_MAX).is_some());
        drop(held);
        assert!(liar.try_room(MESSAGE_BYTES_MAX).is_some());
    }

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
