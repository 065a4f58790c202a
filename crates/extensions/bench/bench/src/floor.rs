//! Measures this machine's lower bounds for any server: one disk sync, one round trip, and one call
//! that does nothing.

use std::{
    fmt,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use http::{HeaderName, HeaderValue, Response, header::CONTENT_TYPE};
use quorate_dial::Target;
use tokio::task::JoinSet;

use crate::{
    client::Channel,
    load::{Scope, Workload},
    pace::Latencies,
    processes,
    requests::Asker,
    run,
    writers::Writers,
};

const TRIES: u16 = 500;
const MESSAGE: [u8; 400] = [1; 400];

/// The minimum costs of the parts of a request on this machine. Displayed as two sentences.
#[derive(Clone, Copy, Debug)]
pub struct MachineFloor {
    sync_ms: f64,
    round_trip_ms: f64,
    call_cpu_us: f64,
}

impl MachineFloor {
    pub(crate) async fn measure(dir: &Path) -> Result<Self> {
        Ok(Self {
            sync_ms: sync_ms(dir).with_context(|| format!("write in {}", dir.display()))?,
            round_trip_ms: round_trip_ms().context("measure a round trip on loopback")?,
            call_cpu_us: call_cpu_us().await.context("serve calls on loopback")?,
        })
    }

    /// The figures as a JSON object with the single key `floor`.
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({"floor": {
            "sync_ms": self.sync_ms,
            "round_trip_ms": self.round_trip_ms,
            "call_cpu_us": self.call_cpu_us,
        }})
    }
}

impl fmt::Display for MachineFloor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sync_ms, round_trip_ms, call_cpu_us } = self;
        write!(
            f,
            "A write and its sync take {sync_ms} ms here, a round trip on loopback {round_trip_ms} ms (medians).\nA bare HTTP/2 server takes {call_cpu_us:.1} us of CPU for a put that it only acknowledges."
        )
    }
}

/// Overwrites blocks that are already allocated, which is the best case for a log.
fn sync_ms(dir: &Path) -> io::Result<f64> {
    let mut file = tempfile::tempfile_in(dir)?;
    file.write_all(&MESSAGE.repeat(TRIES.into()))?;
    file.sync_all()?;
    median_ms(|number| {
        file.write_all_at(&MESSAGE, number * MESSAGE.len() as u64)?;
        file.sync_data()
    })
}

fn round_trip_ms() -> io::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    std::thread::spawn(move || io::copy(&mut &far, &mut &far));
    let mut message = MESSAGE;
    median_ms(|_| near.write_all(&message).and_then(|()| near.read_exact(&mut message)))
}

/// Measures with the default hundred clients, and the HTTP/2 library of Quorate's server.
async fn call_cpu_us() -> Result<f64> {
    let load = Workload::parse_all(&["put".into()], "/", Scope::STARTED)?
        .pop()
        .context("there is no load")?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut channels = Vec::new();
    let mut sockets = Vec::new();
    for _ in 0..load.connections() {
        let target = Target::parse(&listener.local_addr()?.to_string(), None)?;
        channels.push(Channel::connect(&target).await?);
        sockets.push(listener.accept()?.0);
    }
    let server = tokio::task::spawn_blocking(move || {
        let before = processes::cpu("thread-self")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            sockets.into_iter().map(acknowledge_all).collect::<JoinSet<_>>().join_all().await
        });
        anyhow::Ok(processes::cpu("thread-self")?.saturating_sub(before))
    });
    let askers = Asker::all(&channels, &load);
    let writers = Writers::default();
    let calls = run::ask(askers, &writers, &load, Duration::from_secs(1)).await?.count();
    drop(channels);
    Ok(server.await??.as_secs_f64() * 1e6 / calls as f64)
}

async fn acknowledge_all(socket: TcpStream) -> Result<()> {
    socket.set_nodelay(true)?;
    socket.set_nonblocking(true)?;
    let mut connection = h2::server::handshake(tokio::net::TcpStream::from_std(socket)?).await?;
    while let Some((mut request, mut reply)) = connection.accept().await.transpose()? {
        tokio::spawn(async move {
            while let Some(data) = request.body_mut().data().await {
                request.body_mut().flow_control().release_capacity(data?.len())?;
            }
            let head = Response::builder().header(CONTENT_TYPE, "application/grpc").body(())?;
            let mut stream = reply.send_response(head, false)?;
            stream.send_data(quorate_dial::grpc::frame(&())?, false)?;
            let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
            anyhow::Ok(stream.send_trailers([status].into_iter().collect())?)
        });
    }
    Ok(())
}

fn median_ms(mut work: impl FnMut(u64) -> io::Result<()>) -> io::Result<f64> {
    let latencies = Latencies::new();
    for number in 0..TRIES {
        let begun = Instant::now();
        work(number.into())?;
        latencies.record(begun);
    }
    Ok(latencies.quantile_ms(0.5))
}
