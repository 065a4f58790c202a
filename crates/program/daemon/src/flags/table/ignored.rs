//! etcd's flags that have no effect here, each with the reason.

use super::{Effect, Flag, Kind};

const OTHER_STORAGE: &str = "the storage is another one and has no such knob";
const V2: &str = "etcd's version 2 API and store do not exist here";
const FIXED_LIMIT: &str = "connections have fixed limits in this version";
const ALWAYS_ON: &str = "it is always on";
const NO_DISCOVERY: &str = "discovery by etcd's version 2 API is gone; see --discovery-endpoints";
const NO_GO: &str = "there is no Go runtime to profile";
const NO_DOWNGRADE: &str = "there is no earlier version to go back to";
const OLD_NAME: &str = "etcd 3.6 removed this name";

const fn ignored(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag { name, default, kind, effect: Effect::Ignored(reason) }
}

const fn refused(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    harmless: &'static [&'static str],
    reason: &'static str,
) -> Flag {
    Flag { name, default, kind, effect: Effect::Refused(harmless, reason) }
}

/// By subject.
pub(super) const FLAGS: &[Flag] = &[
    // Storage: another log and another engine, without these knobs.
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
    ignored("grpc-keepalive-interval", Kind::Duration, "'2h'", FIXED_LIMIT),
    ignored("grpc-keepalive-timeout", Kind::Duration, "'20s'", FIXED_LIMIT),
    ignored("socket-reuse-port", Kind::Bool, "'false'", FIXED_LIMIT),
    ignored("socket-reuse-address", Kind::Bool, "'false'", FIXED_LIMIT),
    ignored("raft-read-timeout", Kind::Duration, "'5s'", FIXED_LIMIT),
    ignored("raft-write-timeout", Kind::Duration, "'5s'", FIXED_LIMIT),
    // Raft: what etcd lets one switch off is always on.
    ignored("initial-election-tick-advance", Kind::Bool, "'true'", ALWAYS_ON),
    ignored("pre-vote", Kind::Bool, "'true'", ALWAYS_ON),
    // Bootstrap by discovery.
    refused("discovery", Kind::Text, "''", &[""], NO_DISCOVERY),
    ignored("discovery-fallback", Kind::Text, "''", NO_DISCOVERY),
    ignored("discovery-proxy", Kind::Text, "''", NO_DISCOVERY),
    // Watching the server.
    ignored("enable-pprof", Kind::Bool, "'false'", NO_GO),
    ignored("downgrade-check-time", Kind::Duration, "'5s'", NO_DOWNGRADE),
    // Names from before etcd 3.6, which older start scripts still pass.
    ignored("experimental-compaction-batch-limit", Kind::Text, "''", OLD_NAME),
    ignored("experimental-compaction-sleep-interval", Kind::Duration, "''", OLD_NAME),
    ignored("experimental-enable-lease-checkpoint", Kind::Bool, "''", OLD_NAME),
    ignored("experimental-enable-lease-checkpoint-persist", Kind::Bool, "''", OLD_NAME),
    ignored("experimental-memory-mlock", Kind::Bool, "''", OLD_NAME),
    ignored("experimental-txn-mode-write-with-shared-buffer", Kind::Bool, "''", OLD_NAME),
    ignored("experimental-stop-grpc-service-on-defrag", Kind::Bool, "''", OLD_NAME),
    ignored("experimental-downgrade-check-time", Kind::Duration, "''", OLD_NAME),
];
