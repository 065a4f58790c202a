//! The examples in the help of the common verbs. Each works against `quorate demo`.

pub(super) const PUT: &str = "Examples:
  quorate ctl put /app/mode fast
  quorate ctl put /app/mode safe --prev-kv
  quorate ctl put /app/config < config.yaml";

pub(super) const GET: &str = "Examples:
  quorate ctl get /app/mode
  quorate ctl get /app/ --prefix --keys-only
  quorate ctl get /app/mode --rev 2 -w json
  quorate ctl get /registry/configmaps/ --prefix --decode";

pub(super) const DEL: &str = "Examples:
  quorate ctl del /app/mode
  quorate ctl del /app/ --prefix --prev-kv";

pub(super) const WATCH: &str = "Examples:
  quorate ctl watch /app/ --prefix
  quorate ctl watch /app/mode --rev 2 --prev-kv";

pub(super) const HISTORY: &str = "Examples:
  quorate ctl history /app/mode --values
  quorate ctl history /app/ --prefix --since 2025-12-28T13:05:00Z";

pub(super) const UNDO: &str = "It shows the difference, and writes nothing until you confirm it.

Examples:
  quorate ctl undo /app/mode --to 2
  quorate ctl undo --prefix /app/ --to 2
  quorate ctl undo --prefix /app/ --to 2 --only-deleted -w json";

pub(super) const DU: &str = "Examples:
  quorate ctl du
  quorate ctl du /app/ --depth 3 --top 10";

pub(super) const QUOTA: &str = "Examples:
  quorate ctl quota set /app/ --bytes 2GiB --keys 100000
  quorate ctl quota rate app --requests 500 --bytes 1MiB
  quorate ctl quota list";

pub(super) const LEASE: &str = "Examples:
  quorate ctl lease grant 60
  quorate ctl lease list";

pub(super) const CLIENTS: &str = "Examples:
  quorate ctl clients --cluster
  quorate ctl clients --sort-by lag --limit 5";

pub(super) const ENDPOINT: &str = "Examples:
  quorate ctl endpoint health --cluster
  quorate ctl endpoint status --cluster -w table";

pub(super) const MEMBER: &str = "Examples:
  quorate ctl member list -w table
  quorate ctl member add node4 --peer-urls http://127.0.0.1:2680 --learner
  quorate ctl member replace node3
  quorate ctl member remove node2";

pub(super) const SETTINGS: &str = "Examples:
  quorate ctl settings -w table
  quorate ctl settings set quota-backend-bytes 8GiB
  quorate ctl settings set auto-compaction-retention 12h
  quorate ctl settings reset quota-backend-bytes";

pub(super) const DOCTOR: &str = "Examples:
  quorate ctl doctor
  quorate ctl doctor --production
  quorate ctl doctor -w json --full";
