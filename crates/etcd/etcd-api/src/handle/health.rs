//! gRPC's health protocol. The server as a whole, service `""`, is `NOT_SERVING` while it catches
//! up after its start or a restore is unfinished, and `SERVING` from then on. `/health` and `/readyz` report whether the
//! cluster has a leader, as in etcd.
//!
//! Source: <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>; etcd
//! `server/etcdserver/api/v3rpc/health.go`.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use quorate_etcd_proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
    health_check_response::ServingStatus,
};
use tokio::time::{Instant, Sleep, sleep};
use tokio_stream::Stream;

use crate::{
    admission::long_work::Paced, backend::ServerError, dyn_backend::DynBackend, front::Front,
};

/// The interval at which a health watch checks whether the member has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a service serves; `None` for one that is not known.
pub fn check(front: &Front, request: &HealthCheckRequest) -> Option<HealthCheckResponse> {
    request.service.is_empty().then(|| of_server(&*front.backend))
}

/// All services that [`check`] knows.
pub fn list(front: &Front, _: &HealthListRequest) -> HealthListResponse {
    HealthListResponse { statuses: [(String::new(), of_server(&*front.backend))].into() }
}

/// Streams a service's status: now, and again when the member has caught up.
pub fn watch(front: &Front, request: &HealthCheckRequest) -> HealthChanges {
    let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
    let first = check(front, request).unwrap_or(unknown);
    let changes = first.status() == ServingStatus::NotServing;
    HealthChanges {
        backend: Arc::clone(&front.backend),
        first: Some(first),
        timer: changes.then(|| Box::pin(sleep(CATCH_UP_POLL_INTERVAL))),
    }
}

fn serves(backend: &dyn DynBackend) -> bool {
    backend.catching_up().is_none() && backend.layers().is_none_or(|it| it.admit_client().is_ok())
}

fn of_server(backend: &dyn DynBackend) -> HealthCheckResponse {
    let status = if serves(backend) { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

/// The status, its one possible change, then silence until the client leaves.
#[derive(Debug)]
pub struct HealthChanges {
    backend: Arc<dyn DynBackend>,
    first: Option<HealthCheckResponse>,
    /// Runs while the last status sent is `NOT_SERVING`.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Paced for HealthChanges {}

impl Stream for HealthChanges {
    type Item = Result<HealthCheckResponse, ServerError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Some(first) = this.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let Some(timer) = &mut this.timer else { return Poll::Pending };
        while !serves(&*this.backend) {
            ready!(timer.as_mut().poll(cx));
            timer.as_mut().reset(Instant::now() + CATCH_UP_POLL_INTERVAL);
        }
        this.timer = None;
        Poll::Ready(Some(Ok(of_server(&*this.backend))))
    }
}
