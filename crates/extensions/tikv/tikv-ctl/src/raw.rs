//! `raw get`, `raw put`, `raw delete` and `raw scan`.

use std::{ffi::OsString, ops::Range};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_cli_common::CliError;
use quorate_ctl::{
    args::{bytes, no_end, prefix_end},
    client::session::Session,
    print::{Answer, Lines},
};
use serde::Serialize;
use serde_json::json;

use super::request;

/// `raw`
#[derive(Debug, Args)]
pub(crate) struct RawArgs {
    /// TiKV API version; 2 uses the keyspace DEFAULT. Each version has its own keys
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    api_version: u8,
    #[command(subcommand)]
    verb: RawVerb,
}

// The id `key` belongs to the global flag `--key`.
#[derive(Debug, Subcommand)]
enum RawVerb {
    /// Print a key and its value, or nothing if it does not exist
    Get {
        #[arg(id = "KEY")]
        key: OsString,
    },
    /// Set a key
    Put {
        #[arg(id = "KEY")]
        key: OsString,
        value: OsString,
    },
    /// Delete a key
    Delete {
        #[arg(id = "KEY")]
        key: OsString,
    },
    /// Print the keys of a range, with their values
    Scan(ScanArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ScanArgs {
    /// The first key
    start: Option<OsString>,
    /// The end of the range (exclusive)
    #[arg(conflicts_with = "prefix")]
    end: Option<OsString>,
    /// Scan the keys that have the prefix START
    #[arg(long)]
    prefix: bool,
    /// Maximum number of keys; 0 means no limit
    #[arg(long, default_value_t = 0)]
    limit: usize,
}

impl ScanArgs {
    /// The range, whose empty end is no bound, and the limit.
    pub(crate) fn bounds(self) -> (Range<Bytes>, usize) {
        let start = self.start.map_or_default(bytes);
        let behind = || Some(prefix_end(&start)).filter(|end| self.prefix && *end != no_end());
        let end = self.end.map(bytes).or_else(behind).unwrap_or_default();
        (start..end, if self.limit == 0 { usize::MAX } else { self.limit })
    }
}

/// Runs a verb of `raw`.
pub(crate) async fn run(session: &Session, args: RawArgs) -> Result<(), CliError> {
    let pairs = request::run(session, args.api_version == 2, async |client| match args.verb {
        RawVerb::Get { key } => {
            let key = bytes(key);
            let value = client.get(key.clone()).await?;
            Ok(Some(value.map(|value| (key, value)).into_iter().collect()))
        }
        RawVerb::Put { key, value } => client.put(bytes(key), bytes(value)).await.map(|()| None),
        RawVerb::Delete { key } => client.delete(bytes(key)).await.map(|()| None),
        RawVerb::Scan(args) => {
            let (range, limit) = args.bounds();
            client.scan(range.start, range.end, limit).await.map(Some)
        }
    });
    session.show(&Pairs(pairs.await?))
}

/// The pairs that were read; `None` after a write.
pub(crate) struct Pairs(pub(crate) Option<Vec<(Bytes, Bytes)>>);

impl Answer for Pairs {
    fn simple(&self, out: &mut Lines) {
        let Some(pairs) = &self.0 else { return out.line("OK") };
        for (key, value) in pairs {
            out.bytes(key);
            out.bytes(value);
        }
    }

    fn fields(&self, out: &mut Lines) {
        for (key, value) in self.0.iter().flatten() {
            out.quoted("Key", key);
            out.quoted("Value", value);
        }
    }

    fn json(&self) -> impl Serialize {
        let pair = |(key, value): &(Bytes, Bytes)| json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) });
        self.0.as_ref().map_or_else(
            || json!({}),
            |pairs| json!({ "kvs": pairs.iter().map(pair).collect::<Vec<_>>(), "count": pairs.len() }),
        )
    }
}
