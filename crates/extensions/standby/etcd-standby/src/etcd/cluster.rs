//! The members of an etcd cluster, their release and their hashes.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::future::join_all;
use hyper::{Request, StatusCode, http::request::Builder};
use quorate_etcd_kv::{HashKv, standby::Fault};
use quorate_etcd_learner::Release;
use quorate_sorted::SharedSort;
use serde::Deserialize;
use tokio::{task::JoinSet, time::timeout};

use super::{
    EtcdSource,
    peer::{ANSWER_TIMEOUT, CLUSTER_ID, Peer},
};
use crate::{SourceError, SourceHash, follower::shortened};

/// The most members of a source.
pub(super) const SOURCE_MEMBERS_MAX: usize = 64;
/// The time that a member gets to hash its history.
const HASH_TIMEOUT: Duration = Duration::from_mins(2);

/// A cluster, as one of its members lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    pub(super) id: u64,
    pub(super) members: Vec<Member>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Member {
    pub(super) id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub(super) is_learner: bool,
}

#[derive(Deserialize)]
struct VersionAnswer {
    etcdserver: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct HashAnswer {
    header: Option<HashHeader>,
    hash: u32,
    compact_revision: i64,
}

#[derive(Deserialize)]
struct HashHeader {
    revision: i64,
}

impl Cluster {
    /// Asks the source's members in turn. Another cluster may have one of their URLs by now: its
    /// members must not be recorded, since a forced take-over stops the recorded ones.
    pub(super) async fn list(source: &EtcdSource) -> Result<Self, SourceError> {
        let recorded_id = *source.recorded_id.lock();
        let mut failure = None;
        let mut other = None;
        for url in source.urls() {
            match Self::list_at(source, &url).await {
                Ok(Self { id, .. }) if ![0, id].contains(&recorded_id) => {
                    other = other.or(Some((id, url)));
                }
                Ok(cluster) => {
                    *source.known_urls.lock() = cluster.peer_urls(source);
                    return Ok(cluster);
                }
                Err(error) => failure = failure.or(Some(format!("{error:#}"))),
            }
        }
        if let Some((id, url)) = other {
            let text = format!(
                "the standby has the data of cluster {recorded_id:x}, and etcd is cluster {id:x} at {url}: correct --standby-of-etcd, or start from empty data directories"
            );
            return Err(SourceError::new(Fault::OtherSource, text));
        }
        let text = format!("no member of etcd lists its members: {}", failure.unwrap_or_default());
        Err(SourceError::new(Fault::Unreachable, text))
    }

    pub(super) async fn list_at(source: &EtcdSource, url: &str) -> Result<Self> {
        let answer = source.get(&[url.to_owned()], "/members").await?;
        let id = answer.headers().get(CLUSTER_ID).and_then(|id| id.to_str().ok());
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        Self::parse(id, answer.body()).with_context(|| format!("{url} is not a peer URL of etcd"))
    }

    fn parse(id: Option<u64>, members: &[u8]) -> Result<Self> {
        let members: Vec<Member> = serde_json::from_slice(members)?;
        ensure!(
            members.len() <= SOURCE_MEMBERS_MAX,
            "it has more than {SOURCE_MEMBERS_MAX} members"
        );
        Ok(Self { id: id.context("it names no cluster")?, members })
    }

    /// The member that stands for the standby.
    pub(super) fn own(&self, source: &EtcdSource) -> Result<&Member, SourceError> {
        let url = &source.config.advertised_url;
        let not_member = |text| SourceError::new(Fault::NotMember, text);
        let own = self.members.iter().find(|member| member.peer_urls.contains(url));
        let own = own.ok_or_else(|| {
            not_member(format!(
                "etcd has no member with the peer URL {url}: add it with `etcdctl member add quorate --learner --peer-urls URLS`. If etcd was restored since this standby followed it, save a snapshot here and start a new standby instead"
            ))
        })?;
        // Acknowledging in a real member's name could make etcd commit what no quorum has.
        if !own.name.is_empty() {
            return Err(not_member(format!(
                "{url} belongs to etcd's member {}: give the standby a URL of its own",
                own.name
            )));
        }
        Ok(own)
    }

    /// The members that have started, which the standby never does in etcd's eyes.
    pub(super) fn others<'a>(&'a self, source: &'a EtcdSource) -> impl Iterator<Item = &'a Member> {
        let is_own = |member: &Member| member.peer_urls.contains(&source.config.advertised_url);
        self.members.iter().filter(move |member| !member.name.is_empty() && !is_own(member))
    }

