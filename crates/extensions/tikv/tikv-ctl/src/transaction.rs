//! `transaction`: shows the locks and write records of a TiKV transaction, or reads keys in one.

use std::ffi::OsString;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_cli_common::{CliError, go};
use quorate_ctl::{
    args::{bad_arguments, bytes},
    client::session::Session,
    print::{Answer, Lines},
};
use quorate_tikv_backup::read_snapshot;
use quorate_tikv_client::TxnKeyRecord;
use quorate_tikv_proto::kvrpcpb::Op;
use serde::Serialize;
use serde_json::json;

use super::{
    dialer,
    raw::{Pairs, ScanArgs},
    request,
};

/// `transaction`
#[derive(Debug, Args)]
pub(crate) struct TransactionArgs {
    /// The transaction's start timestamp. All regions are scanned, which can be slow
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    start_ts: Option<u64>,
    #[command(subcommand)]
    verb: Option<ReadVerb>,
}

// The id `key` belongs to the global flag `--key`.
#[derive(Debug, Subcommand)]
enum ReadVerb {
    /// Print a transactional key and its value, or nothing if it does not exist
    Get {
        #[arg(id = "KEY")]
        key: OsString,
        #[command(flatten)]
        snapshot: SnapshotArgs,
    },
    /// Print the transactional keys of a range with their values, all as of one timestamp
    Scan {
        #[command(flatten)]
        range: ScanArgs,
        #[command(flatten)]
        snapshot: SnapshotArgs,
    },
}

#[derive(Debug, Args)]
struct SnapshotArgs {
    /// TiKV API version; 2 uses the keyspace DEFAULT
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    api_version: u8,
    /// Read as of this timestamp, which must not be below the safe point [default: now]
    #[arg(long)]
    timestamp: Option<u64>,
}

async fn read(session: &Session, verb: ReadVerb) -> Result<(), CliError> {
    let ((range, limit), SnapshotArgs { api_version, timestamp }) = match verb {
        ReadVerb::Get { key, snapshot } => {
            let key = bytes(key);
            let next = Bytes::from([&key, &[0][..]].concat());
            ((key..next, 1), snapshot)
        }
        ReadVerb::Scan { range, snapshot } => (range.bounds(), snapshot),
    };
    let pairs = Box::pin(async {
        let cluster = dialer::connect(session).await?;
        anyhow::Ok(read_snapshot(&cluster, api_version == 2, range, timestamp, limit).await?)
    });
    session.show(&Pairs(Some(request::in_time(session, pairs).await??)))
}

/// Runs `transaction`. Showing one changes nothing, not even an expired lock.
pub(crate) async fn run(session: &Session, args: TransactionArgs) -> Result<(), CliError> {
    let start_ts = match (args.start_ts, args.verb) {
        (Some(start_ts), None) => start_ts,
        (None, Some(verb)) => return read(session, verb).await,
        _ => return Err(bad_arguments("give either a start timestamp, or get or scan")),
    };
    let records = request::run(session, false, async |client| client.transaction(start_ts).await);
    session.show(&Report::new(start_ts, records.await?))
}

/// The transaction's record at one key. Later variants are stronger evidence of its outcome.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeyState {
    Locked { primary: Bytes, ttl_ms: u64 },
    RolledBack,
    Committed(u64),
}

impl KeyState {
    fn of(record: &TxnKeyRecord, start_ts: u64) -> Option<Self> {
        let lock = record.info.lock.as_ref().filter(|lock| lock.start_ts == start_ts);
        let locked =
            lock.map(|lock| Self::Locked { primary: lock.primary.clone(), ttl_ms: lock.ttl });
        locked.or_else(|| {
            record.info.writes.iter().find_map(|write| {
                if write.start_ts == start_ts && write.r#type() != Op::Rollback {
                    return Some(Self::Committed(write.commit_ts));
                }
                // A rollback may share its record with another transaction's commit.
                let overlaps = write.has_overlapped_rollback && write.commit_ts == start_ts;
                (write.start_ts == start_ts || overlaps).then_some(Self::RolledBack)
            })
        })
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Locked { .. } => "locked",
            Self::RolledBack => "rolled back",
            Self::Committed(_) => "committed",
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Locked { primary, ttl_ms } => {
                format!(
                    "locked for {ttl_ms} ms from its start, primary {}",
                    go::quoted_visibly(primary)
                )
            }
            Self::RolledBack => self.name().to_owned(),
            Self::Committed(commit_ts) => format!("committed at {commit_ts}"),
        }
    }
}

struct Report {
    start_ts: u64,
    keys: Vec<(Bytes, KeyState)>,
}

impl Report {
    fn new(start_ts: u64, records: Vec<TxnKeyRecord>) -> Self {
        let state = |record| KeyState::of(&record, start_ts).map(|state| (record.key, state));
        Self { start_ts, keys: records.into_iter().filter_map(state).collect() }
    }

    /// One committed key proves the commit, whatever locks are left.
    fn fate(&self) -> Option<&KeyState> {
        self.keys.iter().map(|(_, state)| state).max()
    }

    fn state(&self) -> &'static str {
        self.fate().map_or("not found", KeyState::name)
    }

    fn commit_ts(&self) -> Option<u64> {
        if let KeyState::Committed(commit_ts) = self.fate()? { Some(*commit_ts) } else { None }
    }
}

impl Answer for Report {
    fn simple(&self, out: &mut Lines) {
        let fate = self.fate().map_or_else(|| self.state().to_owned(), KeyState::text);
        out.line(format_args!("transaction {}: {fate}", self.start_ts));
        for (key, state) in &self.keys {
            out.line(format_args!("{}: {}", go::quoted_visibly(key), state.text()));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.field("StartTS", self.start_ts);
        out.quoted("State", self.state().as_bytes());
        out.field("CommitTS", self.commit_ts().unwrap_or(0));
        for (key, state) in &self.keys {
            out.quoted("Key", key);
            out.quoted("KeyState", state.name().as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        let key = |(key, state): &(Bytes, KeyState)| json!({ "key": STANDARD.encode(key), "state": state.name() });
        json!({
            "start_ts": self.start_ts,
            "state": self.state(),
            "commit_ts": self.commit_ts(),
            "keys": self.keys.iter().map(key).collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_tikv_proto::kvrpcpb::{MvccInfo, MvccLock, MvccWrite};

    use super::*;

    fn locked(start_ts: u64) -> TxnKeyRecord {
        let lock = Some(MvccLock { start_ts, ..MvccLock::default() });
        TxnKeyRecord { key: "a".into(), info: MvccInfo { lock, ..MvccInfo::default() } }
    }

    fn written(op: Op, start_ts: u64, commit_ts: u64) -> TxnKeyRecord {
        let write = MvccWrite { r#type: op.into(), start_ts, commit_ts, ..MvccWrite::default() };
        let info = MvccInfo { writes: vec![write], ..MvccInfo::default() };
        TxnKeyRecord { key: "b".into(), info }
    }

    #[test]
    fn decided_key_outweighs_the_locks_that_are_left() {
        let fate = |records| {
            let report = Report::new(5, records);
            (report.state(), report.commit_ts())
        };
        assert_eq!(fate(vec![locked(5), written(Op::Put, 5, 8)]), ("committed", Some(8)));
        assert_eq!(fate(vec![written(Op::Rollback, 5, 5), locked(5)]), ("rolled back", None));
        assert_eq!(fate(vec![locked(5), written(Op::Put, 3, 4)]), ("locked", None));
        assert_eq!(fate(vec![locked(6)]), ("not found", None));
    }
}
