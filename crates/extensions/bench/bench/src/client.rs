//! Connections to etcd's API, and the time limit of all requests.

use std::{pin::Pin, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use http::HeaderValue;
use prost::Message;
use quorate_dial::{
    Target,
    grpc::{self, Call},
};
use quorate_tikv_client::Dialer;
use tokio::task::JoinSet;

use crate::allowance::Allowance;

/// The time that a cluster has to answer, beyond the time that is measured.
pub(crate) const ANSWER_WAIT_MAX: Duration = Duration::from_mins(2);

/// The future of [`Dial::dial_as_user`].
pub type UserDialFuture<'a> = Pin<Box<dyn Future<Output = Result<grpc::Channel>> + Send + 'a>>;

/// Connects to running clusters. TiKV's API has no users, and is reached through the [`Dialer`].
pub trait Dial: Dialer {
    /// Opens a connection to etcd's API at `endpoint`, with the user's token if there is one.
    fn dial_as_user<'a>(&'a self, endpoint: &'a str) -> UserDialFuture<'a>;
}

/// One connection to etcd's API, for any number of clients.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    grpc: grpc::Channel,
    /// `None` if writes are unlimited.
    allowance: Option<Allowance>,
}

impl Channel {
    /// Connects to a member that the benchmark has started.
    pub(crate) async fn connect(target: &Target) -> Result<Self> {
        Ok(Self { grpc: grpc::Channel::connect(target).await?, allowance: None })
    }

    /// Connects to a running cluster, as the user of `dial`.
    pub(crate) async fn dial(dial: &Arc<dyn Dial>, endpoint: &str) -> Result<Self> {
        Ok(Self { grpc: patiently(dial.dial_as_user(endpoint)).await?, allowance: None })
    }

    pub(crate) fn within(self, allowance: &Allowance) -> Self {
        Self { allowance: Some(allowance.clone()), ..self }
    }

    pub(crate) fn with_token(self, token: HeaderValue) -> Self {
        Self { grpc: self.grpc.with_token(Some(token)), ..self }
    }

    /// Makes a unary call whose request counts against the allowance.
    pub(crate) async fn write<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        if let Some(allowance) = &self.allowance {
            allowance.spend(request.encoded_len())?;
        }
        Ok(self.grpc.unary(path, request).await?)
    }

    pub(crate) async fn unary<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        Ok(self.grpc.unary(path, request).await?)
    }

    /// Begins a call with one request.
    pub(crate) async fn request(&self, path: &'static str, request: &impl Message) -> Result<Call> {
        Ok(self.grpc.request(path, request).await?)
    }

    pub(crate) async fn stream(&self, path: &'static str, first: &impl Message) -> Result<Call> {
        Ok(self.grpc.stream(path, first).await?)
    }
}

/// Waits for `work`, for at most [`ANSWER_WAIT_MAX`].
pub(crate) async fn patiently<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(ANSWER_WAIT_MAX, work)
        .await
        .with_context(|| format!("no answer within {ANSWER_WAIT_MAX:?}"))?
}

/// Waits for all tasks. The first error cancels the others.
pub(crate) async fn all_succeed(mut tasks: JoinSet<Result<()>>) -> Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_refused_client_ends_the_others() {
        let mut clients = JoinSet::new();
        clients.spawn(std::future::pending());
        clients.spawn(async { anyhow::bail!("refused") });
        assert_eq!(patiently(all_succeed(clients)).await.unwrap_err().to_string(), "refused");
    }
}