    /// The peer URLs of the members that have started, as the record keeps them.
    pub(super) fn peer_urls(&self, source: &EtcdSource) -> Vec<String> {
        let urls = self.others(source).flat_map(|member| &member.peer_urls);
        urls.take(SOURCE_MEMBERS_MAX).map(|url| shortened(url)).collect()
    }

    fn has(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// Adds the headers that etcd requires of its member `from`.
    pub(super) fn identified(&self, request: Builder, from: u64, release: Release) -> Builder {
        request
            .header(CLUSTER_ID, format!("{:x}", self.id))
            .header("x-server-from", format!("{from:x}"))
            .header("x-server-version", release.to_string())
            .header("x-min-cluster-version", "3.0.0")
    }

    /// Whether the cluster, which lists the learner `new`, has never had the learner `old`. etcd
    /// remembers a removed member for good, and a restore forgets all members, even though it may
    /// keep the cluster's id.
    pub(super) async fn has_forgotten(
        &self,
        source: &EtcdSource,
        old: u64,
        new: u64,
        release: Release,
    ) -> Result<bool, SourceError> {
        if self.has(old) {
            return Ok(false);
        }
        let urls = self.peer_urls(source);
        let answers = urls.iter().map(|url| async move {
            // A member that lags may have heard of neither.
            let listed = Self::list_at(source, url).await.ok()?;
            (listed.id == self.id && listed.has(new) && !listed.has(old)).then_some(())?;
            let mut peer =
                Peer::connect(std::slice::from_ref(url), source.tls.as_ref()).await.ok()?;
            let request = Request::get(format!("/raft/stream/message/{old:x}"));
            let answer = peer.send(self.identified(request, old, release), Bytes::new());
            Some(timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()?.status())
        });
        let statuses = join_all(answers).await;
        if statuses.contains(&Some(StatusCode::GONE)) {
            Ok(false)
        } else if statuses.contains(&Some(StatusCode::NOT_FOUND)) {
            Ok(true)
        } else {
            let text = format!("no member of etcd says whether it once had the learner {old:x}");
            Err(SourceError::new(Fault::Unreachable, text))
        }
    }

    /// The oldest release among the members that answer. All of them must be known.
    pub(super) async fn release(&self, source: &Arc<EtcdSource>) -> Result<Release, SourceError> {
        let mut asked = JoinSet::new();
        for member in self.others(source) {
            let source = Arc::clone(source);
            let urls = member.peer_urls.clone();
            asked.spawn(async move {
                let answer = source.get(&urls, "/version").await?;
                anyhow::Ok(serde_json::from_slice::<VersionAnswer>(answer.body())?.etcdserver)
            });
        }
        let mut releases = Vec::new();
        let mut failure = "none has started".to_owned();
        for answer in asked.join_all().await {
            match answer {
                Ok(version) => releases.push(Release::parse(&version).ok_or_else(|| {
                    let text = format!("a member runs etcd {version}, and a standby knows the rules of 3.4 to 3.7: move with `quorate import`");
                    SourceError::new(Fault::Unsupported, text)
                })?),
                Err(error) => failure = format!("{error:#}"),
            }
        }
        releases.into_iter().min().ok_or_else(|| {
            SourceError::new(
                Fault::Unreachable,
                format!("no member of etcd names its version: {failure}"),
            )
        })
    }

    /// Asks all voters for their hashes at once.
    pub(super) async fn hashes(&self, source: &Arc<EtcdSource>, revision: i64) -> Vec<SourceHash> {
        let mut asked = JoinSet::new();
        for member in self.others(source).filter(|member| !member.is_learner) {
            let source = Arc::clone(source);
            let cluster_id = self.id;
            let Member { id, name, peer_urls, client_urls, .. } = member.clone();
            asked.spawn(async move {
                let hash = hash_of(&source, cluster_id, &peer_urls, revision).await;
                SourceHash { id, name, client_urls, hash: hash.map_err(|it| format!("{it:#}")) }
            });
        }
        let mut hashes = asked.join_all().await;
        hashes.shared_sort_by(|one, other| one.name.cmp(&other.name));
        hashes
    }
}

async fn hash_of(
    source: &EtcdSource,
    cluster_id: u64,
    urls: &[String],
    revision: i64,
) -> Result<HashKv> {
    let mut peer = Peer::connect(urls, source.tls.as_ref()).await?;
    let request = Request::get("/members/hashkv").header(CLUSTER_ID, format!("{cluster_id:x}"));
    let body = format!(r#"{{"revision":{revision}}}"#);
    let answer = peer.ask(request, body.into(), HASH_TIMEOUT).await?;
    let HashAnswer { header, hash, compact_revision } = serde_json::from_slice(answer.body())?;
    let newest = header.context("its answer is no hash")?.revision;
    let hash_revision = if revision == 0 { newest } else { revision };
    Ok(HashKv { hash, compact_revision, hash_revision })
}

#[cfg(test)]
mod tests {
    use crate::LearnerConfig;
    use quorate_etcd_kv::standby::{Observation, StandbyRecord};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::Source;

    /// The URL of a server that gives `answer` to one request.
    async fn answering(answer: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut socket = listener.accept().await.unwrap().0;
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(socket.read_u8().await.unwrap());
            }
            socket.write_all(answer.as_bytes()).await.unwrap();
        });
        url
    }

