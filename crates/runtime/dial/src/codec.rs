//! The codec of calls on a tonic channel whose messages are already encoded.

use bytes::{Buf, BufMut, Bytes};
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// Tonic's default for the first size of a call's buffers.
const BUFFER_BYTES_DEFAULT: usize = 8 << 10;
/// Tonic's default for the encoded requests that it gathers before it sends them.
const YIELD_BYTES: usize = 32 << 10;

/// Passes messages as bytes, so that tonic's client is compiled once for all types of messages.
#[derive(Clone, Copy, Debug)]
pub struct Encoded {
    buffer_bytes: usize,
}

impl Encoded {
    /// A codec whose buffers begin with this size, for each call and direction.
    pub const fn with_buffer_bytes(buffer_bytes: usize) -> Self {
        Self { buffer_bytes }
    }
}

impl Default for Encoded {
    fn default() -> Self {
        Self::with_buffer_bytes(BUFFER_BYTES_DEFAULT)
    }
}

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(self.buffer_bytes, YIELD_BYTES)
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(self.buffer_bytes, YIELD_BYTES)
    }
}
