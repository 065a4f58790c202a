//! Keeps a host that has been a member from founding an empty cluster after it has lost its directory.
//!
//! All that a server remembers is in that directory, so whoever starts it has to remember for it: by a file elsewhere, which it makes
//! once the member is ready. The Debian package's unit does.

use std::path::PathBuf;

use quorate_cli_common::datadir::holds_member;
use quorate_etcd_server::ServerConfig;

/// Names that file. A variable, since flags do not count beside a configuration file, and the file is the operator's.
const VARIABLE: &str = "QUORATE_HAS_SERVED";

/// # Errors
/// This start would found a cluster, and the file exists: the ways out.
pub(crate) fn check(config: &ServerConfig) -> Result<(), String> {
    let Some(file) = std::env::var_os(VARIABLE).map(PathBuf::from) else { return Ok(()) };
    if config.joins || holds_member(&config.data_dir) || !file.exists() {
        return Ok(());
    }
    let (data_dir, file) = (config.data_dir.display(), file.display());
    Err(format!(
        "This host has been a member, but data-dir {data_dir} holds none. A start would found an empty cluster.\n\
         If the disk is not mounted, or data-dir is wrong: repair that.\n\
         If the cluster goes on without this member: run 'quorate ctl member replace' there, and start with the settings that it prints.\n\
         If the whole cluster is lost: restore a backup into the directory, as the server's user.\n\
         If an empty cluster is what you want: rm {file}"
    ))
}
