//! The examples in the verbs' help, and in their [errors of usage](super::usage). Each works
//! against `quorate demo`, with the IDs and endpoints of that run.

pub(super) const PUT: &str = "Examples:
  quorate ctl put /app/mode fast
  quorate ctl put /app/mode safe --prev-kv
  quorate ctl put /app/worker/1 alive --lease 694d77aa9e38260f
  quorate ctl put /app/config < config.yaml";

pub(super) const GET: &str = "Examples:
  quorate ctl get /app/mode
  quorate ctl get /app/ --prefix --keys-only
  quorate ctl get /app/mode --rev 2 -w json
  quorate ctl get /registry/configmaps/ --prefix --decode";

pub(super) const DEL: &str = "Examples:
  quorate ctl del /app/mode
  quorate ctl del /app/ --prefix --prev-kv";

pub(super) const TXN: &str = r#"The input has three lists, each ended by an empty line:
the comparisons, the requests that run if all of them hold, and the requests that run otherwise.
A request is a put, get or del.

A comparison is value, version, create, mod or lease of a key, one of = != < >, and a value.
The key and the value are in double quotes, even a number: mod("mode") > "0".

Examples:
  printf 'create("owner") = "0"\n\nput owner ann\n\n\n' | quorate ctl txn
  printf 'value("mode") = "fast"\n\nput mode safe\n\nget mode\n\n' | quorate ctl txn"#;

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
  quorate ctl lease keep-alive 694d77aa9e38260f
  quorate ctl lease timetolive 694d77aa9e38260f --keys
  quorate ctl lease revoke 694d77aa9e38260f
  quorate ctl lease list";

pub(super) const LOCK: &str = "Examples:
  quorate ctl lock /app/lock
  quorate ctl lock /app/lock --ttl 30 --exec date";

pub(super) const ELECT: &str = "Examples:
  quorate ctl elect /app/leader worker1
  quorate ctl elect /app/leader --listen";

pub(super) const COMPACTION: &str = "Examples:
  quorate ctl compaction 2";

pub(super) const CLIENTS: &str = "Examples:
  quorate ctl clients --cluster
  quorate ctl clients --sort-by lag --limit 5";

pub(super) const ENDPOINT: &str = "Examples:
  quorate ctl endpoint health --cluster
  quorate ctl endpoint status --cluster -w table";

pub(super) const MEMBER: &str = "Examples:
  quorate ctl member list -w table
  quorate ctl member add node4 --peer-urls http://127.0.0.1:2680 --learner
  quorate ctl member update node4 --peer-urls http://127.0.0.1:2780
  quorate ctl member wait node4
  quorate ctl member promote node4
  quorate ctl member replace node3
  quorate ctl member remove node2";

pub(super) const MOVE_LEADER: &str = "Examples:
  quorate ctl move-leader node2";

pub(super) const SNAPSHOT: &str = "Examples:
  quorate ctl snapshot save backup.db";

pub(super) const MAKE_MIRROR: &str = "Examples:
  quorate ctl make-mirror 127.0.0.1:2379 --prefix /app/ --dest-prefix /copy/";

pub(super) const USER: &str = "Examples:
  quorate ctl user add ann
  quorate ctl user add app --no-password
  quorate ctl user passwd ann
  quorate ctl user grant-role ann root
  quorate ctl user get ann --detail
  quorate ctl user revoke-role ann root
  quorate ctl user delete ann";

pub(super) const ROLE: &str = "Examples:
  quorate ctl role add app
  quorate ctl role grant-permission app readwrite /app/ --prefix
  quorate ctl role get app
  quorate ctl role revoke-permission app /app/ --prefix
  quorate ctl role delete app";

pub(super) const SETTINGS: &str = "Examples:
  quorate ctl settings -w table
  quorate ctl settings set quota-backend-bytes 8GiB
  quorate ctl settings set auto-compaction-retention 12h
  quorate ctl settings reset quota-backend-bytes";

pub(super) const DOCTOR: &str = "Examples:
  quorate ctl doctor
  quorate ctl doctor --production
  quorate ctl doctor -w json --full";
