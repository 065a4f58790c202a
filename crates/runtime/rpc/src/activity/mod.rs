//! What each connection has done: the data behind "who is connected, slow or refused?".
//!
//! A call that is neither slow nor refused costs one relaxed addition, on a cache line of its own
//! connection. The others also take that connection's lock, and leave a line in the log that names
//! user, address and key. No line has a value: none is passed to this module.
//!
//! The server counts calls and finds the slow ones. Only a service knows which of its errors are
//! refusals, so it [reports](ClientConnection::report_refusal) those.

mod audit;
mod list;
mod log_limit;

use std::{
    fmt,
    net::SocketAddr,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};

use http::{HeaderMap, header::USER_AGENT};
use parking_lot::Mutex;

pub(crate) use self::log_limit::RefusalLogLimit;
pub use self::{
    audit::{AuditLine, CLIENT_GONE},
    list::ClientList,
};
use crate::{
    ClientConnection, ClientInfo,
    admission::{ClientId, Principal},
};

/// The bytes of a key, a name or a user agent that are kept or logged.
pub const NAME_BYTES_MAX: usize = 128;
/// The bytes that are kept of an error's text.
const ERROR_BYTES_MAX: usize = 256;

/// The reason why a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// No permission, no valid token, or a wrong password.
    Denied,
    /// The database or the disk is full.
    OverQuota,
    /// The request or its answer exceeds a limit.
    TooLarge,
    /// Too many requests, watches or leases.
    TooMany,
}

/// The facts that identify a request in the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestFacts<'a> {
    /// The name of its method.
    pub method: &'static str,
    /// Empty: it names none.
    pub user: &'a str,
    /// Its first key; empty if it has none, or was not read.
    pub key: &'a [u8],
    /// The end of that key's range.
    pub range_end: &'a [u8],
}

/// A slow or a refused call, with its texts cut.
#[derive(Clone, Debug)]
pub struct Incident {
    /// When it ended.
    pub at: SystemTime,
    /// The name of its method.
    pub method: &'static str,
    /// Empty: it named none.
    pub user: Box<str>,
    /// Its first key.
    pub key: Box<[u8]>,
    /// The end of that key's range.
    pub range_end: Box<[u8]>,
    /// The duration of a slow call.
    pub took: Duration,
    /// Empty: it succeeded.
    pub error: Box<str>,
}

impl Incident {
    fn boxed(request: RequestFacts<'_>, took: Duration, error: &str) -> Box<Self> {
        Box::new(Self {
            at: SystemTime::now(),
            method: request.method,
            user: cut_name(request.user).into(),
            key: cut_key(request.key).into(),
            range_end: cut_key(request.range_end).into(),
            took,
            error: cut(error, ERROR_BYTES_MAX).into(),
        })
    }
}

/// The figures of a connection that an ordinary call does not change.
#[derive(Clone, Debug, Default)]
pub struct ActivityRecord {
    /// The user of the last valid token.
    pub user: Box<str>,
    /// `None`: it is open.
    pub closed_at: Option<SystemTime>,
    /// Calls that took longer than [`slow_call`](crate::CallReporting::slow_call).
    pub slow_calls: u64,
    /// Refusals of [`RefusalKind::Denied`].
    pub denied: u64,
    /// Refusals of [`RefusalKind::OverQuota`].
    pub over_quota: u64,
    /// Refusals of [`RefusalKind::TooLarge`].
    pub too_large: u64,
    /// Refusals of [`RefusalKind::TooMany`].
    pub too_many: u64,
    /// The last slow call.
    pub last_slow: Option<Box<Incident>>,
    /// The last refused call.
    pub last_refused: Option<Box<Incident>>,
}

impl ActivityRecord {
    /// The refusals of all kinds.
    pub fn refusals(&self) -> u64 {
        self.denied + self.over_quota + self.too_large + self.too_many
    }
}

/// The first request of a connection.
#[derive(Debug)]
pub struct FirstRequest {
    /// The path of its gRPC method; `None`: plain HTTP.
    pub path: Option<&'static str>,
    /// Its `user-agent`.
    pub user_agent: Box<str>,
}

