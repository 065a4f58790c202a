//! Who this member is, and who the others are, as etcd computes it from a cluster's initial members (etcd
//! `server/etcdserver/api/membership`): a member's id is the head of the SHA-1 of its sorted peer URLs and the cluster token, the
//! cluster's that of all sorted member ids. So they are the same on every member and at every start, and those that etcd would
//! give.
//!
//! They are written down in the data directory when it is first used, and count from then on, whatever the configuration says:
//! the `--initial-*` flags are for the first start only, as in etcd.

use std::collections::BTreeMap;

use anyhow::Context;
use quorate_host::{Identity, MemberConfig};
use quorate_node::DirectoryId;
use quorate_raft::NodeId;
use sha1::{Digest, Sha1};

use crate::config::ServerConfig;

/// Reads it from the configuration.
///
/// # Errors
/// Which names or URLs can't be those of members.
pub fn identity(config: &ServerConfig) -> anyhow::Result<Identity> {
    let token = &config.initial_cluster_token;
    let mut members = BTreeMap::new();
    let mut me = None;
    for (name, peer_urls) in &config.initial_cluster {
        let mut words = peer_urls.iter().chain([name]);
        if let Some(word) = words.find(|word| word.chars().any(char::is_control)) {
            anyhow::bail!("{word:?} of member {name:?} holds a control character");
        }
        let id = member_id(peer_urls, token);
        let member = MemberConfig { id, name: name.clone(), peer_urls: peer_urls.clone() };
        if let Some(other) = members.insert(id, member) {
            anyhow::bail!("members {:?} and {name:?} have the same peer URLs", other.name);
        }
        if *name == config.name {
            me = Some(id);
        }
    }
    let me = me.with_context(|| {
        let names: Vec<_> = config.initial_cluster.keys().collect();
        format!("member {:?} is not in the initial cluster {names:?}", config.name)
    })?;
    Ok(Identity { cluster_id: cluster_id(members.keys().copied()), me, members })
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

/// An id made of a random number, that says what its member is.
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

/// The id of a member that comes to a running cluster: another one than that of any member before it at the same URLs. etcd takes the
/// time where this takes a random number.
pub(crate) fn later_member_id(
    peer_urls: &[String],
    token: &str,
    (salt, is_witness): (u64, bool),
) -> u64 {
    of_kind(member_id(peer_urls, &format!("{token}{salt}")).0, is_witness).0
}

/// The id of the member that takes the place of one whose files are damaged: the same however often it is asked for, and nobody can tell it
/// who does not know the directory's number.
pub(crate) fn replacement_id(damaged: NodeId, directory: DirectoryId) -> NodeId {
    let mut hash = Sha1::new();
    hash.update(damaged.0.to_be_bytes());
    hash.update(directory.0.to_be_bytes());
    of_kind(head(&hash.finalize()), damaged.is_witness())
}

/// The cluster's id, of its members' in order.
fn cluster_id(members: impl Iterator<Item = NodeId>) -> u64 {
    let mut hash = Sha1::new();
    members.for_each(|member| hash.update(member.0.to_be_bytes()));
    head(&hash.finalize())
}

fn head(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(names: &[&str], me: &str) -> ServerConfig {
        let port = |name: &&str| 2380 + u16::from(name.as_bytes()[0]);
        let cluster = names
            .iter()
            .map(|name| ((*name).to_owned(), vec![format!("http://localhost:{}", port(name))]));
        ServerConfig {
            name: me.to_owned(),
            initial_cluster: cluster.collect(),
            ..ServerConfig::default()
        }
    }

    /// What etcd 3.7.2 tells of itself when it is started without any flag.
    #[test]
    fn ids_are_those_of_etcd() {
        let found = identity(&ServerConfig::default()).unwrap();
        assert_eq!(found.me, NodeId(0x8e9e_05c5_2164_694d));
        assert_eq!(found.cluster_id, 0xcdf8_1819_4e3a_8c32);
    }

    #[test]
    fn peers_are_found_by_their_urls() {
        let found = identity(&config(&["a", "b", "c"], "b")).unwrap();
        let addresses: Vec<_> = found.peer_addresses().unwrap().into_values().collect();
        assert_eq!(addresses.len(), 2);
        assert!(addresses.contains(&"localhost:2477".to_owned()), "{addresses:?}");
    }

    #[test]
    fn a_stranger_and_a_double_are_refused() {
        assert!(identity(&config(&["a"], "b")).is_err());
        let mut double = config(&["a", "b"], "a");
        let urls = double.initial_cluster["a"].clone();
        double.initial_cluster.insert("b".into(), urls);
        assert!(identity(&double).is_err());
    }
}
