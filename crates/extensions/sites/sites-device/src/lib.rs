//! A device's copy of one key prefix: a cache, a durable outbox, and read-your-writes.
//!
//! A [`Device`] is one file and has no socket. It hands out requests of etcd's API, and its program
//! sends them with any client, whenever there is a network, to a site, a parent or an etcd.
//!
//! Each [`Delivery`] is a transaction that also moves the device's *marker*, the key
//! `PREFIX.devices/ID`, and only if the marker is where the device last saw it. So a delivery whose
//! answer was lost can be sent again, and nothing is applied twice or out of order. Between
//! devices, the last delivery wins.
//!
//! Every page of the file is verified when it is opened, and every record when it is read (`seal`).
//! After [`Error::Damaged`], [`Device::repair`] saves the intact data.
//!
//! ```
//! # fn send(_: &quorate_etcd_proto::etcdserverpb::TxnRequest) -> Option<quorate_etcd_proto::etcdserverpb::TxnResponse> { None }
//! # let dir = tempfile::tempdir()?;
//! let device = quorate_sites_device::Device::open(&dir.path().join("till.db"), Some(b"/shop/"))?;
//! device.put(b"/shop/sale/1", b"4.50")?;
//! assert_eq!(device.get(b"/shop/sale/1")?.as_deref(), Some(&b"4.50"[..]));
//! while let Some(delivery) = device.next_delivery()? {
//!     let Some(response) = send(&delivery.request) else { break };
//!     device.confirm(&delivery, &response)?;
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod cache;
mod outbox;
mod repair;
mod seal;
#[cfg(test)]
mod tests;

use std::{
    fs::File,
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
};

use bytes::Bytes;
use prost::Message;
use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition,
    WriteTransaction,
};

pub use cache::CacheRefresh;
pub use outbox::Delivery;
pub use repair::DeviceRepair;

/// From this size of the outbox on, writes are refused.
pub const OUTBOX_BYTES_MAX: u64 = 16 << 20;
/// The largest key and value together.
pub const DEVICE_WRITE_BYTES_MAX: usize = 512 << 10;

const FORMAT_VERSION: u32 = 1;
/// Follows the prefix in the keys of markers.
const MARKERS: &[u8] = b".devices/";

/// [`State`], under the key `()`.
const STATE: TableDefinition<'_, (), &[u8]> = TableDefinition::new("state");
/// The same again, on another page, for a repair.
const SPARE_STATE: TableDefinition<'_, (), &[u8]> = TableDefinition::new("spare");
/// The checksum of each key's rows in [`CACHE`] and [`WAITING`].
const SUMS: TableDefinition<'_, &[u8], u32> = TableDefinition::new("sums");
/// The writes that wait, by sequence number.
const OUTBOX: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("outbox");
/// The cache that serves reads: the last refresh, and this device's writes over it.
const CACHE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("cache");
/// The keys in the outbox, with their last sequence number. A refresh leaves them alone.
const WAITING: TableDefinition<'_, &[u8], u64> = TableDefinition::new("waiting");

/// The error of a device operation. The file is then unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file can't be used.
    #[error("the device's file cannot be used: {0}")]
    Storage(String),
    /// The file fails a checksum or has an unreadable sector. See [`Device::repair`].
    #[error("the device's file is damaged: {0}")]
    Damaged(String),
    /// The file was made for another prefix, or is new and none was given.
    #[error("{0}")]
    Prefix(String),
    /// The key lies outside the prefix, or among the markers.
    #[error("the key is not under the device's prefix, or is reserved for markers")]
    ForeignKey,
    /// See [`DEVICE_WRITE_BYTES_MAX`].
    #[error("key and value have more than {DEVICE_WRITE_BYTES_MAX} bytes")]
    TooLarge,
    /// See [`OUTBOX_BYTES_MAX`].
    #[error("the outbox is full: it has {OUTBOX_BYTES_MAX} bytes that are not delivered")]
    OutboxFull,
    /// The marker was deleted or set back, or a copy of this file has moved it. The device cannot
    /// determine which writes the server has; [`Device::start_over`] delivers the outbox
    /// regardless.
    #[error("the server's marker of this device is {0:?}, which is not a position in the outbox")]
    Diverged(String),
}

/// Linux's `EIO`, `EBADMSG` and `EUCLEAN`: a sector is unreadable, or fails the file system's
/// check.
const UNREADABLE: [i32; 3] = [5, 74, 117];

fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error().is_some_and(|code| UNREADABLE.contains(&code))
}

fn storage_error(error: &redb::Error) -> Error {
    use redb::Error::{Corrupted, Io, UpgradeRequired};
    if matches!(error, Corrupted(_) | UpgradeRequired(_))
        || matches!(error, Io(it) if is_damage(it))
    {
        return Error::Damaged(error.to_string());
    }
    Error::Storage(error.to_string())
}

impl From<prost::DecodeError> for Error {
    fn from(error: prost::DecodeError) -> Self {
        Self::Damaged(error.to_string())
    }
}

macro_rules! storage_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Self {
                storage_error(&error.into())
            }
        }
    )*};
}
storage_errors!(
    redb::DatabaseError,
    redb::TransactionError,
    redb::TableError,
    redb::StorageError,
    redb::CommitError,
    io::Error
);

