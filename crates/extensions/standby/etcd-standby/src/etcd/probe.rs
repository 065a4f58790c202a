//! Tries the connections that a learner needs, without being one.
//!
//! etcd dials only its members. So the standby's members dial each other in its place, with a
//! certificate that etcd has just accepted as a peer's.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use hyper::Request;
use tokio::time::timeout;

use super::{
    EtcdSource,
    cluster::{Cluster, SOURCE_MEMBERS_MAX},
    peer::{ANSWER_TIMEOUT, Peer},
};

/// The reasons why this member could not follow as a learner with these peer URLs.
pub(super) async fn obstacles(source: Arc<EtcdSource>, learner_urls: Vec<String>) -> Vec<String> {
    let listed = async {
        let cluster = Cluster::list(&source).await?;
        cluster.release(&source).await.map(|_| cluster)
    };
    let cluster = match listed.await {
        Ok(cluster) => cluster,
        Err(error) => return vec![error.text],
    };
    let members = cluster.peer_urls(&source);
    let members = join_all(members.iter().map(|url| try_member(&source, cluster.id, url)));
    let own = learner_urls.iter().take(SOURCE_MEMBERS_MAX);
    let (members, own) = join(members, join_all(own.map(|url| try_learner(&source, url)))).await;
    members.into_iter().chain(own).filter_map(Result::err).map(|it| format!("{it:#}")).collect()
}

async fn try_member(source: &EtcdSource, cluster_id: u64, url: &str) -> Result<()> {
    ensure!(Cluster::list_at(source, url).await?.id == cluster_id, "{url} is another cluster's");
    Ok(())
}

/// Any answer counts: it comes only after the caller's certificate was admitted.
async fn try_learner(source: &EtcdSource, url: &String) -> Result<()> {
    let mut peer = Peer::connect(std::slice::from_ref(url), source.tls.as_ref()).await?;
    let answer = timeout(ANSWER_TIMEOUT, peer.send(Request::get("/version"), Bytes::new())).await;
    answer.context("timed out").flatten().map(drop).with_context(|| format!("ask {url}"))
}
