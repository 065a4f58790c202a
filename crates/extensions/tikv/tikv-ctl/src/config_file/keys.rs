//! The keys of `tikv.toml` and `pd.toml`. A key that both files have means the same in both.

/// The way in which a value is carried over.
#[derive(Clone, Copy)]
pub(super) enum Form {
    /// A string, or a list of them.
    Text,
    /// A list of URLs.
    Urls,
    /// `HOST:PORT`, which becomes a URL.
    Address,
    /// A whole number in this range.
    Count(i64, i64),
    /// A size of at least so many bytes, such as `96MB`, in which `MB` and `MiB` are the same.
    Size(u64),
    /// A duration of at least so many seconds.
    Time(u64),
    /// A duration, which becomes milliseconds.
    Millis,
    /// A log level.
    Level,
}

use Form::{Address, Count, Level, Millis, Size, Text, Time, Urls};

/// Keys with their flags of `quorate server`, or else their command of `quorate ctl`. Of two keys
/// with the same target the first counts.
pub(super) const EQUIVALENTS: &[(&str, Form, &str)] = &[
    ("name", Text, "--name"),
    ("client-urls", Urls, "--listen-client-urls"),
    ("advertise-client-urls", Urls, "--advertise-client-urls"),
    ("peer-urls", Urls, "--listen-peer-urls"),
    ("advertise-peer-urls", Urls, "--initial-advertise-peer-urls"),
    ("initial-cluster", Text, "--initial-cluster"),
    ("initial-cluster-token", Text, "--initial-cluster-token"),
    ("tick-interval", Millis, "--heartbeat-interval"),
    ("election-interval", Millis, "--election-timeout"),
    ("quota-backend-bytes", Size(0), "--quota-backend-bytes"),
    ("auto-compaction-mode", Text, "--auto-compaction-mode"),
    ("auto-compaction-retention", Text, "--auto-compaction-retention"),
    ("server.addr", Address, "--listen-client-urls"),
    ("server.advertise-addr", Address, "--advertise-client-urls"),
    ("server.status-addr", Address, "--listen-metrics-urls"),
    ("server.grpc-concurrency", Count(1, 256), "--client-threads"),
    ("storage.reserve-space", Size(0), "--disk-reserve-bytes"),
    ("storage.block-cache.capacity", Size(1 << 20), "--block-cache-bytes"),
    ("rocksdb.rate-bytes-per-sec", Size(1 << 20), "--file-compaction-bytes-per-second"),
    ("raftstore.capacity", Size(0), "--tikv-capacity"),
    ("coprocessor.region-max-size", Size(1 << 10), "--tikv-region-split-size"),
    ("coprocessor.region-split-size", Size(1 << 10), "--tikv-region-split-size"),
    ("replication.max-replicas", Count(1, 7), "--tikv-replicas"),
    ("schedule.max-store-down-time", Time(5), "--tikv-store-down-time"),
    ("log.level", Level, "--log-level"),
    ("log-level", Level, "--log-level"),
    ("log.file.filename", Text, "--log-outputs"),
    ("log-file", Text, "--log-outputs"),
    ("security.ca-path", Text, "--trusted-ca-file --peer-trusted-ca-file"),
    ("security.cacert-path", Text, "--trusted-ca-file --peer-trusted-ca-file"),
    ("security.cert-path", Text, "--cert-file --peer-cert-file"),
    ("security.key-path", Text, "--key-file --peer-key-file"),
    ("security.cert-allowed-cn", Text, "--client-cert-allowed-cn --peer-cert-allowed-cn"),
    ("server.snap-io-max-bytes-per-sec", Size(1 << 20), "settings set tikv-snapshot-rate"),
    ("server.snap-max-write-bytes-per-sec", Size(1 << 20), "settings set tikv-snapshot-rate"),
    ("schedule.region-schedule-limit", Count(1, 32), "region scheduler --moves"),
];

/// The reasons why other keys have no equivalent, by the beginnings of those keys.
pub(super) const REASONS: &[(&[&str], &str)] = &[
    (
        &["security.encryption"],
        "NOT ENCRYPTED: Quorate has no encryption at rest; encrypt the volume",
    ),
    (&["data-dir", "storage.data-dir"], "give a new --data-dir, and copy the keys with import"),
    (&["pd.endpoints"], "a store that is no member takes the members' peer URLs in --tikv-join"),
    (&["join", "initial-cluster-state"], "found a new cluster; `quorate ctl member add` grows it"),
    (&["storage.api-version", "storage.enable-ttl"], "all API versions and TTLs are always served"),
    (&["replication.location-labels"], "replicas are spread by the labels zone, rack and host"),
    (&["replication."], "`quorate ctl place` ties ranges to zones"),
    (&["schedule."], "see `quorate ctl region scheduler` and `quorate ctl settings`"),
    (&["rocksdb.", "raftdb.", "raft-engine."], "Quorate has its own engine and log"),
    (
        &["cdc.", "backup.", "log-backup.", "import.", "readpool.coprocessor."],
        "that service is not served",
    ),
];
