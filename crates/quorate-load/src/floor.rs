//! What no server can be faster than on this machine: one sync of the disk, and one round trip.

use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    time::Instant,
};

use anyhow::{Context, Result};

use crate::pace::Latencies;

const TRIES: u16 = 500;
const MESSAGE: [u8; 400] = [1; 400];

pub(crate) fn measure(dir: &Path) -> Result<String> {
    let sync_ms = sync_ms(dir).with_context(|| format!("write in {}", dir.display()))?;
    let round_trip_ms = round_trip_ms().context("speak on loopback")?;
    Ok(format!(
        "A write and its sync take {sync_ms} ms here, a round trip on loopback {round_trip_ms} ms (medians)."
    ))
}

/// Into blocks that the file has already, as a log does at its best.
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

fn median_ms(mut work: impl FnMut(u64) -> io::Result<()>) -> io::Result<f64> {
    let latencies = Latencies::new();
    for number in 0..TRIES {
        let begun = Instant::now();
        work(number.into())?;
        latencies.record(begun);
    }
    Ok(latencies.quantile_ms(0.5))
}
