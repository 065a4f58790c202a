//! The layout of frames. Source: RFC 9113, 4.1, 6 and 7.

use bytes::{Buf, Bytes, BytesMut};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const HEAD_BYTES: usize = 9;
/// The largest payload until a setting allows more.
pub(crate) const FRAME_BYTES: usize = 16_384;
pub(crate) const DEFAULT_WINDOW: i64 = 65_535;
pub(crate) const U31_MAX: u32 = u32::MAX >> 1;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const ACK: u8 = 0x1;
pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
pub(crate) const PADDED: u8 = 0x8;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const ENABLE_PUSH: u16 = 2;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;

pub(crate) const NO_ERROR: u32 = 0;
pub(crate) const PROTOCOL_ERROR: u32 = 1;
pub(crate) const INTERNAL_ERROR: u32 = 2;
pub(crate) const REFUSED_STREAM: u32 = 7;

#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Bytes,
}

impl Frame {
    /// The size of the next frame's payload, once its head is there.
    pub(crate) fn announced(mut bytes: &[u8]) -> Option<usize> {
        (bytes.len() >= HEAD_BYTES).then(|| bytes.get_uint(3) as usize)
    }

    /// Takes the next frame, if it is complete.
    pub(crate) fn take(bytes: &mut BytesMut) -> Option<Self> {
        let len = Self::announced(bytes).filter(|len| bytes.len() >= HEAD_BYTES + len)?;
        bytes.advance(3);
        let kind = bytes.get_u8();
        let flags = bytes.get_u8();
        let stream = bytes.get_u32() & U31_MAX;
        Some(Self { kind, flags, stream, payload: bytes.split_to(len).freeze() })
    }

    pub(crate) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    pub(crate) fn word(&self, at: usize) -> u32 {
        (&self.payload[at..]).get_u32()
    }

    pub(crate) fn settings(&self) -> impl Iterator<Item = (u16, u32)> {
        self.payload.chunks_exact(6).map(|mut it| (it.get_u16(), it.get_u32()))
    }
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

pub(crate) fn setting(name: u16, value: u32) -> Vec<u8> {
    [&name.to_be_bytes()[..], &value.to_be_bytes()].concat()
}
