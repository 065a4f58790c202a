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
use quorate_duties::{BackgroundTask, Severity, codes::standby::STANDBY_ADDRESS_UNSERVED};
use quorate_etcd_api::{
    backend::Backend,
    metrics::Metrics,
    serve::{ClientPort, ListenAddress},
};
use quorate_etcd_kv::standby::{Phase, StandbyRefusal};
use quorate_etcd_server::Handle;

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
            let (mut running, mut failures) = (None, 0);
            while dropped.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                // A read error stops the member by another path.
                let Ok(record) = handle.reader().standby() else { continue };
                let serves = record.as_ref().is_some_and(|it| it.phase() == Phase::Serving);
                // While a member replays its log, the phase may be that of an undone take-over.
                if serves && running.is_none() && handle.serves() {
                    running = port.open(addresses.clone()).map_or_else(
                        |error| {
                            let error = format!("{:#}", anyhow::Error::new(error));
                            if failures % FAILURES_PER_LINE == 0 {
                                tracing::error!(
                                    error,
                                    "free the addresses of --listen-takeover-urls"
                                );
                            }
                            failures += 1;
                            *failure.lock() = Some(error);
                            None
                        },
                        |opened| {
                            let addresses = listed(&addresses);
                            tracing::info!(addresses, "serving at the source's addresses");
                            Some(opened)
                        },
                    );
                } else if let Some(opened) = running.take_if(|_| !serves) {
                    opened.stop();
                    tracing::info!("left the source's addresses");
                } else if running.is_some() && record.is_some_and(|it| it.is_written) {
                    // The phase is final. This returns when the server stops.
                    let _ = dropped.recv();
                }
                if running.is_some() || !serves {
                    *failure.lock() = None;
                }
            }
            if let Some(opened) = running {
                opened.stop();
            }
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
