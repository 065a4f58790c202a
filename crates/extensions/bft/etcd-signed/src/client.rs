//! Sessions, batches and signatures.
//!
//! A session has one envelope in flight. Operations that arrive meanwhile wait, and share the next
//! signature. Operations whose response may be large have sessions of their own, and go alone.

use std::{
    collections::VecDeque,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_dial::Target;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::SettingChange;
use quorate_keys::{
    pki::{PkiError, read_key_file, read_root_file},
    signing::{SigningKey, UserCertificate, UserKeys, VerifyingKey},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tonic::{Code, Status};

use crate::{
    dissent::{DissentKind, DissentLog, DissentReporting},
    quorum::{Link, Quorum},
    review::{Reviewer, Subject},
    signers::{Signers, ViewRequest},
    wire::{
        Action, Answers, Ask, Confirmation, DEADLINE_MS_MAX, ENVELOPE_OPERATIONS_MAX, Envelope,
        LEVEL_SETTING, Operations, REVOKED_BODY, REVOKED_TEXT, STREAM_SESSION_BYTES,
        SettingOperation, Statement, View, view_id,
    },
};

/// The weight of all operations in one envelope. An operation of this weight goes alone.
pub(crate) const WEIGHT_MAX: usize = ENVELOPE_OPERATIONS_MAX;
/// The sessions of each of the two queues. More would make the batches smaller.
const SESSIONS: usize = 4;
/// The most operations that wait for a session, in each queue.
const QUEUED_MAX: usize = 65_536;
/// An envelope takes no operation that would bring it above this size, unless it is its first.
const BATCH_BYTES: usize = 1 << 20;
/// The age at which the view is asked for again.
const VIEW_AGE_MAX: Duration = Duration::from_secs(5);
/// The pause between the requests by which an idle client follows changes of members.
const VIEW_REFRESH_PAUSE: Duration = Duration::from_secs(4);

/// Reads the files of the flags `--signing-key-file`, `--signing-cert-file` and
/// `--trusted-root-file`. `None`: no key is given. By default the certificate lies beside the key.
///
/// # Errors
/// A message that names the flag and the file.
pub fn read_keys(
    key: Option<&Path>,
    certificate: Option<&Path>,
    root: Option<&Path>,
) -> Result<Option<UserKeys>, String> {
    fn of<T>(flag: &str, read: Result<T, PkiError>) -> Result<T, String> {
        read.map_err(|error| match std::error::Error::source(&error) {
            Some(cause) => format!("--{flag}: {error}: {cause}"),
            None => format!("--{flag}: {error}"),
        })
    }
    let key = match (key, certificate) {
        (Some(key), _) => key,
        (None, Some(_)) => return Err("--signing-cert-file needs --signing-key-file".to_owned()),
        (None, None) if root.is_some() => {
            return Err(
                "--trusted-root-file needs --signing-key-file: without a key, no answer is \
                        checked"
                    .to_owned(),
            );
        }
        (None, None) => return Ok(None),
    };
    let certificate = &certificate.map_or_else(|| key.with_extension("crt"), Path::to_owned);
    let root = root.ok_or("--signing-key-file needs --trusted-root-file: give pki's root.pub")?;
    let hint = |error| format!("{error}; `quorate pki issue --user` makes it");
    UserKeys::new(
        of("signing-key-file", read_key_file(key, SigningKey::from_pem)).map_err(hint)?,
        of("signing-cert-file", read_key_file(certificate, UserCertificate::from_pem))
            .map_err(hint)?,
        of("trusted-root-file", read_root_file(root))?,
    )
    .map(Some)
    .map_err(|error| format!("--signing-cert-file {}: {error}", certificate.display()))
}

/// A view that enough members have confirmed.
#[derive(Debug)]
pub(crate) struct ConfirmedView {
    pub(crate) view: View,
    pub(crate) signers: Arc<Signers>,
    /// Counts the changes of `signers`.
    pub(crate) generation: u64,
    /// The largest among the confirming members, so that a liar cannot lower it.
    pub(crate) max_request_bytes: usize,
    /// Likewise.
    pub(crate) max_txn_ops: usize,
    pub(crate) asked_at: Instant,
}

#[derive(Debug)]
pub(crate) struct Session {
    id: Bytes,
    sequence: u64,
}

impl Session {
    pub(crate) fn new() -> Result<Self, Status> {
        Ok(Self { id: Bytes::copy_from_slice(&random::<16>()?), sequence: 0 })
    }

    /// For the envelope of a watch's stream. No block runs a statement with an id of this length.
    /// Otherwise a liar could order each one that it gets, until the key has no room for sessions.
    pub(crate) fn for_stream() -> Result<Self, Status> {
        Ok(Self { id: Bytes::copy_from_slice(&random::<STREAM_SESSION_BYTES>()?), sequence: 0 })
    }
}

#[derive(Debug)]
struct Queued {
    operation: Bytes,
    weight: usize,
    answerer: oneshot::Sender<Result<Bytes, Status>>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Queued>,
    idle: Vec<Session>,
    /// The sessions that a task drives.
    busy: usize,
}

impl Queue {
    fn push(&mut self, queued: Queued) -> Result<(), ServerError> {
        if self.waiting.len() >= QUEUED_MAX {
            return Err(ServerError::TooManyRequests);
        }
        self.waiting.push_back(queued);
        Ok(())
    }

    /// The operations of the next envelope, without those whose callers have gone.
    fn take_batch(&mut self) -> Vec<Queued> {
        let mut batch = Vec::new();
        let mut weight = 0;
        let mut bytes = 0;
        while let Some(next) = self.waiting.pop_front_if(|next| {
            let fits =
                weight + next.weight <= WEIGHT_MAX && bytes + next.operation.len() <= BATCH_BYTES;
            weight == 0 || fits
        }) {
            if !next.answerer.is_closed() {
                (weight, bytes) = (weight + next.weight, bytes + next.operation.len());
                batch.push(next);
            }
        }
        batch
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    keys: UserKeys,
    quorum: Quorum,
    pub(crate) reviewer: Reviewer,
    /// Connections of their own, so that unread events never hold up a reply.
    pub(crate) watch_links: Vec<Arc<Link>>,
    pub(crate) timeout: Duration,
    view: Mutex<Option<Arc<ConfirmedView>>>,
    /// Held while the view is asked for. It has the start and the error of the last failed attempt.
    asking: tokio::sync::Mutex<Option<(Instant, Status)>>,
    batched: Mutex<Queue>,
    single: Mutex<Queue>,
}

/// A client of a Byzantine-safe cluster, for one user. Clones share it.
#[derive(Clone, Debug)]
pub struct Client(pub(crate) Arc<Shared>);

impl Client {
    /// A client of the members at `endpoints`, each with its name for errors. They must be all
    /// members: until the first view is confirmed, f follows from their number. A request fails if
    /// it is not confirmed within `timeout`. Nothing is dialled yet.
    ///
    /// # Errors
    /// There are too few endpoints to confirm anything.
    pub fn new(
        keys: UserKeys,
        endpoints: &[(String, Target)],
        timeout: Duration,
        reporting: DissentReporting,
    ) -> Result<Self, String> {
        if endpoints.len() < 3 {
            return Err("replies to signed requests are confirmed by several members: name every \
                        member in --endpoints"
                .to_owned());
        }
        let links = || endpoints.iter().cloned().map(Link::new).collect();
        // Longer ones would overflow the clock.
        let timeout = timeout.min(Duration::from_hours(1));
        let names = endpoints.iter().map(|it| it.0.clone()).collect();
        let wait = reporting.wait;
        Ok(Self(Arc::new(Shared {
            reviewer: Reviewer::new(DissentLog::new(names, keys.clone(), reporting), wait),
            keys,
            quorum: Quorum::new(links(), timeout),
            watch_links: links(),
            timeout,
            view: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
            batched: Mutex::default(),
            single: Mutex::default(),
        })))
    }

    /// The number of rejected replies of each endpoint and kind.
    pub fn dissent(&self) -> Vec<(&str, DissentKind, u64)> {
        self.0.reviewer.log.counts()
    }

    /// Makes the cluster refuse unsigned changes from now on. Unless `is_forced`, every member must
    /// answer first: one that runs an earlier release would stop at the next checkpoint.
    pub async fn require_signatures(&self, is_forced: bool) -> Result<(), Status> {
        if !self.0.keys.claims().is_administrator {
            return Err(Status::permission_denied(
                "etcdserver: this needs an administrator's key: `quorate pki issue \
                 --administrator` makes one",
            ));
        }
        let asking = self.0.asking.lock().await;
        let view = self.ask_for_view(!is_forced).await.map_err(|error| {
            let hint = "; every member must run this release, be up, and be named in --endpoints";
            Status::new(error.code(), format!("{}{hint}", error.message()))
        })?;
        drop(asking);
        let operation = Action::RequireSignatures(()).into_bytes();
        let answers = self.execute(&view, &mut Session::new()?, vec![operation]).await?;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    /// Makes the cluster refuse this user's key from now on.
    pub async fn revoke_key(&self, key: &VerifyingKey) -> Result<(), Status> {
        let fingerprint = Bytes::copy_from_slice(&key.fingerprint());
        self.submit(Action::RevokeKey(fingerprint), 1).await.map(drop)
    }

    /// Changes a setting at every member that executes the request. It needs an administrator.
    pub async fn change_setting(&self, change: SettingChange) -> Result<(), Status> {
        // Members order changes by their deadlines, so the view's clock must be the present one.
        let view = self.view_within(Duration::ZERO).await?;
        let operation = SettingOperation { change: Some(change) }.encode_to_vec().into();
        let answers = self.execute(&view, &mut Session::new()?, vec![operation]).await?;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    /// Raises the cluster's feature level. It needs an administrator.
    pub async fn raise_level(&self, level: u32) -> Result<(), Status> {
        let value = level.to_string().into();
        self.change_setting(SettingChange { name: LEVEL_SETTING.into(), version: 0, value }).await
    }

    /// Runs one operation, and returns its encoded response. `weight`: see [`WEIGHT_MAX`].
    pub(crate) async fn submit(&self, action: Action, weight: usize) -> Result<Bytes, Status> {
        let (answerer, answer) = oneshot::channel();
        let operation = action.into_bytes();
        let weight = weight.clamp(1, WEIGHT_MAX);
        let is_single = weight == WEIGHT_MAX;
        {
            let mut queue = self.queue(is_single).lock();
            queue.push(Queued { operation, weight, answerer })?;
            if queue.busy < SESSIONS {
                let session = queue.idle.pop().map_or_else(Session::new, Ok)?;
                queue.busy += 1;
                tokio::spawn(self.clone().drain(is_single, session));
            }
        }
        answer.await.unwrap_or_else(|_| Err(ServerError::Stopped.into()))
    }

    fn queue(&self, is_single: bool) -> &Mutex<Queue> {
        if is_single { &self.0.single } else { &self.0.batched }
    }

    /// Sends batches until none is left.
    async fn drain(self, is_single: bool, mut session: Session) {
        loop {
            let batch = {
                let mut queue = self.queue(is_single).lock();
                let batch = queue.take_batch();
                if batch.is_empty() {
                    queue.busy -= 1;
                    return queue.idle.push(session);
                }
                batch
            };
            let operations = batch.iter().map(|it| it.operation.clone()).collect();
            let executed = async {
                let view = self.view().await?;
                self.execute(&view, &mut session, operations).await
            };
            let answers = executed.await.unwrap_or_else(|error| vec![Err(error); batch.len()]);
            for (queued, answer) in batch.into_iter().zip(answers) {
                drop(queued.answerer.send(answer));
            }
        }
    }

    async fn execute(
        &self,
        view: &ConfirmedView,
        session: &mut Session,
        operations: Vec<Bytes>,
    ) -> Result<Vec<Result<Bytes, Status>>, Status> {
        let envelope = self.seal(view, session, operations)?;
        let id = envelope.id();
        let check = |reply: &Confirmation| view.signers.check(reply, &id);
        let subject = Subject::Statement(envelope.statement.clone());
        let (agreeing, replies) = self.0.quorum.confirm(id, Ask::Order(envelope), check).await?;
        self.0.reviewer.review(id, subject, Arc::clone(&view.signers), replies).await;
        if agreeing.first().is_some_and(|it| it.body == REVOKED_BODY) {
            return Err(Status::permission_denied(REVOKED_TEXT));
        }
        let Answers { list } = confirmed_body(&agreeing)?;
        let results = list.into_iter().map(|answer| match answer.code {
            0 => Ok(answer.response),
            code => Err(Status::new(Code::from_i32(code), answer.error)),
        });
        Ok(results.collect())
    }

    /// Signs the session's next statement.
    pub(crate) fn seal(
        &self,
        view: &ConfirmedView,
        session: &mut Session,
        list: Vec<Bytes>,
    ) -> Result<Envelope, Status> {
        session.sequence += 1;
        let statement = Statement {
            certificate: Bytes::copy_from_slice(self.0.keys.certificate.as_bytes()),
            genesis: view.view.genesis.clone(),
            session: session.id.clone(),
            sequence: session.sequence,
            deadline_ms: view.view.clock_ms.saturating_add(DEADLINE_MS_MAX / 2),
            operations: Operations { list }.encode_to_vec().into(),
        };
        statement.seal(&self.0.keys).map_err(internal)
    }

    /// The last confirmed view, however old.
    pub(crate) fn known_view(&self) -> Option<Arc<ConfirmedView>> {
        self.0.view.lock().clone()
    }

    /// A recent view of a cluster that takes signed requests.
    pub(crate) async fn view(&self) -> Result<Arc<ConfirmedView>, Status> {
        let known = self.known_view().filter(|it| it.view.requires_signatures);
        match known {
            Some(view) if view.asked_at.elapsed() < VIEW_AGE_MAX => Ok(view),
            Some(_) | None => Box::pin(self.view_within(VIEW_AGE_MAX)).await,
        }
    }

    /// Such a view, which was asked for at most `age` before this call.
    pub(crate) async fn view_within(&self, age: Duration) -> Result<Arc<ConfirmedView>, Status> {
        let called_at = Instant::now();
        let mut failure = self.0.asking.lock().await;
        let known = self.known_view().filter(|it| it.view.requires_signatures);
        if let Some(view) = known.filter(|it| it.asked_at + age >= called_at) {
            return Ok(view);
        }
        if let Some((_, error)) = failure.as_ref().filter(|it| it.0 > called_at) {
            return Err(error.clone());
        }
        let began = Instant::now();
        let asked = self.ask_for_view(false).await;
        let view = asked.inspect_err(|error| *failure = Some((began, error.clone())))?;
        if !view.view.requires_signatures {
            return Err(Status::failed_precondition(
                "etcdserver: the cluster does not take signed requests yet: an administrator runs \
                 `quorate ctl auth require-signatures`",
            ));
        }
        Ok(view)
    }

    /// Replaces the view by the present one. The caller holds `asking`, so views stay in order.
    async fn ask_for_view(&self, needs_all: bool) -> Result<Arc<ConfirmedView>, Status> {
        let nonce = random::<32>()?;
        let asked_at = Instant::now();
        let last = self.known_view();
        let id = view_id(&nonce);
        let endpoints = self.0.watch_links.len();
        let known = last.as_ref().map(|it| &*it.signers);
        let request = ViewRequest { id, user: &self.0.keys, known, endpoints, needs_all };
        let nonce = Bytes::copy_from_slice(&nonce);
        let order = Ask::OrderView(nonce.clone());
        let (agreeing, replies) =
            self.0.quorum.confirm(id, order, |reply| request.check(reply)).await?;
        let view: View = confirmed_body(&agreeing)?;
        let largest = |limit: fn(&Confirmation) -> u64| {
            usize::try_from(agreeing.iter().map(limit).max().unwrap_or(0)).unwrap_or(usize::MAX)
        };
        let signers = Arc::new(Signers::of(&view, endpoints, &self.0.keys.root).map_err(internal)?);
        self.0.reviewer.review(id, Subject::View(nonce), Arc::clone(&signers), replies).await;
        let changes = last.as_ref().map(|it| it.generation + u64::from(it.signers != signers));
        let view = Arc::new(ConfirmedView {
            signers,
            generation: changes.unwrap_or(0),
            max_request_bytes: largest(|it| it.max_request_bytes),
            max_txn_ops: largest(|it| it.max_txn_ops),
            view,
            asked_at,
        });
        if self.0.view.lock().replace(Arc::clone(&view)).is_none() {
            follow_views(Arc::downgrade(&self.0));
        }
        Ok(view)
    }
}

/// Keeps the view recent until the client is dropped. An old one would trust removed members.
fn follow_views(shared: Weak<Shared>) {
    tokio::spawn(async move {
        loop {
            sleep(VIEW_REFRESH_PAUSE).await;
            let Some(shared) = shared.upgrade() else { return };
            // Requests and watches report a lasting failure.
            drop(Client(shared).view_within(VIEW_REFRESH_PAUSE / 2).await);
        }
    });
}

fn confirmed_body<M: Message + Default>(agreeing: &[Confirmation]) -> Result<M, Status> {
    M::decode(agreeing.first().map_or_default(|it| it.body.clone())).map_err(internal)
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Status> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| internal("the system gives no randomness"))?;
    Ok(bytes)
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Status {
    ServerError::Internal(error.to_string()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusted_root_without_a_key_is_refused() {
        let refusal = read_keys(None, None, Some("root.pub".as_ref())).unwrap_err();
        assert!(refusal.contains("needs --signing-key-file"), "{refusal}");
    }

    #[test]
    fn signed_batches_and_their_queue_are_bounded() {
        let mut queue = Queue::default();
        let mut callers = Vec::new();
        let mut push = |weight, bytes| {
            let (answerer, answer) = oneshot::channel();
            callers.push(answer);
            queue.push(Queued { operation: vec![0; bytes].into(), weight, answerer }).is_ok()
        };
        assert!(push(1, 2 * BATCH_BYTES) && push(WEIGHT_MAX - 1, 1));
        assert!((2..QUEUED_MAX).all(|_| push(1, 1)) && !push(1, 1));
        callers.truncate(WEIGHT_MAX + 10);
        assert_eq!([(); 5].map(|()| queue.take_batch().len()), [1, 2, WEIGHT_MAX, 7, 0]);
    }
}
