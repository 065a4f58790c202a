//! etcd's flags that have no effect here, each with the reason.

use super::{Effect, Flag, Kind, Modes, Protects};

const OTHER_STORAGE: &str = "Quorate's storage has no such setting";
const V2: &str = "etcd's v2 API and store are not implemented";
const FIXED_LIMIT: &str = "these connection settings are fixed";
const ALWAYS_ON: &str = "always enabled";
const NO_DISCOVERY: &str = "v2 discovery is not supported; see --discovery-endpoints";
const NO_GO: &str = "there is no Go runtime to profile";
const NO_DOWNGRADE: &str = "etcd's downgrade check is not implemented";
const REMOVED: &str = "removed in etcd 3.6";

const fn ignored(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag::new(
        name,
        kind,
        kind.value_name(),
        default,
        Modes::ALL,
        Protects::Nothing,
        Effect::Ignored(reason),
    )
}

const fn refused(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    protects: Protects,
    harmless: &'static [&'static str],
    reason: &'static str,
) -> Flag {
    Flag::new(
        name,
        kind,
        kind.value_name(),
        default,
        Modes::ALL,
        protects,
        Effect::Refused(harmless, reason),
    )
}

/// Flags with the same reason are adjacent, so that the help lists them together.
pub(super) const FLAGS: &[Flag] = &[
    // Storage: Quorate has its own log and engine.
    ignored("max-snapshots", Kind::Text, "'5'", OTHER_STORAGE),
    ignored("max-wals", Kind::Text, "'5'", OTHER_STORAGE),
    ignored("memory-mlock", Kind::Bool, "'false'", OTHER_STORAGE),
    ignored("backend-bbolt-freelist-type", Kind::Text, "'map'", OTHER_STORAGE),
    ignored("backend-batch-interval", Kind::Duration, "''", OTHER_STORAGE),
    ignored("backend-batch-limit", Kind::Text, "'0'", OTHER_STORAGE),
    ignored("compaction-batch-limit", Kind::Text, "'1000'", OTHER_STORAGE),
    ignored("compaction-sleep-interval", Kind::Duration, "'10ms'", OTHER_STORAGE),
    ignored("v2-deprecation", Kind::Text, "'write-only'", V2),
    ignored("enable-v2", Kind::Bool, "'false'", V2),
    // Connections.
    ignored("grpc-keepalive-min-time", Kind::Duration, "'5s'", FIXED_LIMIT),
    ignored("socket-reuse-port", Kind::Bool, "'false'", FIXED_LIMIT),
    ignored("socket-reuse-address", Kind::Bool, "'false'", FIXED_LIMIT),
    ignored("raft-read-timeout", Kind::Duration, "'5s'", FIXED_LIMIT),
    ignored("raft-write-timeout", Kind::Duration, "'5s'", FIXED_LIMIT),
    // Raft: these options of etcd cannot be disabled.
    ignored("initial-election-tick-advance", Kind::Bool, "'true'", ALWAYS_ON),
    ignored("pre-vote", Kind::Bool, "'true'", ALWAYS_ON),
    // Bootstrap by discovery.
    refused("discovery", Kind::Text, "''", Protects::Cluster, &[""], NO_DISCOVERY),
    ignored("discovery-fallback", Kind::Text, "''", NO_DISCOVERY),
    ignored("discovery-proxy", Kind::Text, "''", NO_DISCOVERY),
    // Diagnostics.
    ignored("enable-pprof", Kind::Bool, "'false'", NO_GO),
    ignored("downgrade-check-time", Kind::Duration, "'5s'", NO_DOWNGRADE),
    // Names from before etcd 3.6, which older start scripts still pass.
    ignored("experimental-compaction-batch-limit", Kind::Text, "''", REMOVED),
    ignored("experimental-compaction-sleep-interval", Kind::Duration, "''", REMOVED),
    ignored("experimental-enable-lease-checkpoint", Kind::Bool, "''", REMOVED),
    ignored("experimental-enable-lease-checkpoint-persist", Kind::Bool, "''", REMOVED),
    ignored("experimental-memory-mlock", Kind::Bool, "''", REMOVED),
    ignored("experimental-txn-mode-write-with-shared-buffer", Kind::Bool, "''", REMOVED),
    ignored("experimental-stop-grpc-service-on-defrag", Kind::Bool, "''", REMOVED),
    ignored("experimental-downgrade-check-time", Kind::Duration, "''", REMOVED),
];
