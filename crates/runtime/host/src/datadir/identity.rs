//! The identity of this member and of its first peers.
//!
//! It is stored when the data directory is first used ([`directory`](super::directory)). From then
//! on the stored identity overrides the configuration, because the log belongs to that member
//! alone.

use std::collections::BTreeMap;

use anyhow::Context;
use quorate_raft::{Membership, NodeId};

/// The id, name and addresses of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// Unique in the cluster, and never reused.
    pub id: NodeId,
    /// The name that operators see.
    pub name: String,
    /// The URLs at which peers reach it.
    pub peer_urls: Vec<String>,
}

/// The `host:port` of a peer URL. The URL of a Unix socket stays whole.
pub fn address(peer_url: &str) -> &str {
    let web = peer_url.split_once("://").filter(|(scheme, _)| !scheme.starts_with("unix"));
    let address = web.map_or(peer_url, |(_, rest)| rest);
    address.trim_end_matches('/')
}

/// A peer URL as the transport dials it: its [`address`], but `https://` stays.
pub fn dial_address(peer_url: &str) -> &str {
    if peer_url.starts_with("https://") {
        peer_url.trim_end_matches('/')
    } else {
        address(peer_url)
    }
}

/// A member, and the members at the time it joined. An initial member is itself among them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Unique among all clusters that the members could connect to.
    pub cluster_id: u64,
    /// This member.
    pub me: NodeId,
    /// The voters at the time this member joined.
    pub members: BTreeMap<NodeId, MemberConfig>,
}

impl Identity {
    /// The members as the Raft core takes them.
    pub fn membership(&self) -> Membership {
        Membership::of_voters(self.members.keys().copied())
    }

    /// The [`dial_address`] of each other member.
    ///
    /// # Errors
    /// A member has no peer URL.
    pub fn peer_addresses(&self) -> anyhow::Result<BTreeMap<NodeId, String>> {
        let others = self.members.values().filter(|member| member.id != self.me);
        let address = |member: &MemberConfig| {
            let url = member
                .peer_urls
                .first()
                .with_context(|| format!("member {:?} has no peer URL", member.name))?;
            Ok((member.id, dial_address(url).to_owned()))
        };
        others.map(address).collect()
    }
}
