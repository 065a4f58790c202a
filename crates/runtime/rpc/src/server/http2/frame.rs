//! The layout of frames, and the errors that end a stream or a connection.
//!
//! Source: RFC 9113, 4.1 (layout), 6 (types), 7 (error codes).

use std::io::Error as IoError;

/// A frame's length, type, flags and stream.
pub(super) const HEAD_BYTES: usize = 9;
/// The largest payload that the server takes, and that every client must take.
pub(super) const FRAME_BYTES_MAX: usize = 16_384;
/// The largest stream id, and the largest window.
pub(super) const U31_MAX: u32 = u32::MAX >> 1;
/// Every window before a setting or an update changes it.
pub(super) const DEFAULT_WINDOW_BYTES: u32 = 65_535;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const PRIORITY: u8 = 2;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const ACK: u8 = 0x1;
pub(super) const END_STREAM: u8 = 0x1;
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const HAS_PRIORITY: u8 = 0x20;

pub(super) const HEADER_TABLE_SIZE: u16 = 1;
pub(super) const ENABLE_PUSH: u16 = 2;
pub(super) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(super) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(super) const MAX_FRAME_SIZE: u16 = 5;
pub(super) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// The head of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHead {
    pub(super) len: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl FrameHead {
    /// Reads the head at the start of `input`, if all of it is there.
    pub(super) fn read(input: &[u8]) -> Option<Self> {
        let [high, middle, low, kind, flags, stream @ ..] = *input.first_chunk::<HEAD_BYTES>()?;
        let len = usize::try_from(u32::from_be_bytes([0, high, middle, low])).ok()?;
        Some(Self { len, kind, flags, stream: u32::from_be_bytes(stream) & U31_MAX })
    }

    pub(super) fn bytes(self) -> [u8; HEAD_BYTES] {
        let [_, high, middle, low] = u32::try_from(self.len).unwrap_or(u32::MAX).to_be_bytes();
        let [first, second, third, fourth] = self.stream.to_be_bytes();
        [high, middle, low, self.kind, self.flags, first, second, third, fourth]
    }

    pub(super) fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload of a DATA or HEADERS frame without its padding.
    pub(super) fn unpadded(self, payload: &[u8]) -> Result<&[u8], ConnectionError> {
        if !self.has(PADDED) {
            return Ok(payload);
        }
        let content = payload
            .split_first()
            .and_then(|(padding, rest)| rest.get(..rest.len().checked_sub(usize::from(*padding))?));
        content.ok_or(ConnectionError::protocol("more padding than payload"))
    }
}

/// The code in a `RST_STREAM` or GOAWAY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    NoError = 0,
    Protocol = 1,
    /// Also for a call that the server gives up: after `CANCEL`, etcd's client resumes no watch.
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Compression = 9,
    EnhanceYourCalm = 11,
}

impl Reason {
    pub(super) fn bytes(self) -> [u8; 4] {
        (self as u32).to_be_bytes()
    }
}

/// The cause for which a connection is closed. The client gets its text in a GOAWAY frame.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum ConnectionError {
    /// The client broke the protocol or a limit.
    #[error("{}", .0.text)]
    Violation(Violation),
    #[error("a preface or headers took too long")]
    HeaderTimeout,
    #[error("the client did not answer a ping")]
    Silent,
    #[error("clients hold more than --max-client-bytes, and this connection held most")]
    Evicted,
    #[error("this client holds too many connections: close some, or raise the limit")]
    TooManyConnections,
    #[error(transparent)]
    Io(#[from] IoError),
}

/// The content of the GOAWAY frame that answers a client's violation.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct Violation {
    pub(super) reason: Reason,
    pub(super) text: &'static str,
}

impl ConnectionError {
    pub(super) const fn new(reason: Reason, text: &'static str) -> Self {
        Self::Violation(Violation { reason, text })
    }

    pub(super) const fn protocol(text: &'static str) -> Self {
        Self::new(Reason::Protocol, text)
    }

    pub(super) const fn flood(text: &'static str) -> Self {
        Self::new(Reason::EnhanceYourCalm, text)
    }

    /// The code for the GOAWAY frame.
    pub(super) fn reason(&self) -> Reason {
        match self {
            Self::Violation(it) => it.reason,
            Self::HeaderTimeout | Self::Evicted | Self::TooManyConnections => {
                Reason::EnhanceYourCalm
            }
            Self::Silent | Self::Io(_) => Reason::NoError,
        }
    }

    /// The name of the limit at which the connection was closed, if it was.
    pub(in crate::server) fn limit(&self) -> Option<&'static str> {
        match self {
            Self::Violation(it) => (it.reason == Reason::EnhanceYourCalm).then_some("frames"),
            Self::HeaderTimeout => Some("header_timeout"),
            // The eviction itself is counted.
            Self::Evicted | Self::TooManyConnections | Self::Silent | Self::Io(_) => None,
        }
    }
}
