//! A loopback proxy that delays bytes like a network link. A cut link holds them back silently, so
//! both ends detect the cut by their own timeouts.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use anyhow::Context;
use quorate_net::{
    frame::HEADER_BYTES,
    handshake::{HANDSHAKE_BYTES_MAX, Hello},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, tcp::OwnedWriteHalf},
    runtime::Runtime,
    sync::mpsc,
    time::{sleep_until, timeout},
};

use super::links::{Links, Way};

const CHUNK_BYTES: usize = 16 << 10;
/// The chunks in flight in one direction of a connection before the sender waits.
const CHUNKS_IN_FLIGHT: usize = 1_024;
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// The source of a proxy's connections.
#[derive(Clone)]
pub(super) enum Origin {
    /// From this place.
    Place(usize),
    /// From members, identified by the address in their handshake. The map has each address's
    /// place.
    Member(BTreeMap<String, usize>),
}

/// The destination of a proxy's connections.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) place: usize,
    pub(super) port: u16,
}

/// Listens on `port`, and forwards connections from `origin` to `target`.
pub(super) fn start(
    runtime: &Runtime,
    links: &Arc<Links>,
    origin: Origin,
    port: u16,
    target: Target,
) -> anyhow::Result<()> {
    let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", port)));
    let listener =
        listener.with_context(|| format!("port {port} is in use; choose another with --port"))?;
    let links = Arc::clone(links);
    runtime.spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(relay(near, origin.clone(), target, Arc::clone(&links)));
        }
    });
    Ok(())
}

async fn relay(
    mut near: TcpStream,
    origin: Origin,
    target: Target,
    links: Arc<Links>,
) -> io::Result<()> {
    let Target { place: to, port } = target;
    let (from, first) = match origin {
        Origin::Place(place) => (place, Vec::new()),
        Origin::Member(places) => {
            let first = timeout(HELLO_TIMEOUT, first_frame(&mut near)).await??;
            let hello = first.get(HEADER_BYTES..).and_then(|body| Hello::decode(body).ok());
            (hello.and_then(|hello| places.get(&hello.address).copied()).unwrap_or(to), first)
        }
    };
    let far = TcpStream::connect(("127.0.0.1", port)).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    tokio::try_join!(
        carry(first.as_slice().chain(near_in), far_out, (from, to), &links),
        carry(far_in, near_out, (to, from), &links),
    )
    .map(drop)
}

async fn first_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let length = header.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
    let mut frame = header.to_vec();
    if length as usize <= HANDSHAKE_BYTES_MAX {
        stream.take(length.into()).read_to_end(&mut frame).await?;
    }
    Ok(frame)
}

/// Forwards one direction. A connection closed during a cut is dropped with its buffered bytes.
async fn carry(
    mut input: impl AsyncRead + Unpin,
    mut output: OwnedWriteHalf,
    way: Way,
    links: &Links,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let take = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let count @ 1.. = input.read(&mut buffer).await? {
            let chunk = buffer.get(..count).unwrap_or_default().to_vec();
            sender.send((links.arrival(way, count), chunk)).await.map_err(io::Error::other)?;
        }
        if links.is_cut(way) { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    };
    let give = async {
        while let Some((arrival, chunk)) = receiver.recv().await {
            sleep_until(arrival).await;
            links.whole(way).await;
            output.write_all(&chunk).await?;
        }
        output.shutdown().await
    };
    tokio::try_join!(take, give).map(drop)
}
