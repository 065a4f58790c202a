//! The state of one run of `ctl`, and its connections to endpoints.

use std::{
    collections::VecDeque,
    fmt,
    future::Future,
    hash::{BuildHasher, RandomState},
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use quorate_cli_common::{CliError, output};
use quorate_dial::{Connector, EndpointError, FirstReply, Target, grpc};
use quorate_etcd_client::{Cause, Credentials, Delivery, cause};
use quorate_etcd_common::{cause_tag::CauseTag, errors::EtcdError};
use quorate_host::wall_clock_ms;
use quorate_tls::{DatedKind, Tls};
use tonic::{Code, Status, transport::Channel as Connection};

use super::{
    channel::Channel,
    credentials,
    dial_error::DialError,
    signer::{SIGNER, Signer},
};
use crate::{
    Program,
    args::{Global, coded},
    exit,
    print::{self, Answer, Format},
};

/// etcdctl's error text for a timeout.
const TIMED_OUT: &str = "context deadline exceeded";

/// Go's gRPC library never pings more often, whatever the flag says, and etcd disconnects a client
/// that pings more often than every 5 s.
const ETCDCTL_PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The pause before a broken stream is resumed at the next endpoint.
pub const RESUME_PAUSE: Duration = Duration::from_millis(200);

/// One run of `ctl`.
#[derive(Clone, Debug)]
pub struct Session {
    /// The name under which the binary was called.
    pub(crate) program: Program,
    /// The global flags.
    pub global: Arc<Global>,
    /// The user's password or token.
    pub credentials: Arc<Credentials>,
    /// The value of `--write-out`.
    pub format: Format,
    /// `None`: endpoints without a scheme are dialled without TLS.
    tls: Option<Arc<Tls>>,
    /// The client for signed requests, if there is a signing key.
    pub signer: Option<Arc<dyn Signer>>,
}

/// A network operation in progress. Boxing keeps its large state, and the code that drops it, out
/// of every caller's future.
pub type Pending<'a, T> = BoxFuture<'a, T>;

/// A failed call.
#[derive(Clone, Debug)]
pub struct CallError {
    /// The message for the user: the server's, or the client's if no server responded.
    pub text: String,
    /// Whether another server, or the same one later, may succeed.
    pub is_transient: bool,
    /// The kind of failure.
    pub cause: Cause,
    /// The gRPC status, if the call ended with one.
    pub status: Option<Status>,
}

impl CallError {
    /// A failure without a response from a server.
    pub fn unanswered(text: String) -> Self {
        Self { cause: Cause::of_transport(&text), text, is_transient: true, status: None }
    }

    /// The tag, if this is one of Quorate's own errors.
    pub(crate) fn tag(&self) -> Option<CauseTag> {
        self.status.as_ref().and_then(cause::tag)
    }

    /// Whether the user's name and password were rejected.
    pub(crate) fn is_wrong_password(&self) -> bool {
        self.cause == Cause::Etcd(EtcdError::AuthFailed)
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let delivery = Delivery::of(&status);
        let is_broken = delivery != Delivery::Answered;
        let is_transient = status.code() == Code::Unavailable || is_broken;
        let late = matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled);
        let text = if late && !cause::has_etcd_prefix(&status) {
            TIMED_OUT.to_owned()
        } else if let Delivery::Unsent(cause) | Delivery::Broken(cause) = delivery {
            format!("the connection broke: {cause}")
        } else if cause::has_etcd_prefix(&status) {
            status.message().to_owned()
        } else if cause::is_unknown_quorate_service(&status) {
            format!(
                "rpc error: code = {:?} desc = {}. This server is etcd, a proxy or an older \
                 release: ask a member of this release",
                status.code(),
                status.message()
            )
        } else {
            format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
        };
        let cause =
            if is_broken && !late { Cause::of_transport(&text) } else { Cause::of(&status) };
        Self { text, is_transient, cause, status: Some(status) }
    }
}

impl From<CallError> for CliError {
    fn from(error: CallError) -> Self {
        coded(if error.is_wrong_password() { exit::CONNECTION } else { 1 }, error.text)
    }
}

