//! The failures of a request, as TiKV's errors.
//!
//! Some clients look for TiKV's name of an error in its text, so the texts begin with that name.

use std::fmt::Display;

use bytes::Bytes;
use quorate_tikv_proto::{
    errorpb,
    kvrpcpb::{AlreadyExist, KeyError, LockInfo, TxnNotFound},
};

use crate::{KeySpan, KvMethod, KvResponse};

/// The size charged for a pair or lock in a response, beyond its bytes.
const ITEM_OVERHEAD_BYTES: usize = 80;

#[derive(Debug)]
pub(crate) enum Failure {
    Engine(Box<quorate_engine::Error>),
    Key(Box<KeyError>),
    Region(Box<errorpb::Error>),
    /// The response would exceed this many bytes.
    OverBudget(usize),
    /// A read would pass over more than this many bytes.
    OverWork(usize),
}

pub(crate) type Fallible<T> = Result<T, Failure>;

impl From<quorate_engine::Error> for Failure {
    fn from(error: quorate_engine::Error) -> Self {
        Self::Engine(Box::new(error))
    }
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        Self::Key(Box::new(error))
    }
}

impl Failure {
    /// The client's answer, unless the engine failed.
    pub(crate) fn respond(self, method: KvMethod) -> Result<KvResponse, quorate_engine::Error> {
        Ok(match self {
            Self::Engine(error) => return Err(*error),
            Self::Key(error) => method.key_error(*error),
            Self::Region(error) => method.region_error(*error),
            Self::OverBudget(bytes) => method.refusal(format_args!(
                "the response exceeds the limit of {bytes} bytes: ask for fewer keys"
            )),
            Self::OverWork(bytes) => method.refusal(format_args!(
                "the request reads more than the limit of {bytes} bytes: ask for fewer keys or ranges"
            )),
        })
    }
}

/// An error that clients do not retry.
pub(crate) fn abort(text: impl Display) -> KeyError {
    KeyError { abort: text.to_string(), ..KeyError::default() }
}

pub(crate) fn locked(lock: LockInfo) -> KeyError {
    KeyError { locked: Some(lock), ..KeyError::default() }
}

pub(crate) fn already_exists(key: &Bytes) -> KeyError {
    KeyError { already_exist: Some(AlreadyExist { key: key.clone() }), ..KeyError::default() }
}

pub(crate) fn txn_not_found(start_ts: u64, key: &Bytes) -> KeyError {
    let txn_not_found = Some(TxnNotFound { start_ts, primary_key: key.clone() });
    KeyError { txn_not_found, ..KeyError::default() }
}

/// The text of the error `name` of a transaction on a key.
pub(crate) fn describe(name: &str, start_ts: u64, key: &[u8]) -> String {
    format!("{name} {{ start_ts: {start_ts}, key: \"{}\" }}", key.escape_ascii())
}

/// Fails unless `range` contains the region key `key`.
pub(crate) fn require_in(range: &KeySpan, key: &[u8]) -> Fallible<()> {
    if range.contains(key) {
        return Ok(());
    }
    Err(Failure::Region(Box::new(errorpb::Error {
        message: format!("key \"{}\" is not in the region", key.escape_ascii()),
        key_not_in_region: Some(errorpb::KeyNotInRegion {
            key: Bytes::copy_from_slice(key),
            region_id: 0,
            start_key: range.start.clone(),
            end_key: range.end.clone(),
        }),
        ..errorpb::Error::default()
    })))
}

/// The memory that a response may take.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    limit_bytes: usize,
    used_bytes: usize,
}

impl ResponseBudget {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, used_bytes: 0 }
    }

    /// Accounts for one more item of the response.
    pub(crate) fn charge(&mut self, bytes: usize) -> Fallible<()> {
        self.grow(bytes + ITEM_OVERHEAD_BYTES)
    }

    /// Accounts for more bytes of an item.
    pub(crate) fn grow(&mut self, bytes: usize) -> Fallible<()> {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        if self.used_bytes > self.limit_bytes {
            return Err(Failure::OverBudget(self.limit_bytes));
        }
        Ok(())
    }
}

/// The stored bytes that a read of many keys or ranges may pass over. They may repeat or overlap,
/// so the size of the region is no bound.
#[derive(Debug)]
pub(crate) struct WorkBudget(ResponseBudget);

impl WorkBudget {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self(ResponseBudget::new(limit_bytes))
    }

    /// Accounts for one more row.
    pub(crate) fn charge(&mut self, bytes: usize) -> Fallible<()> {
        self.0.charge(bytes).map_err(|_| Failure::OverWork(self.0.limit_bytes))
    }
}
