//! Notices that an HTTP/1.1 client has left.
//!
//! hyper does not look at a socket while bytes lie behind the request that it answers. If that is a watch or waits for a lock,
//! it would outlive its client. So the socket is read beside hyper, a little ahead of it.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, duplex, join, split},
    time::{sleep, timeout},
};

use super::tls::ClientSocket;

/// How far ahead the socket is read.
const AHEAD_BYTES: usize = 16 << 10;
/// How long a client that has closed its side is still sent what is ready for it.
const LINGER: Duration = Duration::from_millis(500);

/// The connection to speak on, and what must be polled beside it. That resolves when the client has left, or when what it sent
/// was not wanted for `idle_wait`.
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
