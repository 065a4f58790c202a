//! The windows for a client's data return to their full size, whatever frames it has sent.

use tokio::io::DuplexStream;

use super::{
    after,
    wire::{Heard, call_fields, field, frame},
};
use crate::server::http2::{
    frame::{DATA, END_HEADERS, FRAME_BYTES_MAX, HEADERS, PADDED},
    window::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES},
};

const STREAM: u32 = 1;
/// The window of a connection before its first update. Source: RFC 9113, 6.9.2.
const DEFAULT_WINDOW_BYTES: usize = 65_535;

/// A frame with `data_bytes` of data, and the bytes that it takes of a window.
fn data(data_bytes: usize, padding: Option<u8>) -> (Vec<u8>, usize) {
    let zeros = vec![0; data_bytes + usize::from(padding.unwrap_or(0))];
    let payload = [padding.as_slice(), &zeros].concat();
    (frame(DATA, padding.map_or(0, |_| PADDED), STREAM, &payload), payload.len())
}

/// A client with one request, which has `sent` bytes that count against the windows.
struct Client {
    pipe: DuplexStream,
    heard: Heard,
    sent: usize,
}

impl Client {
    /// The open window of [`STREAM`], or with 0 that of the connection.
    fn window(&self, id: u32) -> usize {
        let first = if id == 0 { DEFAULT_WINDOW_BYTES } else { STREAM_WINDOW_BYTES as usize };
        first + self.heard.credit.get(&id).unwrap_or(&0) - self.sent
    }

    async fn send(&mut self, (frame, bytes): &(Vec<u8>, usize)) {
        self.sent += bytes;
        self.heard.after(&mut self.pipe, frame).await;
    }

    /// The window after its next update. The server gathers what it gives back, so plain frames are
    /// sent until an update is due.
    async fn window_after_update(&mut self, id: u32) -> usize {
        let full = data(FRAME_BYTES_MAX, None);
        let credit = self.heard.credit.get(&id).copied();
        while self.heard.credit.get(&id).copied() == credit {
            assert!(self.window(id) >= FRAME_BYTES_MAX, "the window of {id} has closed");
            self.send(&full).await;
        }
        self.window(id)
    }
}

#[tokio::test(start_paused = true)]
async fn windows_are_whole_again_after_any_frames_are_consumed() {
    let post = |path| [&[0x83, 0x86][..], &field(0, ":path", path)].concat();
    let frames = [
        data(0, None),
        data(5, None),
        data(0, Some(0)),
        data(0, Some(255)),
        data(5, Some(0)),
        data(5, Some(7)),
        data(FRAME_BYTES_MAX - 256, Some(255)),
    ];
    // Their data is read, discarded after the response, and dropped with the reset stream.
    for (fields, is_reset) in
        [(post("/"), false), (post("/early"), false), (call_fields("No"), true)]
    {
        // The frames come with the headers, and again when the handler runs.
        let headers = frame(HEADERS, END_HEADERS, STREAM, &fields);
        let together = frames.iter().flat_map(|(frame, _)| frame.clone());
        let (_served, pipe, heard) = after(&[headers, together.collect()].concat()).await;
        let mut client = Client { pipe, heard, sent: frames.iter().map(|(_, bytes)| bytes).sum() };
        for frame in &frames {
            client.send(frame).await;
        }
        let reply = client.heard.streams.get(&STREAM);
        assert_eq!(reply.is_some_and(|it| it.reset.is_some()), is_reset, "{reply:?}");
        if !is_reset {
            assert_eq!(client.window_after_update(STREAM).await, STREAM_WINDOW_BYTES as usize);
        }
        assert_eq!(client.window_after_update(0).await, CONNECTION_WINDOW_BYTES as usize);
    }
}