/// The activity of one connection. It holds no resource of the connection, and may outlive it.
#[derive(Debug)]
#[repr(align(64))]
pub struct ClientActivity {
    /// The connection's id.
    pub id: ClientId,
    /// The client's address, over TCP.
    pub remote: Option<SocketAddr>,
    /// The common name of its certificate; empty if it has none.
    pub common_name: Box<str>,
    /// When it was opened.
    pub opened_at: SystemTime,
    first: OnceLock<FirstRequest>,
    calls: AtomicU64,
    /// The hash of the record's user, so that another call of that user takes no lock.
    user_hash: AtomicU64,
    record: Mutex<ActivityRecord>,
}

impl ClientActivity {
    pub(crate) fn new(id: ClientId, info: &ClientInfo) -> Self {
        Self {
            id,
            remote: info.remote,
            common_name: cut_name(info.common_name.as_deref().unwrap_or_default()).into(),
            opened_at: SystemTime::now(),
            first: OnceLock::new(),
            calls: AtomicU64::new(0),
            user_hash: AtomicU64::new(0),
            record: Mutex::default(),
        }
    }

    /// Counts a call of the gRPC method at `path`, or a plain HTTP request.
    pub(crate) fn count_request(&self, path: Option<&'static str>, headers: &HeaderMap) {
        self.count_calls(1);
        self.first.get_or_init(|| {
            let agent = headers.get(USER_AGENT).map(|it| String::from_utf8_lossy(it.as_bytes()));
            FirstRequest { path, user_agent: cut_name(&agent.unwrap_or_default()).into() }
        });
    }

    /// Counts requests that came within a stream. The server counts the stream itself.
    pub fn count_calls(&self, count: u64) {
        self.calls.fetch_add(count, Relaxed);
    }

    /// Records the user whom a call has proved to be, and whose principal is `principal`.
    pub fn note_user(&self, user: &str, principal: Principal) {
        let hash = principal.identity();
        if self.user_hash.load(Relaxed) != hash {
            let mut record = self.record.lock();
            record.user = cut_name(user).into();
            self.user_hash.store(hash, Relaxed);
        }
    }

    /// Counts a refusal, and logs nothing.
    pub fn record_refusal(&self, kind: RefusalKind, request: RequestFacts<'_>, error: &str) {
        let incident = Incident::boxed(request, Duration::ZERO, error);
        let mut record = self.record.lock();
        match kind {
            RefusalKind::Denied => record.denied += 1,
            RefusalKind::OverQuota => record.over_quota += 1,
            RefusalKind::TooLarge => record.too_large += 1,
            RefusalKind::TooMany => record.too_many += 1,
        }
        record.last_refused = Some(incident);
    }

    /// The number of its calls.
    pub fn calls(&self) -> u64 {
        self.calls.load(Relaxed)
    }

    /// Its first request, once that has come.
    pub fn first_request(&self) -> Option<&FirstRequest> {
        self.first.get()
    }

    /// Reads its other figures. They are locked meanwhile.
    pub fn read<T>(&self, read: impl FnOnce(&ActivityRecord) -> T) -> T {
        read(&self.record.lock())
    }
}

/// Logs a line about a request. The log leaves empty fields out.
macro_rules! log_request {
    ($level:ident, $activity:expr, $request:expr, $($rest:tt)*) => {
        tracing::$level!(
            method = $request.method,
            user = cut_name($request.user),
            common_name = &*$activity.common_name,
            remote = $activity.remote.map(tracing::field::display),
            key = %LoggedKey($request.key),
            range_end = %LoggedKey($request.range_end),
            $($rest)*
        )
    };
}

impl ClientConnection {
    /// Counts a refusal, and logs it unless this client has had too many lines lately.
    pub fn report_refusal(&self, kind: RefusalKind, request: RequestFacts<'_>, error: &str) {
        self.activity.record_refusal(kind, request, error);
        if let Some(left_out) = self.admit_refusal_line(request.user) {
            let error = cut(error, ERROR_BYTES_MAX);
            let lines_left_out = (left_out > 0).then_some(left_out);
            log_request!(warn, self.activity, request, error, lines_left_out, "request refused");
        }
    }

