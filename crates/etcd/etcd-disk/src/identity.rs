//! Member and cluster ids, computed from the initial members as etcd does (etcd
//! `server/etcdserver/api/membership`). A member's id is the start of the SHA-1 of its sorted peer
//! URLs and the cluster token; the cluster's id is that of all sorted member ids. So the ids are
//! the same on every member and at every start, and equal to etcd's.
//!
//! They are stored in the data directory at its first use and override the configuration from then
//! on: as in etcd, the `--initial-*` flags apply only to the first start.

use std::collections::BTreeMap;

use quorate_host::{Identity, MemberConfig};
use quorate_node::DirectoryId;
use quorate_raft::NodeId;
use sha1::{Digest, Sha1};

/// Why the configured initial cluster is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InitialClusterError {
    /// A name or URL holds a control character.
    #[error("{word:?} of member {name:?} holds a control character")]
    ControlCharacter {
        /// The name or URL.
        word: String,
        /// The member's name.
        name: String,
    },
    /// Two members, named here, have the same peer URLs.
    #[error("members {0:?} and {1:?} have the same peer URLs")]
    SamePeerUrls(String, String),
    /// This member's name is not listed.
    #[error("member {name:?} is not in the initial cluster {listed:?}")]
    NotListed {
        /// This member's name.
        name: String,
        /// The listed names.
        listed: Vec<String>,
    },
}

/// Computes the identity of the member `own_name`, from the peer URLs of all by their names.
///
/// # Errors
/// The initial cluster has an invalid name or URL, or lacks this member.
pub fn initial_identity(
    own_name: &str,
    initial_cluster: &BTreeMap<String, Vec<String>>,
    token: &str,
) -> Result<Identity, InitialClusterError> {
    let mut members = BTreeMap::new();
    let mut me = None;
    for (name, peer_urls) in initial_cluster {
        let mut words = peer_urls.iter().chain([name]);
        if let Some(word) = words.find(|word| word.chars().any(char::is_control)) {
            let word = word.clone();
            let name = name.clone();
            return Err(InitialClusterError::ControlCharacter { word, name });
        }
        let id = member_id(peer_urls, token);
        let member = MemberConfig { id, name: name.clone(), peer_urls: peer_urls.clone() };
        if let Some(other) = members.insert(id, member) {
            return Err(InitialClusterError::SamePeerUrls(other.name, name.clone()));
        }
        if name == own_name {
            me = Some(id);
        }
    }
    let me = me.ok_or_else(|| InitialClusterError::NotListed {
        name: own_name.to_owned(),
        listed: initial_cluster.keys().cloned().collect(),
    })?;
    Ok(Identity { cluster_id: cluster_id(members.keys().copied()), me, members })
}

/// Whether two lists hold the same peer URLs in any order, where `same` compares two URLs.
pub fn same_urls(one: &[String], other: &[String], same: impl Fn(&str, &str) -> bool) -> bool {
    let covers = |all: &[String], some: &[String]| {
        some.iter().all(|url| all.contains(url) || all.iter().any(|known| same(known, url)))
    };
    covers(one, other) && covers(other, one)
}

/// A member's id.
fn member_id(peer_urls: &[String], token: &str) -> NodeId {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url);
    }
    hash.update(token);
    of_kind(head(&hash.finalize()), false)
}

/// An id made from a random number, which encodes whether its member is a witness.
fn of_kind(number: u64, is_witness: bool) -> NodeId {
    let [low @ .., _, _, _, _] = number.to_le_bytes();
    let witness = NodeId::witness(u32::from_le_bytes(low));
    match NodeId(number) {
        _ if is_witness => witness,
        // One in four billion.
        id if id.is_witness() => NodeId(!number),
        id => id,
    }
}

/// The id of a member added to a running cluster, which differs from every earlier id at the same
/// URLs. etcd salts it with the time; this uses a random number.
pub fn later_member_id(peer_urls: &[String], token: &str, salt: u64, is_witness: bool) -> u64 {
    of_kind(member_id(peer_urls, &format!("{token}{salt}")).0, is_witness).0
}

/// The id of a damaged member's replacement. It is the same for every retry, and cannot be derived
/// without the directory's id.
pub fn replacement_id(damaged: NodeId, directory: DirectoryId) -> NodeId {
    let mut hash = Sha1::new();
    hash.update(damaged.0.to_be_bytes());
    hash.update(directory.0.to_be_bytes());
    of_kind(head(&hash.finalize()), damaged.is_witness())
}

/// The cluster's id, from its sorted member ids.
fn cluster_id(members: impl Iterator<Item = NodeId>) -> u64 {
    let mut hash = Sha1::new();
    members.for_each(|member| hash.update(member.0.to_be_bytes()));
    head(&hash.finalize())
}

fn head(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}
