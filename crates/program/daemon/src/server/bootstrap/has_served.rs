//! Keeps a former member's host from bootstrapping an empty cluster after it has lost its data
//! directory.
//!
//! All of a server's state is in that directory, so its supervisor must create a marker file
//! elsewhere once the member is ready. The Debian package's unit does so.

use std::path::PathBuf;

use quorate_cli_common::datadir::{BFT_DIR, holds_member};
use quorate_etcd_server::ServerConfig;

/// The variable that names the marker file. A flag would be ignored beside a configuration file,
/// which belongs to the operator.
const VARIABLE: &str = "QUORATE_HAS_SERVED";

/// # Errors
/// This start would bootstrap a cluster, and the marker exists. The message lists the remedies.
pub(crate) fn check(config: &ServerConfig) -> Result<(), String> {
    let Some(file) = std::env::var_os(VARIABLE).map(PathBuf::from) else { return Ok(()) };
    if !would_bootstrap(config) || !file.exists() {
        return Ok(());
    }
    let data_dir = config.data_dir.display();
    let file = file.display();
    Err(format!(
        "This host has been a member, but data-dir {data_dir} holds none. A start would \
         bootstrap an empty cluster.\n\
         If the disk is not mounted, or data-dir is wrong: repair that.\n\
         If the cluster goes on without this member: run 'quorate ctl member replace' there, and start with the settings that it prints.\n\
         If the whole cluster is lost: restore a backup into the directory, as the server's user.\n\
         If an empty cluster is what you want: rm {file}"
    ))
}

fn would_bootstrap(config: &ServerConfig) -> bool {
    !config.joins && !holds_member(&config.data_dir) && !config.data_dir.join(BFT_DIR).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byzantine_safe_member_is_no_empty_directory() {
        let home = tempfile::tempdir().unwrap();
        let config = ServerConfig { data_dir: home.path().into(), ..ServerConfig::default() };
        assert!(would_bootstrap(&config));
        std::fs::create_dir(home.path().join(BFT_DIR)).unwrap();
        assert!(!would_bootstrap(&config));
    }
}
