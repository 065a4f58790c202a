//! Who this member is, and who the others are.
//!
//! It is written down in the data directory when that is first used ([`directory`](crate::directory)). From then on the directory
//! says who it is, whatever the configuration says: its log speaks for that member and no other.

use std::collections::BTreeMap;

use anyhow::Context;
use quorate_raft::{Membership, NodeId};

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// No other member of the cluster has it, now or later.
    pub id: NodeId,
    /// For people.
    pub name: String,
    /// Where its peers find it.
    pub peer_urls: Vec<String>,
}

/// The `host:port` of a peer URL; that of a socket in the file system stays whole.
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

/// A member, and the others as they were when it became one: with itself among them where the cluster began with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// No other cluster that its members could be connected to has it.
    pub cluster_id: u64,
    /// This member.
    pub me: NodeId,
    /// The voters of that time.
    pub members: BTreeMap<NodeId, MemberConfig>,
}

impl Identity {
    /// The members as the Raft core takes them.
    pub fn membership(&self) -> Membership {
        Membership::of_voters(self.members.keys().copied())
    }

    /// Where the others listen, each as a [`dial_address`].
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
