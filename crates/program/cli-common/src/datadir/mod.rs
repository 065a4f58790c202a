//! The directory that `--data-dir` names, as both the server and the offline tools see it.
//!
//! [`member_dir`] keeps Quorate's files in `DIR/member`. [`etcd_dir`] recognizes a member of etcd
//! in the same place and imports it.

pub mod awaited_regions;
pub mod etcd_dir;
pub mod member_dir;

use std::path::Path;

use etcd_dir::EtcdDir;

/// The directory of a member's store of regions, among the member's files.
pub const STORE_DIR: &str = "store";
/// The empty file in that directory which marks the store as an old copy.
pub const OLD_STORE_FILE: &str = "old-copy";

/// The folder of the data directory that holds a store which is not a member.
pub const JOINED_STORE_DIR: &str = "joined-store";

/// The folder of the data directory that holds a member of `--consensus bft`.
pub const BFT_DIR: &str = "bft";

/// Among a member's files, the regions that a restore has left for the server to load.
pub const PENDING_REGIONS: &str = "restore.regions";

/// Beside it, the settings and zone rules of those regions.
pub const PENDING_SETTINGS: &str = "restore.settings";

/// Among a member's files, the note of the archived moment from which it was restored.
pub const RESTORED_FROM: &str = "restored-from";

/// Whether `data_dir` holds a member of Quorate or of etcd. Other files do not count: a new file
/// system has some, and a first start may have been interrupted.
pub fn holds_member(data_dir: &Path) -> bool {
    member_dir::holds_member(data_dir) || EtcdDir::is_member(data_dir)
}
