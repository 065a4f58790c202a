//! The label by which a backup names its cluster.
//!
//! A cluster's id cannot: a restore changes it, and a configuration gives it only while it lists
//! the founders.

use std::fmt;

use prost::Message;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_sorted::SharedSort;

/// The token that many clusters have, and that a member which has joined may have been left with.
const DEFAULT_TOKEN: &str = "etcd-cluster";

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
        let token = if token == DEFAULT_TOKEN { "" } else { token };
        Self { token: token.to_owned(), names, peer_urls }
    }

    /// Whether the tokens are equal, if both are known.
    pub fn shares_token(&self, other: &Self) -> Option<bool> {
        (!self.token.is_empty() && !other.token.is_empty()).then(|| self.token == other.token)
    }

    /// Whether a peer URL is in both, if both have any.
    pub fn shares_peer(&self, other: &Self) -> Option<bool> {
        overlap(&self.peer_urls, &other.peer_urls)
    }

    /// Whether a member's name is in both, if both have any.
    pub fn shares_name(&self, other: &Self) -> Option<bool> {
        overlap(&self.names, &other.names)
    }
}

fn overlap(one: &[String], other: &[String]) -> Option<bool> {
    (!one.is_empty() && !other.is_empty()).then(|| one.iter().any(|it| other.contains(it)))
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
