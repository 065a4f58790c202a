//! From the fuzzer's input to a client's steps. Most frames are well formed, so that a conversation
//! gets far, but any bytes can occur.

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use bytes::BytesMut;
use loona_hpack::huffman::HuffmanDecoder;

use crate::{
    frame::*,
    heard::grpc_message,
    service::{LARGE, PATHS},
};

/// Sizes next to which the server changes its ways.
const SIZES: [usize; 8] = [0, 120, 1016, 2040, 4056, 16_376, 32_760, 65_528];
const NUMBERS: [u32; 10] = [0, 1, 9, 100, 4096, 16_384, 65_535, 1 << 20, 1 << 30, U31_MAX];
const WAITS_MS: [u64; 6] = [5, 600, 1200, 6000, 21_000, 7_200_000];
const FIELDS: [(&str, &str); 13] = [
    ("x", "1"),
    ("expect", "100-continue"),
    ("te", "trailers"),
    ("content-type", "application/grpc"),
    ("content-length", "0"),
    ("content-length", "7"),
    ("grpc-timeout", "3m"),
    ("grpc-timeout", "1S"),
    ("grpc-encoding", "gzip"),
    ("connection", "close"),
    (":authority", "a:1"),
    (":method", "HEAD"),
    (":path", "/"),
];

pub(crate) enum Step {
    /// Bytes were added to [`Script::unsent`].
    Queued,
    Send {
        bytes: usize,
        times: usize,
    },
    /// The client takes this much, and then stops reading.
    Read {
        bytes: usize,
        times: usize,
    },
    Wait(Duration),
    HangUp,
}

pub(crate) struct Script<'a> {
    input: Unstructured<'a>,
    pub(crate) unsent: BytesMut,
    /// The number of streams that were begun.
    pub(crate) streams: u32,
    /// The last header block, which may be sent again.
    block: Vec<u8>,
    /// While steps are repeated: their input, the rounds that are left, and the input after them.
    repeated: Option<(&'a [u8], usize, Unstructured<'a>)>,
}

