//! Finds the count in a `RangeResponse` as its bytes arrive. Assembling the message first would
//! copy every pair, which on a shared machine takes CPU from the servers.

use anyhow::{Result, bail, ensure};

/// The number of `RangeResponse.count`.
const COUNT_FIELD: u64 = 4;
/// gRPC's prefix: a flag for compression, and the message's length.
const PREFIX_BYTES: u32 = 5;

/// The item that the next byte belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Item {
    #[default]
    Prefix,
    Tag,
    Count,
    OtherNumber,
    Length,
    /// This many bytes of a nested message.
    Skipped(usize),
}

/// A reader of one response, with its gRPC prefix.
#[derive(Debug, Default)]
pub(crate) struct RangeCount {
    item: Item,
    /// The current item's value so far, and the number of its bytes that were read.
    number: u64,
    number_bytes: u32,
    /// The length of the response by its prefix, and the length that has arrived.
    announced_bytes: u64,
    read_bytes: u64,
    count: u64,
}

impl RangeCount {
    pub(crate) fn read(&mut self, mut part: &[u8]) -> Result<()> {
        self.read_bytes += part.len() as u64;
        while let Some((&byte, rest)) = part.split_first() {
            if let Item::Skipped(bytes) = self.item {
                self.item = skip(bytes.saturating_sub(part.len()));
                part = part.get(bytes..).unwrap_or_default();
            } else {
                self.read_byte(byte)?;
                part = rest;
            }
        }
        Ok(())
    }

    fn read_byte(&mut self, byte: u8) -> Result<()> {
        let is_last = if self.item == Item::Prefix {
            self.number = (self.number << 8) | u64::from(byte);
            self.number_bytes + 1 == PREFIX_BYTES
        } else {
            ensure!(self.number_bytes < 10, "a response has a number of more than ten bytes");
            self.number |= u64::from(byte & 0x7f) << (7 * self.number_bytes);
            byte < 0x80
        };
        self.number_bytes = if is_last { 0 } else { self.number_bytes + 1 };
        if !is_last {
            return Ok(());
        }
        let number = std::mem::take(&mut self.number);
        self.item = match self.item {
            Item::Prefix => {
                ensure!(number >> 32 == 0, "a response is compressed, which was not asked for");
                self.announced_bytes = u64::from(PREFIX_BYTES) + number;
                Item::Tag
            }
            // The low bits are protobuf's wire type.
            Item::Tag => match (number >> 3, number & 7) {
                (COUNT_FIELD, 0) => Item::Count,
                (_, 0) => Item::OtherNumber,
                (_, 1) => skip(8),
                (_, 2) => Item::Length,
                (_, 5) => skip(4),
                _ => bail!("a response has the invalid tag {number}"),
            },
            Item::Count => {
                self.count = number;
                Item::Tag
            }
            Item::Length => skip(number.try_into()?),
            Item::OtherNumber | Item::Skipped(_) => Item::Tag,
        };
        Ok(())
    }

    /// The count, if exactly one whole message was read.
    pub(crate) fn finish(self) -> Result<u64> {
        let is_between_fields = self.item == Item::Tag && self.number_bytes == 0;
        ensure!(
            is_between_fields && self.read_bytes == self.announced_bytes,
            "a response of {} bytes is not one whole message",
            self.read_bytes
        );
        Ok(self.count)
    }
}

fn skip(bytes: usize) -> Item {
    if bytes == 0 { Item::Tag } else { Item::Skipped(bytes) }
}

#[cfg(test)]
mod tests {
    use quorate_dial::grpc::frame;
    use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

    use super::*;

    fn response() -> Vec<u8> {
        let pair = KeyValue { value: vec![0x20; 200].into(), ..Default::default() };
        let header = Some(pb::ResponseHeader::default());
        let kvs = vec![pair; 2];
        frame(&pb::RangeResponse { header, kvs, more: true, count: 300 }).unwrap().into()
    }

    fn count(response: &[u8], part_bytes: usize) -> Result<u64> {
        let mut reader = RangeCount::default();
        response.chunks(part_bytes).try_for_each(|part| reader.read(part))?;
        reader.finish()
    }

    #[test]
    fn count_is_found_wherever_the_parts_end() {
        let response = response();
        for part_bytes in 1..=response.len() {
            assert_eq!(count(&response, part_bytes).unwrap(), 300, "{part_bytes}");
        }
    }

    #[test]
    fn anything_but_one_whole_message_is_refused() {
        let response = response();
        for end in 0..response.len() {
            assert!(count(&response[..end], 7).is_err(), "{end}");
        }
        let compressed = vec![1, 0, 0, 0, 0];
        let endless = [&response[..5], &[0xff; 20]].concat();
        for wrong in [response.repeat(2), compressed, endless] {
            assert!(count(&wrong, 7).is_err(), "{wrong:?}");
        }
    }
}
