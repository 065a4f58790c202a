//! An increment's stream, in the frames of a backup of regions.

use std::io::{Read, Write};

use prost::Message;
use quorate_tikv_proto::{changes::ChangeSection, keyspacepb::KeyspaceMeta};

use super::catalog::Entry;
use crate::{
    Error,
    error::Result,
    file::frame::{FrameReader, FrameWriter},
};

const HEAD: u8 = 16;
const SECTION: u8 = 17;
const KEYSPACE: u8 = 18;
const END: u8 = 19;

/// The content of one frame.
pub(super) enum Item {
    Section(ChangeSection),
    Keyspace(KeyspaceMeta),
}

pub(super) struct ItemWriter<'w>(FrameWriter<'w>);

impl<'w> ItemWriter<'w> {
    pub(super) fn begin(out: &'w mut dyn Write, increment: Entry) -> Result<Self> {
        let mut frames = FrameWriter::begin(out)?;
        frames.push(HEAD, &head(increment))?;
        Ok(Self(frames))
    }

    /// Returns the item's size.
    pub(super) fn push(&mut self, item: &Item) -> Result<usize> {
        let (kind, body) = match item {
            Item::Section(section) => (SECTION, section.encode_to_vec()),
            Item::Keyspace(keyspace) => (KEYSPACE, keyspace.encode_to_vec()),
        };
        self.0.push(kind, &body)?;
        Ok(body.len())
    }

    pub(super) fn finish(mut self) -> Result<()> {
        self.0.push(END, &[])
    }
}

pub(super) struct ItemReader<'r>(FrameReader<'r>);

impl<'r> ItemReader<'r> {
    pub(super) fn begin(input: &'r mut dyn Read, increment: Entry) -> Result<Self> {
        let mut frames = FrameReader::begin(input)?;
        let offset = frames.offset();
        let (kind, body) = frames.next()?;
        if kind != HEAD || body != head(increment) {
            return Err(Error::Damaged { offset, what: "it is not the increment of this name" });
        }
        Ok(Self(frames))
    }

    /// The next item; `None` at the stream's proper end.
    pub(super) fn next(&mut self) -> Result<Option<Item>> {
        let offset = self.0.offset();
        let (kind, body) = self.0.next()?;
        let item = match kind {
            SECTION => ChangeSection::decode(body).ok().map(Item::Section),
            KEYSPACE => KeyspaceMeta::decode(body).ok().map(Item::Keyspace),
            END => return self.0.expect_end().map(|()| None),
            _ => None,
        };
        item.map(Some).ok_or(Error::Damaged { offset, what: "no such frame belongs here" })
    }
}

fn head(increment: Entry) -> Vec<u8> {
    [increment.other.to_le_bytes(), increment.timestamp.to_le_bytes()].concat()
}
