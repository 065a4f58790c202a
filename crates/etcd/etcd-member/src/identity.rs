//! The identity that a member's configuration gives it.

use quorate_etcd_disk::identity::{InitialClusterError, initial_identity};
use quorate_host::Identity;

use crate::config::ServerConfig;

/// Computes the identity from the configuration.
///
/// # Errors
/// The initial cluster has an invalid name or URL, or lacks this member.
pub fn identity(config: &ServerConfig) -> Result<Identity, InitialClusterError> {
    initial_identity(&config.name, &config.initial_cluster, &config.initial_cluster_token)
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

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

    /// The ids that etcd 3.7.2 reports when it is started without flags.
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
    fn unlisted_and_duplicate_members_are_refused() {
        assert!(identity(&config(&["a"], "b")).is_err());
        let mut double = config(&["a", "b"], "a");
        let urls = double.initial_cluster["a"].clone();
        double.initial_cluster.insert("b".into(), urls);
        assert!(identity(&double).is_err());
    }
}
