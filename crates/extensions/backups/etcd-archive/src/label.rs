//! The label by which an operator recognizes a backup's cluster. A restore relies on it only for
//! backups that record no timeline.

use std::fmt;

use prost::Message;
use quorate_etcd_kv::Timeline;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_sorted::SharedSort;

/// What a backup's writer knew of its cluster. Each field is empty if it is unknown.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClusterLabel {
    /// `--initial-cluster-token`, unless that is the default.
    #[prost(string, tag = "1")]
    pub token: String,
    /// The members' names, ascending.
    #[prost(string, repeated, tag = "2")]
    pub names: Vec<String>,
    /// Their peer URLs, ascending.
    #[prost(string, repeated, tag = "3")]
    pub peer_urls: Vec<String>,
}

impl ClusterLabel {
    /// The label of a cluster with this token and these members.
    pub fn new(token: &str, members: &[Member]) -> Self {
        let named = members.iter().filter(|it| !it.name.is_empty());
        let mut names: Vec<_> = named.map(|it| it.name.clone()).collect();
        let mut peer_urls: Vec<_> = members.iter().flat_map(|it| it.peer_ur_ls.clone()).collect();
        names.shared_sort();
        peer_urls.shared_sort();
        Self { token: Timeline::recorded_token(token).to_owned(), names, peer_urls }
    }

    /// Whether the tokens are equal, if both are known.
    pub fn shares_token(&self, other: &Self) -> Option<bool> {
        (!self.token.is_empty() && !other.token.is_empty()).then(|| self.token == other.token)
    }

    /// Whether a peer URL is in both, if both have any.
    pub fn shares_peer(&self, other: &Self) -> Option<bool> {
        let is_known = !self.peer_urls.is_empty() && !other.peer_urls.is_empty();
        is_known.then(|| self.peer_urls.iter().any(|url| other.peer_urls.contains(url)))
    }
}

impl fmt::Display for ClusterLabel {
    /// What is known, each part after a comma.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("token", self.token.clone()),
            ("members", self.names.join(" ")),
            ("at", self.peer_urls.join(" ")),
        ];
        let mut known = parts.iter().filter(|(_, text)| !text.is_empty());
        known.try_for_each(|(word, text)| write!(f, ", {word} {}", text.escape_debug()))
    }
}
