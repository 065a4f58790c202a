//! Notices that an HTTP/1.1 client has left, and waits for that once the server has ended.
//!
//! hyper does not poll a socket while unread bytes follow the request that it is answering. If that
//! request is a watch or waits for a lock, it would outlive its client. So the socket is read
//! beside hyper, a little ahead of it.

use std::{io, time::Duration};

use tokio::{
    io::{
        AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream, ReadHalf,
        duplex, join, split,
    },
    time::{sleep, timeout},
};

use super::{
    head_charge::HeadCharge,
    http2::{FAULT_LINGER, LINGER},
    tls::ClientSocket,
};

/// The size of the read-ahead buffer.
const AHEAD_BYTES: usize = 16 << 10;
/// The time for which pending output is still sent to a client that has closed its side.
const HALF_CLOSED_WAIT: Duration = Duration::from_millis(500);

/// The input of a connection, before it reaches hyper.
pub(super) struct Input<T> {
    reader: BufReader<ReadHalf<T>>,
    /// `None` once the client has closed its side.
    ahead: Option<DuplexStream>,
}

/// Returns the connection to serve, and its input, whose [`Input::left`] must be polled beside it.
pub(super) fn watched<T>(stream: T) -> (Box<dyn ClientSocket>, Input<T>)
where
    T: AsyncRead + AsyncWrite + Send + 'static,
{
    let (reader, writer) = split(stream);
    let (ahead, behind) = duplex(AHEAD_BYTES);
    (Box::new(join(behind, writer)), Input { reader: BufReader::new(reader), ahead: Some(ahead) })
}

impl<T: AsyncRead> Input<T> {
    /// Resolves when the client has left, or when its input has not been read for `idle_wait`.
    pub(super) async fn left(&mut self, idle_wait: Duration, head: &HeadCharge) -> io::Result<()> {
        while let (Some(ahead), piece @ [_, ..]) = (&mut self.ahead, self.reader.fill_buf().await?)
        {
            let passed = timeout(idle_wait, ahead.write(piece)).await??;
            self.reader.consume(passed);
            head.add(passed);
        }
        self.ahead = None;
        sleep(HALF_CLOSED_WAIT).await;
        Ok(())
    }

    /// Discards input until the client closes or falls silent. A closed socket would answer the
    /// rest of a refused request with a TCP reset, and the client would lose the refusal.
    ///
    /// Source: RFC 9112, 9.6.
    pub(super) async fn linger(mut self) {
        let discard = async {
            while let Ok(Ok(piece @ [_, ..])) = timeout(FAULT_LINGER, self.reader.fill_buf()).await
            {
                let bytes = piece.len();
                self.reader.consume(bytes);
            }
        };
        // The client may never stop.
        let _ = timeout(LINGER, discard).await;
    }
}
