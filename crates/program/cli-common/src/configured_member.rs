//! The member that a server's configuration file describes. The server's parser produces it, and a
//! restore creates that member's directory.

use std::path::{Path, PathBuf};

use crate::flags::initial_cluster::MemberUrls;

/// Reads a configuration file as the server does. The error is the server's message.
pub type ConfigReader = fn(&Path) -> Result<ConfiguredMember, String>;

/// The settings that decide where a member's data is, and which cluster it bootstraps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredMember {
    /// `name`
    pub name: String,
    /// `data-dir`, or its default.
    pub data_dir: PathBuf,
    /// `wal-dir`, if it is set.
    pub wal_dir: Option<PathBuf>,
    /// `initial-advertise-peer-urls`
    pub peer_urls: Vec<String>,
    /// `advertise-client-urls`
    pub client_urls: Vec<String>,
    /// `initial-cluster`; empty if the file has none.
    pub initial_cluster: MemberUrls,
    /// Whether the member learned its peers from discovery, or by joining a running cluster. The
    /// other members' files then do not list the same members.
    pub has_joined: bool,
    /// `initial-cluster-token`
    pub initial_cluster_token: String,
    /// The member id that its peer certificate binds, if that file can be read and binds one.
    pub certified_id: Option<u64>,
    /// `consensus`
    pub consensus: &'static str,
    /// Whether the member runs a store of regions.
    pub has_store: bool,
    /// `quota-backend-bytes`, if it is set; the largest number for no limit.
    pub quota_flag_bytes: Option<u64>,
    /// The values of `archive-to` and `backup-dir`, each with its key.
    pub backup_places: Vec<(&'static str, String)>,
}
