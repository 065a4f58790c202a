//! What a server logs as it starts.

use std::{os::unix::fs::PermissionsExt, path::Path};

use quorate_cli_common::output::listed;
use quorate_etcd_server::{AutoCompaction, ServerConfig};

use super::sd_notify;

pub(super) fn log_settings(config: &ServerConfig) {
    let auto_compaction = match config.auto_compaction {
        AutoCompaction::Off | AutoCompaction::Revision(0) => "off".to_owned(),
        AutoCompaction::Periodic(kept) => format!("keeps {kept:?}"),
        AutoCompaction::Revision(kept) => format!("keeps {kept} revisions"),
    };
    tracing::info!(
        version = crate::version::VERSION,
        etcd_version = config.reported_version,
        name = config.name,
        data_dir = %config.data_dir.display(),
        heartbeat_interval = ?config.heartbeat_interval,
        election_timeout = ?config.election_timeout,
        snapshot_count = config.snapshot_count,
        snapshot_catchup_entries = config.snapshot_catchup_entries,
        quota_backend_bytes = config.quota_flag_bytes(),
        auto_compaction,
        listen_client_urls = listed(&config.listen_client),
        listen_client_http_urls = listed(&config.listen_client_http),
        listen_metrics_urls = listed(&config.listen_metrics),
        listen_peer_addresses = listed(&config.listen_peer),
        "starting a server"
    );
}

/// Tells the log and the service manager that the member serves.
pub fn log_ready(member: u64, cluster: u64) {
    let member = format!("{member:x}");
    let cluster = format!("{cluster:x}");
    tracing::info!(member, cluster, "ready to serve client requests");
    sd_notify::ready();
}

/// Warns that this build has injected bugs, so that it is not mistaken for a normal one.
#[cfg(feature = "mutants")]
pub fn warn_if_breakable(config: &ServerConfig) {
    let quorate_etcd_server::Breaks {
        stale_reads, vote_not_persisted, power_cut, no_fsync, ..
    } = config.breaks;
    tracing::warn!(
        stale_reads,
        vote_not_persisted,
        power_cut,
        no_fsync,
        "a build for tests, which can break its promises: never for data that anybody needs"
    );
}

/// A normal build has no injected bugs.
#[cfg(not(feature = "mutants"))]
pub fn warn_if_breakable(_: &ServerConfig) {}

/// Warns if other users can access `dir`. The server creates it private, but it may have existed.
pub fn warn_if_open_to_others(dir: &Path) {
    let mode = std::fs::metadata(dir).map_or(0, |found| found.permissions().mode() & 0o777);
    if mode & 0o077 != 0 {
        let dir = dir.display();
        let mode = format!("{mode:03o}");
        tracing::warn!(%dir, mode, "others on this machine can look into the data directory; 0700 is right");
    }
}
