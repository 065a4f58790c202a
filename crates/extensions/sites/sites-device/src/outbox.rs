//! Writes, and their delivery exactly once.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use redb::{ReadableDatabase, ReadableTable, Table};

use crate::{
    DEVICE_WRITE_BYTES_MAX, Device, Error, MARKERS, OUTBOX, OUTBOX_BYTES_MAX, STATE, State, new_id,
    seal::{self, CachedKey, KeyWriter},
};

/// The writes of one delivery, which with the marker stay below etcd's default of 128 operations.
const DELIVERY_WRITES: usize = 64;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Write {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    /// `None`: a deletion.
    #[prost(bytes = "bytes", optional, tag = "2")]
    value: Option<Bytes>,
    /// [`State::chain`] with this write.
    #[prost(uint32, tag = "3")]
    pub(crate) chain: u32,
}

impl State {
    /// The chain behind the last delivered write, unless the device has started over since.
    pub(crate) fn delivered_chain(&self) -> Option<u32> {
        match self.marker.split_once('.') {
            Some((_, chain)) => u32::from_str_radix(chain, 16).ok(),
            None => (self.delivered == 0).then_some(0),
        }
    }
}

impl Write {
    fn read(row: &[u8], state: &State, seq: u64) -> Result<Self, Error> {
        seal::verify(row, state.file, seq)?;
        Ok(Self::decode(row)?)
    }

    /// The chain with this write, if `previous` is the one before it.
    fn chain_behind(&self, previous: u32) -> u32 {
        crc32c::crc32c(&Self { chain: previous, ..self.clone() }.encode_to_vec())
    }

    pub(crate) fn follows(&self, previous: u32) -> bool {
        self.chain == self.chain_behind(previous)
    }

    /// Puts it into the outbox and the cache, and gives the size of its row.
    pub(crate) fn enqueue(
        &self,
        outbox: &mut Table<'_, u64, &'static [u8]>,
        keys: &mut KeyWriter<'_>,
        file: u64,
        seq: u64,
    ) -> Result<u64, Error> {
        let row = seal::sealed(self, file, seq);
        outbox.insert(seq, &row[..])?;
        let value = self.value.as_deref().map(<[u8]>::to_vec);
        keys.set(&self.key, &CachedKey { value, waiting: Some(seq) })?;
        Ok(row.len() as u64)
    }

    /// The marker's value once this write, the `seq`-th, is applied.
    fn marker(&self, seq: u64) -> String {
        format!("{seq}.{:08x}", self.chain)
    }
}

/// The oldest writes of the outbox, as one transaction. Sending it more than once does no harm.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The request to send.
    pub request: pb::TxnRequest,
    /// The marker's value before it and behind it.
    markers: (String, String),
}

