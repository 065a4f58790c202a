//! `transaction`: shows the locks and write records of a TiKV transaction.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use clap::Args;
use quorate_cli_common::{CliError, go};
use quorate_tikv_client::TxnKeyRecord;
use quorate_tikv_proto::kvrpcpb::Op;
use serde::Serialize;
use serde_json::json;

use super::request;
use crate::{
    client::session::Session,
    print::{Answer, Lines},
};

/// `transaction`
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TransactionArgs {
    /// The transaction's start timestamp. All regions are scanned, which can be slow
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    start_ts: u64,
}

/// Shows the transaction. It changes nothing, not even an expired lock.
pub(crate) async fn run(session: &Session, args: TransactionArgs) -> Result<(), CliError> {
    let TransactionArgs { start_ts } = args;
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
                format!("locked for {ttl_ms} ms from its start, primary {}", go::quoted(primary))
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
            out.line(format_args!("{}: {}", go::quoted(key), state.text()));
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
