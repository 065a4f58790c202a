//! Notices that an HTTP/1.1 client has left.
//!
//! hyper does not poll a socket while unread bytes follow the request that it is answering. If that
//! request is a watch or waits for a lock, it would outlive its client. So the socket is read
//! beside hyper, a little ahead of it.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, duplex, join, split},
    time::{sleep, timeout},
};

use super::tls::ClientSocket;

/// The size of the read-ahead buffer.
const AHEAD_BYTES: usize = 16 << 10;
/// The time for which pending output is still sent to a client that has closed its side.
const LINGER: Duration = Duration::from_millis(500);

/// Returns the connection to serve, and a future that must be polled beside it. The future resolves
/// when the client has left, or when its input has not been read for `idle_wait`.
pub(super) fn watched<T>(
    stream: T,
    idle_wait: Duration,
) -> (Box<dyn ClientSocket>, impl Future<Output = io::Result<()>>)
where
    T: AsyncRead + AsyncWrite + Send + 'static,
{
    let (reader, writer) = split(stream);
    let (mut ahead, behind) = duplex(AHEAD_BYTES);
    let left = async move {
        let mut reader = BufReader::new(reader);
        while let piece @ [_, ..] = reader.fill_buf().await? {
            let passed = timeout(idle_wait, ahead.write(piece)).await??;
            reader.consume(passed);
        }
        drop(ahead);
        sleep(LINGER).await;
        Ok(())
    };
    (Box::new(join(behind, writer)), left)
}