impl Device {
    /// Sets a key. When this returns, the write is durable and [`Device::get`] shows it.
    ///
    /// # Errors
    /// [`Error::ForeignKey`], [`Error::TooLarge`], [`Error::OutboxFull`], [`Error::Storage`].
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.write(key, Some(value))
    }

    /// Deletes a key, in the same way.
    ///
    /// # Errors
    /// The same as for [`Device::put`].
    pub fn delete(&self, key: &[u8]) -> Result<(), Error> {
        self.write(key, None)
    }

    fn write(&self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        let (change, mut state) = self.begin()?;
        if !state.is_own(key) {
            return Err(Error::ForeignKey);
        }
        if key.len() + value.map_or(0, <[u8]>::len) > DEVICE_WRITE_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        if state.outbox_bytes >= OUTBOX_BYTES_MAX {
            return Err(Error::OutboxFull);
        }
        let copy = Bytes::copy_from_slice;
        let mut write = Write { key: copy(key), value: value.map(copy), chain: 0 };
        write.chain = write.chain_behind(state.chain);
        (state.last, state.chain) = (state.last + 1, write.chain);
        {
            let mut outbox = change.open_table(OUTBOX)?;
            let mut keys = KeyWriter::open(&change)?;
            state.outbox_bytes += write.enqueue(&mut outbox, &mut keys, state.file, state.last)?;
        }
        state.commit(change)
    }

    /// The next delivery; `None` if the outbox is empty.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn next_delivery(&self) -> Result<Option<Delivery>, Error> {
        let view = self.0.begin_read()?;
        let state = State::read(&view.open_table(STATE)?)?;
        let mut requests = Vec::new();
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        let mut marker = None;
        for row in view.open_table(OUTBOX)?.iter()?.take(DELIVERY_WRITES) {
            let (seq, row) = row?;
            let write = Write::read(row.value(), &state, seq.value())?;
            // A transaction writes a key only once.
            if bytes > DEVICE_WRITE_BYTES_MAX || !keys.insert(write.key.clone()) {
                break;
            }
            (bytes, marker) = (bytes + row.value().len(), Some(write.marker(seq.value())));
            requests.push(match write.value {
                Some(value) => put(write.key, value),
                None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: write.key,
                    ..Default::default()
                }),
            });
        }
        let Some(marker) = marker else { return Ok(None) };
        let key =
            Bytes::from([&state.prefix, MARKERS, format!("{:016x}", state.id).as_bytes()].concat());
        requests.push(put(key.clone(), marker.clone().into()));
        let (target, expected) = match &state.marker[..] {
            "" => (CompareTarget::Version, TargetUnion::Version(0)),
            seen => (CompareTarget::Value, TargetUnion::Value(seen.to_owned().into())),
        };
        let compare = pb::Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: key.clone(),
            target_union: Some(expected),
            ..Default::default()
        };
        let op = |request| pb::RequestOp { request: Some(request) };
        let request = pb::TxnRequest {
            compare: vec![compare],
            success: requests.into_iter().map(op).collect(),
            failure: vec![op(Request::RequestRange(pb::RangeRequest {
                key,
                ..Default::default()
            }))],
        };
        Ok(Some(Delivery { request, markers: (state.marker, marker) }))
    }

    /// Processes the server's response to a delivery, and empties the outbox up to the marker.
    ///
    /// # Errors
    /// [`Error::Diverged`], [`Error::Storage`].
    pub fn confirm(&self, delivery: &Delivery, response: &pb::TxnResponse) -> Result<(), Error> {
        let (change, mut state) = self.begin()?;
        if state.marker != delivery.markers.0 {
            // Another answer came first.
            return Ok(());
        }
        state.marker = match response.responses.first().and_then(|op| op.response.as_ref()) {
            _ if response.succeeded => delivery.markers.1.clone(),
            Some(Response::ResponseRange(found)) => found
                .kvs
                .first()
                .map_or_default(|it| String::from_utf8_lossy(&it.value).into_owned()),
            _ => String::new(),
        };
        let through = state.marker.split('.').next().and_then(|seq| seq.parse().ok()).unwrap_or(0);
        {
            let mut outbox = change.open_table(OUTBOX)?;
            let mut keys = KeyWriter::open(&change)?;
            let found = outbox.get(through)?.map(|row| Write::read(row.value(), &state, through));
            let found = found.transpose()?;
            if found.is_none_or(|write| write.marker(through) != state.marker) {
                return Err(Error::Diverged(state.marker.chars().take(64).collect()));
            }
            for seq in state.delivered + 1..=through {
                let Some(row) = outbox.remove(seq)? else { continue };
                let key = Write::read(row.value(), &state, seq)?.key;
                state.outbox_bytes = state.outbox_bytes.saturating_sub(row.value().len() as u64);
                let rows = keys.get(&key)?;
                if rows.waiting == Some(seq) {
                    keys.set(&key, &CachedKey { waiting: None, ..rows })?;
                }
            }
        }
        state.delivered = through;
        state.commit(change)
    }

    /// Takes a new marker after [`Error::Diverged`]. The outbox stays, and is delivered whole, also
    /// those writes that the server may have.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn start_over(&self) -> Result<(), Error> {
        let (change, state) = self.begin()?;
        State { id: new_id(), marker: String::new(), ..state }.commit(change)
    }
}

fn put(key: Bytes, value: Bytes) -> Request {
    Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })
}
