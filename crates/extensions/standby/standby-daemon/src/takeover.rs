//! Listens at `--listen-takeover-urls` while this cluster serves in its source's place.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_cli_common::output::listed;
use quorate_duties::{BackgroundTask, Severity};
use quorate_etcd_api::{
    backend::Backend,
    metrics::Metrics,
    serve::{ClientPort, ListenAddress, Running, ServeError},
};
use quorate_etcd_kv::standby::{Phase, StandbyRefusal};
use quorate_etcd_server::Handle;
use quorate_etcd_standby::codes::STANDBY_ADDRESS_UNSERVED;

/// The interval between looks at the phase. It adds to the pause of a take-over.
const POLL: Duration = Duration::from_millis(20);

/// The failed attempts to listen between two lines of the log: ten seconds.
const FAILURES_PER_LINE: u64 = 500;

/// The thread that opens and closes the addresses.
#[derive(Debug)]
pub(super) struct TakeoverListener {
    alive: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl TakeoverListener {
    /// Starts the thread, unless there are no `addresses`. Refuses a member that would never open
    /// them.
    pub(super) fn start(
        handle: Handle,
        port: ClientPort,
        addresses: Vec<ListenAddress>,
        metrics: &Metrics,
    ) -> io::Result<Option<Self>> {
        if addresses.is_empty() {
            return Ok(None);
        }
        if handle.reader().refusal_with_source() == Some(StandbyRefusal::NotEmpty) {
            return Err(io::Error::other(
                "this cluster has data of its own and was never a standby, as after a restore: to serve at these URLs, move them to --listen-client-urls",
            ));
        }
        let failure = report_failure(metrics);
        let (alive, dropped) = mpsc::channel();
        let follow = move || {
            let mut listeners = Listeners { port, closed: addresses.clone(), open: Vec::new() };
            let mut failures = 0;
            while dropped.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                // A read error stops the member by another path.
                let Ok(record) = handle.reader().standby() else { continue };
                let serves = record.as_ref().is_some_and(|it| it.phase() == Phase::Serving);
                if !serves {
                    if !listeners.open.is_empty() {
                        listeners.stop();
                        listeners.closed.clone_from(&addresses);
                        tracing::info!("left the source's addresses");
                    }
                    *failure.lock() = None;
                } else if listeners.closed.is_empty() && record.is_some_and(|it| it.is_written) {
                    // The phase is final. This returns when the server stops.
                    let _ = dropped.recv();
                } else if !listeners.closed.is_empty() && handle.serves() {
                    // While a member replays its log, the phase may be that of an undone take-over.
                    let error =
                        listeners.open_free().map(|it| format!("{:#}", anyhow::Error::new(it)));
                    if let Some(error) = &error {
                        if failures % FAILURES_PER_LINE == 0 {
                            tracing::error!(error, "free the addresses of --listen-takeover-urls");
                        }
                        failures += 1;
                    }
                    *failure.lock() = error;
                }
            }
            listeners.stop();
        };
        let thread = thread::Builder::new().name("takeover".into()).spawn(follow)?;
        Ok(Some(Self { alive, thread }))
    }

    /// Closes the addresses, and waits for their open calls.
    pub(super) fn stop(self) {
        drop(self.alive);
        if self.thread.join().is_err() {
            tracing::error!("the thread of --listen-takeover-urls panicked");
        }
    }
}

/// The addresses, of which some may be open.
struct Listeners {
    port: ClientPort,
    closed: Vec<ListenAddress>,
    open: Vec<Running>,
}

impl Listeners {
    /// Opens the addresses that are free: one that is not must not keep clients from the others.
    /// Returns the first error.
    fn open_free(&mut self) -> Option<ServeError> {
        let mut free = self.closed.clone();
        let mut first_error = None;
        while !free.is_empty() {
            let error = match self.port.open(free.clone()) {
                Ok(running) => {
                    tracing::info!(addresses = listed(&free), "serving at the source's addresses");
                    self.closed.retain(|address| !free.contains(address));
                    self.open.push(running);
                    break;
                }
                Err(error) => error,
            };
            if let ServeError::Listen { address, .. } = &error
                && free.contains(address)
            {
                free.retain(|other| socket_of(other) != socket_of(address));
            } else {
                free.clear();
            }
            first_error.get_or_insert(error);
        }
        first_error
    }

    fn stop(&mut self) {
        self.open.drain(..).for_each(Running::stop);
    }
}

/// An address without its scheme. One socket serves a port that is named with and without TLS.
fn socket_of(address: &ListenAddress) -> Option<String> {
    Some(address.to_string().split_once("://")?.1.to_owned())
}

/// Returns the place for the reason why the addresses are not served, which is then a finding.
fn report_failure(metrics: &Metrics) -> Arc<Mutex<Option<String>>> {
    let failure = Arc::new(Mutex::new(None));
    let reported = Arc::clone(&failure);
    metrics.subsystems.register(BackgroundTask::new("takeover", move |report| {
        let what = reported.lock().as_ref().map(|why| format!("after the take-over, it {why}"));
        let finding = |what| STANDBY_ADDRESS_UNSERVED.finding(Severity::Critical, what);
        report.check("the source's client addresses", what.map(finding));
    }));
    failure
}