    /// Whether another refusal of `user` at this address may be logged now. If so, returns the
    /// number of lines, about any client, that were left out since the last one.
    pub fn admit_refusal_line(&self, user: &str) -> Option<u64> {
        let address = self.info.remote.map(|remote| remote.ip());
        self.transport.refusal_lines.lock().admit(address, cut_name(user), Instant::now())
    }

    /// Logs the end of a call, and counts a slow one. One that `may_wait` is never slow.
    pub(crate) fn report_end(
        &self,
        request: RequestFacts<'_>,
        took: Duration,
        error: Option<&str>,
        may_wait: bool,
    ) {
        let activity = &self.activity;
        let error = error.map(|text| cut(text, ERROR_BYTES_MAX));
        if error.is_some() {
            log_request!(debug, activity, request, ?took, error, "refused a call");
        } else {
            log_request!(debug, activity, request, ?took, "answered a call");
        }
        let expected_duration = self.transport.reporting.slow_call;
        if took <= expected_duration || may_wait {
            return;
        }
        log_request!(warn, activity, request, ?took, ?expected_duration, error, "request stats");
        let incident = Incident::boxed(request, took, error.unwrap_or_default());
        let mut record = activity.record.lock();
        record.slow_calls += 1;
        record.last_slow = Some(incident);
    }
}

/// The beginning of a key, in printable ASCII.
#[derive(Debug)]
pub struct LoggedKey<'a>(pub &'a [u8]);

impl fmt::Display for LoggedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rest = if self.0.len() > NAME_BYTES_MAX { "..." } else { "" };
        write!(f, "{}{rest}", cut_key(self.0).escape_ascii())
    }
}

pub(crate) fn cut_key(key: &[u8]) -> &[u8] {
    key.get(..NAME_BYTES_MAX).unwrap_or(key)
}

pub(crate) fn cut_name(name: &str) -> &str {
    cut(name, NAME_BYTES_MAX)
}

fn cut(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ClientTransport;

    #[test]
    fn texts_of_a_client_are_cut_and_keys_escaped() {
        let connection = Arc::new(ClientTransport::default()).connect(ClientInfo::default());
        let long = "€".repeat(1000);
        let key = long.as_bytes();
        let request = RequestFacts { method: "Put", user: &long, key, range_end: key };
        let headers = HeaderMap::from_iter([(USER_AGENT, "a".repeat(1000).try_into().unwrap())]);
        connection.activity.count_request(None, &headers);
        connection.activity.note_user(&long, Principal::user(&long, false));
        connection.report_refusal(RefusalKind::Denied, request, &long);
        let record = connection.activity.read(Clone::clone);
        let refused = record.last_refused.unwrap();
        assert_eq!([record.user.len(), refused.user.len(), refused.error.len()], [126, 126, 255]);
        let agent = &connection.activity.first_request().unwrap().user_agent;
        assert_eq!([refused.key.len(), refused.range_end.len(), agent.len()], [NAME_BYTES_MAX; 3]);
        assert_eq!(LoggedKey(b"a\n\x1b\xff").to_string(), r"a\n\x1b\xff");
        assert_eq!(LoggedKey(&[b'k'; 129]).to_string(), "k".repeat(128) + "...");
    }

    #[test]
    fn call_that_may_wait_is_not_slow() {
        let connection = Arc::new(ClientTransport::default()).connect(ClientInfo::default());
        for (took_ms, may_wait) in [(1, false), (301, false), (999, true)] {
            let took = Duration::from_millis(took_ms);
            connection.report_end(RequestFacts::default(), took, None, may_wait);
        }
        let record = connection.activity.read(Clone::clone);
        assert_eq!((record.slow_calls, record.last_slow.unwrap().took.as_millis()), (1, 301));
    }
}
