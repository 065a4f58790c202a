//! Finds the members of the source, and asks all of them.

use std::{convert::Infallible, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::join_all;
use quorate_etcd_kv::{HashKv, standby::Fault};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_raft::NodeId;
use quorate_sorted::SharedSort;

use super::{ClientPort, Server, member::Member};
use crate::{Sink, SourceError, SourceHash};

/// The time that a member gets to hash its history.
const HASH_TIMEOUT: Duration = Duration::from_mins(2);
/// How often the members are listed, and those that have restarted are made to record again.
const LISTING_INTERVAL: Duration = Duration::from_secs(5);

impl ClientPort {
    /// The configured URLs, then those that were last listed.
    pub(crate) fn urls(&self) -> Vec<String> {
        let mut urls = self.config.urls.clone();
        let known = self.known_urls.lock();
        urls.extend(known.iter().filter(|url| !self.config.urls.contains(url)).cloned());
        urls
    }

    /// Replaces the listed URLs, unless there are none.
    pub(crate) fn note_urls<'a>(&self, listed: impl Iterator<Item = &'a String>) {
        let listed: Vec<_> = listed.filter(|url| self.allows(url)).cloned().collect();
        if !listed.is_empty() {
            *self.known_urls.lock() = listed;
        }
        let urls = self.urls();
        self.connections.lock().retain(|url, _| urls.contains(url));
    }

    /// The connection to a URL, made anew if it has failed.
    pub(crate) async fn member(&self, url: &str) -> Result<Member> {
        let kept = self.connections.lock().get(url).cloned();
        if let Some(kept) = kept
            && kept.is_usable().await
        {
            return Ok(kept);
        }
        let member = Member::connect(self, url).await?;
        self.connections.lock().insert(url.to_owned(), member.clone());
        Ok(member)
    }

    /// The cluster's id, and its members with data.
    async fn list(&self) -> Result<(u64, Vec<pb::Member>)> {
        let mut failure = None;
        for url in self.urls() {
            match self.list_at(&url).await {
                Ok(listed) => return Ok(listed),
                Err(error) => failure = failure.or(Some(error.context(url))),
            }
        }
        Err(failure.context("the source has no URL")?)
    }

    async fn list_at(&self, url: &str) -> Result<(u64, Vec<pb::Member>)> {
        let member = self.member(url).await?;
        // A forced take-over stops the members that a comparison has recorded.
        let recorded_id = *self.recorded_id.lock();
        ensure!([0, member.cluster_id].contains(&recorded_id), "another cluster answers");
        let mut members = member.members(true).await?;
        members.retain(|it| self.server == Server::Etcd || !NodeId(it.id).is_witness());
        Ok((member.cluster_id, members))
    }

    /// Whether a URL that the source lists protects the password and the data as the given ones do.
    fn allows(&self, url: &str) -> bool {
        url.starts_with("https://")
            || url.starts_with("http://")
                && self.config.urls.iter().any(|given| given.starts_with("http://"))
    }

    /// Connects to a listed member, at the first of its URLs at which it answers.
    async fn connect_to(&self, cluster_id: u64, listed: &pb::Member) -> Result<Member> {
        let mut failure = anyhow!("it has no client URL as secure as the given ones");
        for url in listed.client_ur_ls.iter().filter(|url| self.allows(url)) {
            let connected = self.member(url).await.and_then(|member| {
                let is_listed = (member.cluster_id, member.id) == (cluster_id, listed.id);
                ensure!(is_listed, "another server answers");
                Ok(member)
            });
            match connected {
                Ok(member) => return Ok(member),
                Err(error) => failure = error.context(url.clone()),
            }
        }
        Err(failure)
    }

    /// Has every member record its changes, so that any can continue when the one in use fails.
    pub(crate) async fn keep_feeds_started(self: &Arc<Self>, sink: &Sink) -> Infallible {
        loop {
            // The session reports what fails.
            if let Ok((cluster_id, members)) = self.list().await
                && [0, cluster_id].contains(&sink.record().source_id)
            {
                let mut asked = Vec::new();
                for listed in members {
                    let source = Arc::clone(self);
                    asked.push(async move {
                        let member = source.connect_to(cluster_id, &listed).await.ok()?;
                        member.read(None).await.ok().map(|_| member.url)
                    });
                }
                let urls: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
                self.note_urls(urls.iter());
            }
            self.runtime.sleep(LISTING_INTERVAL).await;
        }
    }

    /// Asks all voters for their hashes at once.
    pub(crate) async fn hashes_of_voters(
        self: &Arc<Self>,
        revision: i64,
    ) -> Result<Vec<SourceHash>, SourceError> {
        let listed = self.list().await.context("no member of the source lists its members");
        let (cluster_id, members) =
            listed.map_err(|it| SourceError::new(Fault::Unreachable, it))?;
        let mut asked = Vec::new();
        for listed in members.into_iter().filter(|member| !member.is_learner) {
            let source = Arc::clone(self);
            asked.push(async move {
                let hash = source.hash_of(cluster_id, &listed, revision).await;
                let pb::Member { id, name, client_ur_ls: client_urls, .. } = listed;
                SourceHash { id, name, client_urls, hash: hash.map_err(|it| format!("{it:#}")) }
            });
        }
        let mut hashes = join_all(asked).await;
        hashes.shared_sort_by(|one, other| one.name.cmp(&other.name));
        Ok(hashes)
    }

    async fn hash_of(&self, cluster_id: u64, listed: &pb::Member, revision: i64) -> Result<HashKv> {
        let member = self.connect_to(cluster_id, listed).await?;
        let request = pb::HashKvRequest { revision };
        let pb::HashKvResponse { header, hash, compact_revision, .. } =
            member.call_within(HASH_TIMEOUT, &request).await?;
        let newest = header.unwrap_or_default().revision;
        let hash_revision = if revision == 0 { newest } else { revision };
        Ok(HashKv { hash, compact_revision, hash_revision })
    }
}

#[cfg(test)]
mod tests {
    use crate::FeedConfig;

    use super::*;

    #[test]
    fn listed_urls_never_lower_the_security_of_the_given_ones() {
        let allowed = |given: &str| {
            let config = FeedConfig { urls: vec![given.to_owned()], credentials_file: None };
            let source = ClientPort::new(
                Server::Quorate,
                &quorate_tasks::Runtime::system(),
                config,
                Arc::new(crate::GrpcDialer(None)),
            );
            ["https://b:1", "http://b:1", "unix://b"].map(|url| source.allows(url))
        };
        assert_eq!(allowed("https://a:1"), [true, false, false]);
        assert_eq!(allowed("http://a:1"), [true, true, false]);
    }
}