impl Session {
    /// Creates a session. If the flags give a user but no password, asks for it with `prompt`.
    ///
    /// # Errors
    /// The flags are invalid.
    pub fn new(program: Program, mut global: Global, prompt: &str) -> Result<Self, CliError> {
        global.refuse_absent()?;
        global.discover()?;
        if global.dial_timeout.is_zero() {
            global.dial_timeout = global.command_timeout;
        }
        if program == Program::Etcdctl && !global.keepalive_time.is_zero() {
            global.keepalive_time = global.keepalive_time.max(ETCDCTL_PING_INTERVAL_MIN);
        }
        let format = print::format_named(&global.write_out)?;
        let tls = global.tls()?.map(Arc::new);
        let credentials = Arc::new(credentials::from_flags(&global, prompt)?);
        let global = Arc::new(global);
        let session = Self { program, global, credentials, format, tls, signer: None };
        let signer = SIGNER.get().map_or(Ok(None), |open| open(&session))?;
        Ok(Self { signer, ..session })
    }

    /// A copy without password or token, for an address that the user did not give.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        Self { credentials: Arc::new(Credentials::none()), ..self.clone() }
    }

    /// A copy that logs in anew, for another cluster with the same users.
    #[must_use]
    pub fn for_other_cluster(&self) -> Self {
        Self { credentials: Arc::new(self.credentials.for_other_cluster()), ..self.clone() }
    }

    /// A copy with other flags for its connections. Its credentials are the same.
    pub fn with_flags(&self, change: impl FnOnce(&mut Global)) -> anyhow::Result<Self> {
        let mut global = Global::clone(&self.global);
        change(&mut global);
        let Ok(tls) = global.tls() else { anyhow::bail!("the TLS files can no longer be read") };
        Ok(Self { tls: tls.map(Arc::new), global: Arc::new(global), ..self.clone() })
    }

    /// A message if the client certificate has expired. A server may close such a connection before
    /// its alert arrives.
    pub(crate) fn expired_certificate(&self) -> Option<String> {
        let now = (wall_clock_ms() / 1000).cast_signed();
        let mut items = self.tls.as_ref()?.file_report().items.into_iter();
        let expired = items.find(|it| it.kind == DatedKind::Shown && it.not_after < now)?;
        Some(format!("this client's certificate in {} has expired", expired.path.display()))
    }

    /// Logs a line if `--debug` is set.
    pub(crate) fn debug(&self, text: fmt::Arguments<'_>) {
        if self.global.debug {
            output::complain(text);
        }
    }

    /// The endpoints that were given.
    pub fn endpoints(&self) -> Vec<String> {
        self.global.endpoints.iter().map(|endpoint| endpoint.trim().to_owned()).collect()
    }

    /// Prints a response in the selected format.
    ///
    /// # Errors
    /// See [`print::show`].
    pub fn show(&self, answer: &impl Answer) -> Result<(), CliError> {
        print::show(self.format, self.global.hex, answer)
    }

    /// Under `-w fields`, prints the `cause` of a failure as a field. Scripts decide by it, so a
    /// released cause never changes.
    pub fn show_cause(&self, cause: &str) {
        if self.format == Format::Fields && self.program == Program::Quorate {
            let mut out = print::Lines::new(false);
            out.quoted("Cause", cause.as_bytes());
            // The failure itself is reported next, and matters more than a closed output.
            _ = out.flush();
        }
    }

    /// Connects to the first endpoint that responds. Under the name `etcdctl` it starts at a random
    /// endpoint, as etcdctl does.
    ///
    /// # Errors
    /// No endpoint responds. The text has the reason for each.
    pub fn connect(&self) -> Pending<'_, Result<Channel, CallError>> {
        let attempt = match self.program {
            Program::Quorate => 0,
            Program::Etcdctl => usize::try_from(RandomState::new().hash_one(()) >> 32).unwrap_or(0),
        };
        self.connect_from(attempt)
    }

    /// Like [`Session::connect`], but starts at the endpoint with index `attempt`, modulo their
    /// number, so that a retry starts at the next one.
    ///
    /// # Errors
    /// See [`Session::connect`].
    pub(crate) fn connect_from(&self, attempt: usize) -> Pending<'_, Result<Channel, CallError>> {
        let mut endpoints = self.endpoints();
        let first = attempt.checked_rem(endpoints.len()).unwrap_or_default();
        endpoints.rotate_left(first);
        Box::pin(self.connect_among(endpoints.into()))
    }

    /// Connects to this endpoint. Its calls concern that member alone, and are not signed.
    ///
    /// # Errors
    /// The connection fails, or the server does not respond in time.
    pub fn connect_to(&self, endpoint: &str) -> Pending<'_, Result<Channel, CallError>> {
        let unsigned = Self { signer: None, ..self.clone() };
        let endpoint = endpoint.to_owned();
        Box::pin(async move { unsigned.connect_among([endpoint].into()).await })
    }

    /// Scripts start a server and call etcdctl at once, so under that name a failed dial is retried
    /// until `--dial-timeout`.
    async fn connect_among(&self, endpoints: VecDeque<String>) -> Result<Channel, CallError> {
        let began = Instant::now();
        loop {
            let mut untried = endpoints.clone();
            match self.dial_first(&mut untried).await {
                Ok(connection) => return Ok(Channel::new(self.clone(), connection, untried)),
                Err(error) if self.program == Program::Quorate => return Err(error),
                Err(error) if began.elapsed() >= self.global.dial_timeout => {
                    return Err(CallError::unanswered(format!("{TIMED_OUT}: {}", error.text)));
                }
                Err(_) => tokio::time::sleep(RESUME_PAUSE).await,
            }
        }
    }

    /// Removes endpoints from `untried` until one responds.
    pub fn dial_first<'a>(
        &'a self,
        untried: &'a mut VecDeque<String>,
    ) -> Pending<'a, Result<Connection, CallError>> {
        Box::pin(async move {
            let mut problems = Vec::new();
            while let Some(endpoint) = untried.pop_front() {
                self.debug(format_args!("connecting to {endpoint}"));
                match self.dial(&endpoint).await {
                    Ok(connection) => return Ok(connection),
                    Err(problem) => problems.push(format!("{endpoint}: {problem}")),
                }
            }
            Err(CallError::unanswered(problems.join("; ")))
        })
    }

    /// Parses `endpoint`.
    pub fn target(&self, endpoint: &str) -> Result<Target, String> {
        match Target::parse(endpoint, self.tls.as_ref()) {
            Ok(target) => Ok(target.with_server_name(self.global.server_name())),
            Err(EndpointError::NoTls) => {
                Err("it speaks TLS: give --cacert, or --insecure-transport=false".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Opens a channel of `quorate-dial`. A usual connection is made first, and returned too,
    /// because its errors explain best what is wrong with an endpoint.
    pub fn dial_direct<'a>(
        &'a self,
        endpoint: &'a str,
    ) -> Pending<'a, io::Result<(grpc::Channel, Connection)>> {
        Box::pin(async move {
            let usual = self.dial_first(&mut [endpoint.to_owned()].into()).await;
            let usual = usual.map_err(|error| io::Error::other(error.text))?;
            let target = self.target(endpoint).map_err(io::Error::other)?;
            let direct = async {
                tokio::time::timeout(self.global.dial_timeout, grpc::Channel::connect(&target))
                    .await?
            };
            let failed = |error| io::Error::other(format!("{endpoint}: can't connect: {error}"));
            Ok((direct.await.map_err(failed)?, usual))
        })
    }

    /// A connection counts as made when the server's `SETTINGS` frame has arrived, as in Go's gRPC
    /// library, which etcdctl uses.
    async fn dial(&self, endpoint: &str) -> Result<Connection, String> {
        let target = self.target(endpoint)?;
        let connector = Connector::new(&target);
        let is_secure = target.is_secure();
        let mut greeting = connector.greeting();
        let address = target.tcp_address().map(str::to_owned);
        let named =
            target.endpoint().user_agent(concat!("quorate-ctl/", env!("CARGO_PKG_VERSION")));
        let mut settings = named.unwrap_or_else(|_| target.endpoint());
        settings = settings.connect_timeout(self.global.dial_timeout);
        if !self.global.keepalive_time.is_zero() {
            settings = settings
                .http2_keep_alive_interval(self.global.keepalive_time)
                .keep_alive_timeout(self.global.keepalive_timeout);
        }
        let timeout = self.global.dial_timeout;
        let mut error = match connector.connect(&settings).await {
            Err(error) => match greeting.get().and_then(|reply| reply.policy_refusal()) {
                Some(refusal) => DialError::Failed(refusal),
                None => DialError::of(&error),
            },
            Ok(channel) => match tokio::time::timeout(timeout, greeting.wait()).await {
                // An HTTP/2 frame starts with its 24-bit length, and `SETTINGS` is short.
                Ok(FirstReply::Byte(0)) => return Ok(channel),
                Ok(FirstReply::Byte(first)) => DialError::Foreign(first),
                Ok(reply) => reply.policy_refusal().map_or(DialError::Closed, DialError::Failed),
                Err(_) => {
                    return Err(format!(
                        "it takes connections, but no server has spoken within {timeout:?} (--dial-timeout)"
                    ));
                }
            },
        };
        if let (DialError::Closed, Program::Quorate, Some(address)) =
            (&error, self.program, address)
            && self.is_peer_port(address, is_secure).await
        {
            return Err("this is the peer port of a member, and no client port".to_owned());
        }
        if matches!(error, DialError::Closed) {
            error = Box::pin(DialError::of_closed(target, timeout)).await;
        }
        Err(error.text(is_secure))
    }

    /// Whether `address` answers a joining member's inquiry, which has no side effects.
    async fn is_peer_port(&self, address: String, is_secure: bool) -> bool {
        let tls = self.tls.clone().filter(|_| is_secure);
        let timeout = self.global.dial_timeout;
        let ask = move || quorate_net::inquire(&address, None, tls.as_deref(), timeout).is_ok();
        tokio::task::spawn_blocking(ask).await.unwrap_or(false)
    }
}

/// Waits for a call for at most `timeout`.
///
/// # Errors
/// The call fails or times out.
pub(crate) async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, CallError> {
    let outcome = tokio::time::timeout(timeout, call).await;
    let timed_out =
        |_| CallError { cause: Cause::Deadline, ..CallError::unanswered(TIMED_OUT.into()) };
    Ok(outcome.map_err(timed_out)??)
}

#[cfg(test)]
mod tests {
    use quorate_etcd_api::backend::ServerError;
    use quorate_etcd_kv::{RequestError, standby::StandbyRefusal};

    use super::*;

    #[test]
    fn server_errors_are_classified() {
        let approvals = ServerError::AwaitsApprovals { needed: 3, members: 4 };
        let rewrapped = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
        for (status, cause) in [
            (EtcdError::AuthFailed.into(), Cause::Etcd(EtcdError::AuthFailed)),
            (Status::unknown(rewrapped), Cause::Etcd(EtcdError::InvalidAuthToken)),
            (ServerError::Witness.into(), Cause::WrongMember),
            (ServerError::NotSupportedForLearner.into(), Cause::WrongMember),
            (ServerError::CatchingUp("it lags".into()).into(), Cause::WrongMember),
            (approvals.into(), Cause::AwaitsApprovals),
            (Status::cancelled("Timeout expired"), Cause::Deadline),
            (Status::unimplemented(""), Cause::Unimplemented),
            (Status::internal("etcdserver: open wal: permission denied"), Cause::Other),
        ] {
            assert_eq!(Cause::of(&status), cause, "{status:?}");
        }
    }

    #[test]
    fn server_errors_carry_their_tags_and_the_texts_that_earlier_clients_read() {
        let loading = RequestError::Standby(StandbyRefusal::Loading);
        for (error, tag) in [
            (ServerError::Witness, CauseTag::Witness),
            (ServerError::CatchingUp("it lags".into()), CauseTag::CatchingUp),
            (ServerError::Request(loading), CauseTag::StandbyLoading),
            (ServerError::AwaitsApprovals { needed: 3, members: 4 }, CauseTag::AwaitsApprovals),
            (ServerError::TimeCompacted(17), CauseTag::TimeCompacted { seconds: 17 }),
            (ServerError::TimeUnknown(2), CauseTag::TimeUnknown),
        ] {
            let status = Status::from(error);
            assert_eq!(CauseTag::from_metadata(&status).as_ref(), Some(&tag));
            let untagged = Status::new(status.code(), status.message());
            assert_eq!(CallError::from(untagged).tag(), Some(tag));
        }
    }
}
