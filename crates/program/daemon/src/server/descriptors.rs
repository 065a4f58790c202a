//! The process's one budget of file descriptors, in every mode.
//!
//! Table files, peers and the process's own files get their shares first, and clients get the rest.
//! Further clients wait or displace others, so they cannot take a descriptor that a file needs.

use std::{num::NonZero, sync::LazyLock, thread};

use quorate_duties::Feature;
use quorate_etcd_server::ServerConfig;
use quorate_rpc::server::GUESTS_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Listeners, locks, logs, snapshots, backups and the runtimes of background threads.
const OWN: usize = 64;
/// A serving thread's runtime, and a table file that it still reads after its eviction.
const PER_THREAD: usize = 5;
/// Two lanes in each direction, and one client connection.
const PER_PEER: usize = 5;
/// The files that an engine writes, or that its jobs read after their eviction.
const WRITTEN_PER_ENGINE: usize = 8;
/// One part in this many of the limit is kept for what grows after the start: the log's segments,
/// and members and stores that join.
const GROWTH_PART: usize = 8;
const GROWTH_MAX: usize = 4096;
/// An engine keeps one part in this many of the limit open, within the next two bounds.
const TABLE_FILES_PART: usize = 8;
const TABLE_FILES_MIN: usize = 16;
const TABLE_FILES_MAX: usize = 4096;
/// Clients get this many even if the shares exceed the limit, so that an operator can connect.
const CONNECTIONS_MIN: usize = 16;

/// The limit, after it was raised to the hard limit as Go programs do.
static LIMIT: LazyLock<usize> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let allowed = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::debug!(%error, "the limit of descriptors could not be raised");
            limit.current
        }
    };
    allowed.and_then(|allowed| allowed.try_into().ok()).unwrap_or(usize::MAX)
});

/// The table files that one engine may keep open.
pub(crate) fn table_files_max() -> usize {
    table_files(*LIMIT)
}

/// The client connections that the budget allows, at most `--max-connections`.
pub fn connections_max(config: &ServerConfig) -> usize {
    let limit = *LIMIT;
    let reserved = reserved(*LIMIT, config);
    if limit < reserved + CONNECTIONS_MIN {
        tracing::warn!(limit, reserved, "too few file descriptors: raise the limit of open files");
    }
    limit.saturating_sub(reserved).max(CONNECTIONS_MIN).min(config.limits.connections_max.max(1))
}

/// The descriptors that a proxy has for its clients.
pub fn of_proxy() -> usize {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    LIMIT.saturating_sub(OWN + GUESTS_MAX + PER_THREAD * threads).max(CONNECTIONS_MIN)
}

fn table_files(limit: usize) -> usize {
    (limit / TABLE_FILES_PART).clamp(TABLE_FILES_MIN, TABLE_FILES_MAX)
}

/// The descriptors of everything but clients.
fn reserved(limit: usize, config: &ServerConfig) -> usize {
    let threads = NonZero::new(config.client_threads).or(thread::available_parallelism().ok());
    let engines = 1 + usize::from(config.features().has(Feature::Regions));
    OWN + GUESTS_MAX
        + PER_THREAD * threads.map_or(1, NonZero::get)
        + engines * (table_files(limit) + WRITTEN_PER_ENGINE)
        + quorate_net::Limits::default().unauthenticated_max
        + PER_PEER * config.initial_cluster.len()
        + (limit / GROWTH_PART).min(GROWTH_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug)]
    struct SecondEngine;

    impl quorate_etcd_server::ExtensionConfig for SecondEngine {
        fn features(&self) -> quorate_duties::Features {
            quorate_duties::Features::of(Feature::Regions)
        }
    }

    #[test]
    fn files_and_peers_are_served_before_clients() {
        let mut config = ServerConfig { client_threads: 2, ..ServerConfig::default() };
        let limits = [512, 1024, 131_072];
        assert_eq!(limits.map(table_files), [64, 128, 4096]);
        assert_eq!(limits.map(|limit| limit - reserved(limit, &config)), [217, 601, 122_713]);
        config.extensions.set(SecondEngine);
        assert_eq!(limits.map(|limit| limit - reserved(limit, &config)), [145, 465, 118_609]);
        assert_eq!(reserved(usize::MAX, &config), reserved(131_072, &config));
    }
}
