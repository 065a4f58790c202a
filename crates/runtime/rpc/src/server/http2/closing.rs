//! The last step of every connection that the server ends: write the rest, shut the socket down,
//! and read until the client closes.
//!
//! A closed socket answers the client's next frame with a TCP reset, and the kernel then discards
//! what it has not sent: the end of a response, or the GOAWAY that names the calls to repeat.
//!
//! Source: RFC 9112, 9.6, which describes the same for HTTP/1.1.

use std::{io::Result as IoResult, pin::pin, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    sync::watch,
    time::{sleep, timeout},
};

use crate::{admission::Charge, server::stopped};

/// The time that a client has to read the rest and to close, after an orderly end.
pub(in crate::server) const LINGER: Duration = Duration::from_secs(30);
/// The same for a client that has broken the protocol or a limit.
pub(in crate::server) const FAULT_LINGER: Duration = Duration::from_secs(2);
/// A stopping server waits no longer than this for a client that sends nothing.
const STOP_SILENCE: Duration = Duration::from_secs(2);
/// The size of one read of discarded input.
const DISCARD_BYTES: usize = 4 << 10;

/// A connection that has no calls any more.
pub(in crate::server) struct Closing<T> {
    pub(super) socket: T,
    /// Whole frames, or the rest of one. The last GOAWAY is among them, or is written.
    pub(super) unsent: Vec<u8>,
    /// The charge for `unsent`.
    pub(super) charge: Charge,
    pub(super) linger: Duration,
}

impl<T: AsyncRead + AsyncWrite> Closing<T> {
    /// Resolves when the socket may be dropped.
    pub(in crate::server) async fn run(self, stop: watch::Receiver<bool>) {
        // The client may have gone, or may not read.
        let _ = timeout(self.linger, self.until_client_closes(stop)).await;
    }

    async fn until_client_closes(self, mut stop: watch::Receiver<bool>) -> IoResult<()> {
        let Self { socket, unsent, charge, .. } = self;
        let (mut reader, mut writer) = split(socket);
        let mut write = pin!(async move {
            writer.write_all(&unsent).await?;
            drop((unsent, charge));
            writer.shutdown().await
        });
        let mut is_written = false;
        let mut discarded = vec![0; DISCARD_BYTES];
        loop {
            let silence = async {
                stopped(&mut stop).await;
                sleep(STOP_SILENCE).await;
            };
            // A client may not read before its own writes have gone through.
            tokio::select! {
                biased;
                written = &mut write, if !is_written => is_written = written.map(|()| true)?,
                read = reader.read(&mut discarded) => if read? == 0 {
                    return Ok(());
                },
                () = silence, if is_written => return Ok(()),
            }
        }
    }
}