    /// A member that answers one request with this version.
    async fn member_of(version: &str) -> Member {
        let answer = format!("HTTP/1.1 200 OK\r\n\r\n{{\"etcdserver\":\"{version}\"}}");
        Member { name: "etcd".into(), peer_urls: vec![answering(answer).await], ..<_>::default() }
    }

    fn source() -> Arc<EtcdSource> {
        let config = LearnerConfig {
            source_urls: Vec::new(),
            listen_address: "127.0.0.1:0".into(),
            listens_securely: false,
            advertised_url: "http://standby".into(),
            trial: None,
        };
        EtcdSource::open(&quorate_tasks::Runtime::system(), config, None).unwrap()
    }

    #[tokio::test]
    async fn one_member_of_an_unknown_version_refuses_the_source() {
        let release = async |other| {
            let members = vec![member_of("3.7.2").await, member_of(other).await];
            let found = Cluster { id: 1, members }.release(&source()).await;
            found.map(|release| release.to_string()).map_err(|error| error.fault)
        };
        assert_eq!(release("3.6.4").await, Ok("3.6.4".to_owned()));
        assert_eq!(release("3.8.0").await, Err(Fault::Unsupported));
    }

    #[tokio::test]
    async fn standby_never_speaks_for_a_member_that_has_started() {
        let own = |name: &str| {
            let peer_urls = vec!["http://standby".to_owned()];
            let members = vec![Member { name: name.into(), peer_urls, ..Member::default() }];
            Cluster { id: 1, members }.own(&source()).map(drop).map_err(|error| error.fault)
        };
        assert_eq!([own(""), own("etcd3")], [Ok(()), Err(Fault::NotMember)]);
    }

    #[tokio::test]
    async fn recorded_urls_are_tried_after_the_listed_ones() {
        let source = source();
        *source.known_urls.lock() = vec!["b".into()];
        let seen = Observation { peer_urls: vec!["a".into(), "b".into()], ..<_>::default() };
        source.recall(&StandbyRecord { observation: Some(seen), ..<_>::default() });
        assert_eq!(source.urls(), ["b", "a"]);
    }

    #[tokio::test]
    async fn members_of_another_cluster_are_never_listed() {
        let list = async |source_id, answers: &[u64]| {
            let source = source();
            let mut seen = Observation::default();
            for id in answers {
                let members = format!(r#"[{{"name":"etcd","peerURLs":["of {id}"]}}]"#);
                let answer = format!("HTTP/1.1 200 OK\r\n{CLUSTER_ID}: {id:x}\r\n\r\n{members}");
                seen.peer_urls.push(answering(answer).await);
            }
            source.recall(&StandbyRecord { source_id, observation: Some(seen), ..<_>::default() });
            let listed = Cluster::list(&source).await.map(|it| it.id).map_err(|it| it.fault);
            (listed, source.known_urls.lock().concat())
        };
        assert_eq!(list(1, &[2, 1]).await, (Ok(1), "of 1".to_owned()));
        assert_eq!(list(1, &[2]).await, (Err(Fault::OtherSource), String::new()));
        assert_eq!(list(0, &[2]).await, (Ok(2), "of 2".to_owned()));
    }

    #[test]
    fn members_of_a_source_are_bounded() {
        let list = |count| format!("[{}]", vec![r#"{"id":1}"#; count].join(","));
        assert!(Cluster::parse(Some(1), list(SOURCE_MEMBERS_MAX).as_bytes()).is_ok());
        assert!(Cluster::parse(Some(1), list(SOURCE_MEMBERS_MAX + 1).as_bytes()).is_err());
    }
}