impl<'a> Script<'a> {
    pub(crate) fn new(mut input: Unstructured<'a>) -> Self {
        let mut unsent = BytesMut::new();
        match input.arbitrary().unwrap_or(0_u8) {
            0..128 => unsent.extend_from_slice(&frame(SETTINGS, 0, 0, &[])),
            128..255 => {
                unsent.extend(frame(SETTINGS, 0, 0, &setting(INITIAL_WINDOW_SIZE, 1 << 24)));
                unsent.extend(frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 24).to_be_bytes()));
            }
            255 => {}
        }
        Self { input, unsent, streams: 0, block: Vec::new(), repeated: None }
    }

    pub(crate) fn next(&mut self) -> Option<Step> {
        if self.input.is_empty() {
            let (body, times, rest) = self.repeated.take()?;
            self.input = if times == 0 {
                rest
            } else {
                self.repeated = Some((body, times - 1, rest));
                Unstructured::new(body)
            };
            return Some(Step::Queued);
        }
        self.step().ok()
    }

    fn step(&mut self) -> Result<Step> {
        match self.byte() % 32 {
            0..=3 => return Ok(Step::Send { bytes: usize::MAX, times: 1 }),
            4 => return Ok(Step::Send { bytes: self.size(), times: self.times() }),
            5 => return Ok(Step::Read { bytes: self.size(), times: self.times() }),
            6 => return Ok(Step::Read { bytes: [0, usize::MAX][self.below(2)], times: 1 }),
            7 => return Ok(Step::Wait(Duration::from_millis(*self.input.choose(&WAITS_MS)?))),
            8..=14 => self.call()?,
            15..=17 => {
                let stream = self.stream();
                self.data(stream);
            }
            18 => {
                // The last two exceed the server's windows, unless it reads.
                let stream = self.stream();
                let frames = [1, 2, 2, 3, 3, 9, 65, 257][self.below(8)];
                for part in LARGE.chunks_exact(FRAME_BYTES).cycle().take(frames) {
                    self.queue(DATA, 0, stream, part);
                }
            }
            19 => {
                let stream = self.stream();
                let block = self.fields()?;
                self.headers(stream, END_STREAM, &block);
            }
            20 | 21 => {
                let stream = if self.byte() < 128 { 0 } else { self.stream() };
                let increment = self.number().max(1);
                self.queue(WINDOW_UPDATE, 0, stream, &increment.to_be_bytes());
            }
            22 | 23 => {
                let mut payload = Vec::new();
                for _ in 0..=self.below(2) {
                    payload.extend(setting([4, 1, 4, 5, 2, 6][self.below(6)], self.number()));
                }
                self.queue(SETTINGS, 0, 0, &payload);
            }
            24 => {
                let stream = self.stream();
                self.queue(RST_STREAM, 0, stream, &[0, 0, 0, 8]);
            }
            25 => match self.below(4) {
                0 => self.queue(PING, 0, 0, &u64::from(self.streams).to_be_bytes()),
                1 => self.queue(PING, ACK, 0, b"farewell"),
                2 => self.queue(GOAWAY, 0, 0, &[0; 8]),
                _ => self.queue(SETTINGS, ACK, 0, &[]),
            },
            26 => {
                let kind = self.byte() % 11;
                let flags = self.byte();
                let stream = if self.byte() < 128 { self.stream() } else { self.below(8) as u32 };
                let payload = self.raw();
                self.queue(kind, flags, stream, payload);
            }
            27 => match self.byte() {
                0..250 => {
                    let bytes = self.raw();
                    self.unsent.extend_from_slice(bytes);
                }
                _ => return Ok(Step::HangUp),
            },
            _ if self.repeated.is_none() => {
                let times = [2, 3, 5, 20, 70, 300][self.below(6)];
                let body = self.raw();
                let rest = std::mem::replace(&mut self.input, Unstructured::new(&[]));
                self.repeated = Some((body, times, rest));
            }
            _ => {}
        }
        Ok(Step::Queued)
    }

    fn call(&mut self) -> Result<()> {
        let options = self.byte();
        if options & 0x0c != 0x0c || self.block.is_empty() {
            self.block = self.head()?;
        }
        let ends = u8::from(options & 3 == 0);
        // More calls than a connection keeps slots for, and than it reads in a turn.
        let more = [(0xe, 20), (0xf, 140)].into_iter().find(|it| it.0 == options >> 4);
        for _ in 0..more.filter(|_| self.block.len() < 5000).map_or(0, |it| it.1) {
            let stream = self.new_stream();
            self.queue(HEADERS, END_HEADERS | ends, stream, &self.block.clone());
        }
        let stream = self.new_stream();
        self.headers(stream, ends, &self.block.clone());
        if options & 2 != 0 {
            self.data(stream);
        }
        Ok(())
    }

    fn head(&mut self) -> Result<Vec<u8>> {
        let mut block = Vec::new();
        let mut method = "POST";
        match self.byte() {
            0..216 => {}
            216..224 => method = "HEAD",
            224..240 => integer(0x20, 5, self.size(), &mut block),
            240..248 => block = self.fields()?,
            _ => return self.fields(),
        }
        let path = self.input.choose(&PATHS)?.0;
        let kind = if self.byte() < 128 { 0x00 } else { 0x40 };
        block.push(0x86);
        let content_type =
            Some(("content-type", "application/grpc")).filter(|_| path.contains('.'));
        for (name, value) in [(":method", method), (":path", path)].into_iter().chain(content_type)
        {
            block.push(kind);
            string(0, name.as_bytes(), &mut block);
            string(0, value.as_bytes(), &mut block);
        }
        block.extend(self.fields()?);
        Ok(block)
    }

    fn fields(&mut self) -> Result<Vec<u8>> {
        let mut block = Vec::new();
        for _ in 0..[0, 0, 0, 1, 1, 2, 3, 6][self.below(8)] {
            let (kind, bits) = [(0x40, 6), (0x00, 4), (0x10, 4)][self.below(3)];
            match self.below(9) {
                0 => block.extend(self.raw()),
                1 => integer(0x80, 7, self.index(), &mut block),
                2 => block.resize(block.len() + self.times(), 0xbe),
                3 => {
                    integer(kind, bits, self.index(), &mut block);
                    self.text(&mut block);
                }
                4 | 5 => {
                    block.extend([kind, 1, b'x']);
                    self.text(&mut block);
                }
                8 => {
                    // A small block for a large list.
                    block.extend([0x40, 1, b'x']);
                    string(0, &[b'y'; 4000], &mut block);
                    block.resize(block.len() + self.times(), 0xbe);
                }
                _ => {
                    let (name, value) = self.input.choose(&FIELDS)?;
                    block.push(kind);
                    string(0, name.as_bytes(), &mut block);
                    string(0, value.as_bytes(), &mut block);
                }
            }
        }
        Ok(block)
    }

    fn text(&mut self, out: &mut Vec<u8>) {
        match self.below(4) {
            0 => string(0, &vec![b'a' + self.byte() % 26; self.size()], out),
            1 => string(0, self.raw(), out),
            _ => {
                // Any bits are a Huffman code, once the last of them are ones.
                let mut coded = self.raw().to_vec();
                let mut decoder = HuffmanDecoder::new();
                for ones in 0..8 {
                    let is_valid = decoder.decode(&coded).is_ok();
                    let Some(last) = coded.last_mut().filter(|_| !is_valid) else { break };
                    *last |= 1 << ones;
                }
                string(0x80, &coded, out);
            }
        }
    }

    fn headers(&mut self, stream: u32, mut flags: u8, mut block: &[u8]) {
        let options = self.byte();
        let len_max =
            if options & 3 == 3 { self.size().max(block.len() / 20).min(16_000) } else { 16_000 };
        let mut payload = block.split_off(..block.len().min(len_max)).unwrap().to_vec();
        if options & 0x0c == 0x0c {
            flags |= HAS_PRIORITY;
            payload.splice(..0, [0; 5]);
        }
        if options & 0x30 == 0x30 {
            flags |= PADDED;
            payload = self.padded(&payload);
        }
        let mut kind = HEADERS;
        while !block.is_empty() {
            self.queue(kind, flags, stream, &payload);
            payload = block.split_off(..block.len().min(len_max + 1)).unwrap().to_vec();
            (kind, flags) = (CONTINUATION, 0);
        }
        self.queue(kind, flags | END_HEADERS, stream, &payload);
    }

    fn data(&mut self, stream: u32) {
        let options = self.byte();
        let content = &LARGE[usize::from(options)..][..self.size()];
        let body = if options & 2 == 0 { grpc_message(content) } else { content.to_vec() };
        let is_padded = options & 0x0c == 0x0c;
        let mut rest = body.as_slice();
        loop {
            let len_max = if is_padded { FRAME_BYTES - 256 } else { FRAME_BYTES };
            let part = rest.split_off(..rest.len().min(len_max)).unwrap();
            let flags = if rest.is_empty() { options & END_STREAM } else { 0 };
            if is_padded {
                let payload = self.padded(part);
                self.queue(DATA, flags | PADDED, stream, &payload);
            } else {
                self.queue(DATA, flags, stream, part);
            }
            if rest.is_empty() {
                return;
            }
        }
    }

    fn padded(&mut self, content: &[u8]) -> Vec<u8> {
        let padding = self.byte();
        [&[padding], content, &vec![0; padding.into()]].concat()
    }

    fn queue(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.unsent.extend_from_slice(&frame(kind, flags, stream, payload));
    }

    fn new_stream(&mut self) -> u32 {
        self.streams += 1;
        2 * self.streams - 1
    }

    /// One of the last streams.
    fn stream(&mut self) -> u32 {
        let age = self.below(8) as u32 % self.streams.max(1);
        2 * self.streams.saturating_sub(age + 1) + 1
    }

    /// Mostly one of the newest entries of the dynamic table.
    fn index(&mut self) -> usize {
        let byte = usize::from(self.byte());
        if byte < 128 { 62 + byte % 4 } else { byte - 128 }
    }

    fn size(&mut self) -> usize {
        let byte = usize::from(self.byte());
        if byte < 128 { byte } else { SIZES[byte / 16 - 8] + byte % 16 }
    }

    fn number(&mut self) -> u32 {
        let listed = NUMBERS.get(self.below(NUMBERS.len() + 1));
        listed.copied().unwrap_or_else(|| self.input.arbitrary().unwrap_or(0))
    }

    fn times(&mut self) -> usize {
        [1, 1, 1, 2, 3, 5, 18, 70][self.below(8)]
    }

    fn raw(&mut self) -> &'a [u8] {
        let len = self.below(32).min(self.input.len());
        self.input.bytes(len).unwrap_or_default()
    }

    fn below(&mut self, end: usize) -> usize {
        usize::from(self.byte()) % end
    }

    fn byte(&mut self) -> u8 {
        self.input.arbitrary().unwrap_or(0)
    }
}

fn string(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    integer(kind, 7, text.len(), out);
    out.extend_from_slice(text);
}

fn integer(kind: u8, bits: u32, value: usize, out: &mut Vec<u8>) {
    let max = (1 << bits) - 1;
    out.push(kind | value.min(max) as u8);
    let Some(mut rest) = value.checked_sub(max) else { return };
    while rest >= 0x80 {
        out.push(0x80 | rest as u8);
        rest >>= 7;
    }
    out.push(rest as u8);
}