#[derive(Clone, PartialEq, Message)]
struct State {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(bytes = "bytes", tag = "2")]
    prefix: Bytes,
    #[prost(uint64, tag = "3")]
    id: u64,
    /// The marker's value when it was last seen; empty: there is none.
    #[prost(string, tag = "4")]
    marker: String,
    /// The sequence numbers of the last write that was delivered, and of the last one made.
    #[prost(uint64, tag = "5")]
    delivered: u64,
    #[prost(uint64, tag = "6")]
    last: u64,
    /// A checksum over all writes, which distinguishes this file from a copy that has diverged.
    #[prost(uint32, tag = "7")]
    chain: u32,
    #[prost(uint64, tag = "8")]
    outbox_bytes: u64,
    /// A random number in the seals of this file's records. Release 0.1.4 drops it.
    #[prost(uint64, tag = "9")]
    file: u64,
    /// Rises with each change of the state.
    #[prost(uint64, tag = "10")]
    generation: u64,
}

/// The status of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceStatus {
    /// Its prefix.
    pub prefix: Bytes,
    /// The number of writes that the server has confirmed.
    pub delivered: u64,
    /// The number of writes in the outbox.
    pub waiting: u64,
    /// Their size.
    pub waiting_bytes: u64,
}

/// A device's file. One process at a time has it open; threads may share it.
#[derive(Debug)]
pub struct Device(Database);

impl Device {
    /// Opens the file, or creates it for `prefix`.
    ///
    /// # Errors
    /// [`Error::Prefix`], [`Error::Storage`]. Every method may also give [`Error::Damaged`].
    pub fn open(path: &Path, prefix: Option<&[u8]>) -> Result<Self, Error> {
        let lacks_prefix = || Error::Prefix("a new device needs a prefix".to_owned());
        let prefix = prefix.filter(|prefix| !prefix.is_empty());
        if prefix.is_none() && !path.exists() {
            return Err(lacks_prefix());
        }
        let opened = Database::builder().set_check_integrity_on_open(true).create(path);
        let device = match opened.map_err(Error::from) {
            Err(Error::Damaged(_)) if repair::is_foreign(path) => {
                return Err(Error::Storage("it is another kind of file".to_owned()));
            }
            opened => Self(opened?),
        };
        let change = device.begin_write()?;
        let found =
            change.open_table(STATE)?.get(())?.map(|it| State::decode(it.value())).transpose()?;
        match (found, prefix) {
            (Some(state), _) if state.version != FORMAT_VERSION => {
                return Err(Error::Storage(format!(
                    "its version {} is not supported",
                    state.version
                )));
            }
            (Some(state), Some(prefix)) if state.prefix != prefix => {
                let found = state.prefix.escape_ascii();
                return Err(Error::Prefix(format!("the device has the prefix \"{found}\"")));
            }
            (Some(state), _) => seal::complete(change, state)?,
            (None, None) => return Err(lacks_prefix()),
            (None, Some(prefix)) => {
                let prefix = Bytes::copy_from_slice(prefix);
                let state =
                    State { version: FORMAT_VERSION, prefix, id: new_id(), ..State::default() };
                seal::complete(change, state)?;
                sync_directory_of(path)?;
            }
        }
        Ok(device)
    }

    /// Returns the device's status.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn status(&self) -> Result<DeviceStatus, Error> {
        let view = self.0.begin_read()?;
        let State { prefix, delivered, outbox_bytes, .. } = State::read(&view.open_table(STATE)?)?;
        Ok(DeviceStatus {
            prefix,
            delivered,
            waiting: view.open_table(OUTBOX)?.len()?,
            waiting_bytes: outbox_bytes,
        })
    }

    fn state(&self) -> Result<State, Error> {
        State::read(&self.0.begin_read()?.open_table(STATE)?)
    }

    fn begin_write(&self) -> Result<WriteTransaction, Error> {
        let mut change = self.0.begin_write()?;
        // Otherwise redb takes a damaged last commit for an unfinished one, and drops it silently.
        change.set_two_phase_commit(true);
        Ok(change)
    }

    fn begin(&self) -> Result<(WriteTransaction, State), Error> {
        let change = self.begin_write()?;
        let state = State::read(&change.open_table(STATE)?)?;
        Ok((change, state))
    }
}

impl State {
    fn read(table: &impl ReadableTable<(), &'static [u8]>) -> Result<Self, Error> {
        let row = table.get(())?.ok_or_else(|| Error::Damaged("it has no state".to_owned()))?;
        let state = Self::decode(row.value())?;
        seal::verify(row.value(), state.file, seal::STATE_SEQ)?;
        Ok(state)
    }

    /// Makes `change` durable together with this state.
    fn commit(&self, change: WriteTransaction) -> Result<(), Error> {
        let next = Self { generation: self.generation + 1, ..self.clone() };
        let row = seal::sealed(&next, self.file, seal::STATE_SEQ);
        for table in [STATE, SPARE_STATE] {
            change.open_table(table)?.insert((), &row[..])?;
        }
        Ok(change.commit()?)
    }

    fn is_own(&self, key: &[u8]) -> bool {
        key.strip_prefix(&self.prefix[..]).is_some_and(|rest| !rest.starts_with(MARKERS))
    }
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

fn new_id() -> u64 {
    RandomState::new().hash_one(std::time::SystemTime::now())
}
