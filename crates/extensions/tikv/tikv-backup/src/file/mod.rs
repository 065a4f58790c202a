//! The backup's file: a version, then numbered frames that each end with the SHA-256 of all before.
//!
//! `frame` has the checksums, and this file the contents of frames. No record is returned before
//! its frame is checked. `parts` reads a checked file at several places at once.
//! `docs/formats/region-backup.md` lists every byte.

pub(crate) mod frame;
mod parts;
#[cfg(test)]
mod tests;

use std::io::{Read, Write};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use quorate_tikv_proto::keyspacepb::KeyspaceMeta;

use self::frame::{FrameReader, FrameWriter};
pub(crate) use self::parts::{Checkpoints, PartReader};
use crate::{
    BackupContents, DataSpace, Error,
    error::Result,
    record::{Pair, Placed, RECORD_ITEMS_MAX, Record, Tally, require},
};

const HEAD: u8 = 1;
const BOUNDARIES: u8 = 2;
const PAIRS: u8 = 3;
const KEYSPACE: u8 = 4;
const END: u8 = 5;

const SHORT: &str = "a frame ends in the middle of a field";

/// The description of a complete backup file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupFileInfo {
    /// Its contents.
    pub contents: BackupContents,
    /// Its size.
    pub size_bytes: u64,
    /// Its last 32 bytes in hexadecimal: the SHA-256 of all others.
    pub checksum: String,
}

/// Reads a file to its end.
pub(crate) fn check(
    input: &mut dyn Read,
    progress: &dyn Fn(u64),
) -> Result<(BackupFileInfo, Checkpoints)> {
    let mut reader = FileReader::begin(input)?;
    let mut reported = 0;
    let mut checkpoints = Checkpoints::new(&reader);
    loop {
        let is_over = reader.next()?.is_none();
        let offset = reader.frames.chain.offset;
        progress(offset - std::mem::replace(&mut reported, offset));
        if is_over {
            return Ok((reader.info(), checkpoints));
        }
        checkpoints.offer(&reader);
    }
}

pub(crate) struct FileWriter<'w> {
    frames: FrameWriter<'w>,
    tally: Tally,
}

impl<'w> FileWriter<'w> {
    pub(crate) fn begin(out: &'w mut dyn Write, timestamp: u64, cluster_id: u64) -> Result<Self> {
        let mut frames = FrameWriter::begin(out)?;
        frames.push(HEAD, &[timestamp.to_le_bytes(), cluster_id.to_le_bytes()].concat())?;
        Ok(Self { frames, tally: Tally::new(timestamp, cluster_id) })
    }

    pub(crate) fn push(&mut self, record: &Record) -> Result<()> {
        let invalid = |why| Error::Refused(format!("the cluster's data cannot be saved: {why}"));
        self.tally.add(record).map_err(invalid)?;
        let (kind, body) = encode(record);
        self.frames.push(kind, &body)
    }

    pub(crate) fn finish(mut self) -> Result<BackupFileInfo> {
        self.frames.push(END, &end_of(&self.tally.contents))?;
        self.frames.flush()?;
        Ok(self.frames.chain.info(self.tally.contents))
    }
}

pub(crate) struct FileReader<'r> {
    frames: FrameReader<'r>,
    tally: Tally,
}

impl<'r> FileReader<'r> {
    pub(crate) fn begin(input: &'r mut dyn Read) -> Result<Self> {
        let mut frames = FrameReader::begin(input)?;
        let offset = frames.chain.offset;
        let (kind, mut body) = frames.next()?;
        if (kind, body.len()) != (HEAD, 16) {
            return Err(Error::Damaged { offset, what: "the first frame is not the head frame" });
        }
        Ok(Self { frames, tally: Tally::new(body.get_u64_le(), body.get_u64_le()) })
    }

    /// The next record; `None` at the file's proper end.
    pub(crate) fn next(&mut self) -> Result<Option<Placed>> {
        let offset = self.frames.chain.offset;
        let damaged = |what| Error::Damaged { offset, what };
        let (kind, body) = self.frames.next()?;
        if kind == END {
            let is_complete = body == end_of(&self.tally.contents);
            require(is_complete, "the totals are not those of the frames").map_err(damaged)?;
            self.frames.expect_end()?;
            return Ok(None);
        }
        let record = decode(kind, body).map_err(damaged)?;
        Ok(Some(self.tally.place(record).map_err(damaged)?))
    }

    /// Meaningful once the file has ended.
    pub(crate) fn info(&self) -> BackupFileInfo {
        self.frames.chain.info(self.tally.contents.clone())
    }
}

fn end_of(contents: &BackupContents) -> Vec<u8> {
    let spaces = DataSpace::ALL.map(|space| contents.of(space));
    let totals = spaces.into_iter().flat_map(|totals| [totals.keys, totals.bytes]);
    let numbers = [contents.regions, contents.keyspaces.len() as u64].into_iter().chain(totals);
    numbers.flat_map(u64::to_le_bytes).collect()
}

fn encode(record: &Record) -> (u8, Vec<u8>) {
    let mut body = Vec::new();
    match record {
        Record::Boundaries(boundaries) => {
            for boundary in boundaries {
                put_string(&mut body, boundary);
            }
            (BOUNDARIES, body)
        }
        Record::Pairs(space, pairs) => {
            body.put_u8(*space as u8);
            for pair in pairs {
                put_string(&mut body, &pair.key);
                put_string(&mut body, &pair.value);
                body.put_u64_le(pair.expiry_ms);
            }
            (PAIRS, body)
        }
        Record::Keyspace(keyspace) => (KEYSPACE, keyspace.encode_to_vec()),
    }
}

/// A string too long for its length also makes its frame too long, which is refused.
fn put_string(body: &mut Vec<u8>, string: &[u8]) {
    body.put_u32_le(string.len().try_into().unwrap_or(u32::MAX));
    body.put_slice(string);
}

fn decode(kind: u8, mut body: Bytes) -> Result<Record, &'static str> {
    match kind {
        BOUNDARIES => Ok(Record::Boundaries(list(body, string)?)),
        PAIRS => {
            let number = body.try_get_u8().map_err(|_| SHORT)?;
            let space = DataSpace::ALL.get(usize::from(number)).ok_or("unknown space of keys")?;
            Ok(Record::Pairs(*space, list(body, pair)?))
        }
        KEYSPACE => {
            KeyspaceMeta::decode(body).map(Record::Keyspace).map_err(|_| "unreadable keyspace")
        }
        _ => Err("no such frame belongs here"),
    }
}

fn list<T>(
    mut body: Bytes,
    item: fn(&mut Bytes) -> Result<T, &'static str>,
) -> Result<Vec<T>, &'static str> {
    let mut items = Vec::new();
    while !body.is_empty() {
        require(items.len() < RECORD_ITEMS_MAX, "a frame has too many items")?;
        items.push(item(&mut body)?);
    }
    Ok(items)
}

fn pair(body: &mut Bytes) -> Result<Pair, &'static str> {
    let key = string(body)?;
    let value = string(body)?;
    Ok(Pair { key, value, expiry_ms: body.try_get_u64_le().map_err(|_| SHORT)? })
}

fn string(body: &mut Bytes) -> Result<Bytes, &'static str> {
    let length = body.try_get_u32_le().map_err(|_| SHORT)? as usize;
    require(length <= body.len(), SHORT)?;
    Ok(body.split_to(length))
}
