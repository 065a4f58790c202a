//! Quorate's engine beside RocksDB's `db_bench` and the crate `lsm-tree`, under the same loads.
//!
//! Keys have 24 bytes and values 16. There is no log and no compression; memtable, block cache and
//! files have 16 MiB each, and filters 10 bits a key. Writes come in batches of 100, and end with a
//! flush and all compaction that is due. Each load is a process of its own that starts with a cold
//! block cache. Its CPU time (user and system, all threads) and the bytes that it passed to
//! `write` are taken from Linux's `/proc`. Reads and seeks are a tenth as many as the keys.
//!
//! usage: cargo run --release --features lsm-tree --bin engine -- DIRECTORY [KEYS [ENGINE...]]
//!
//! ENGINE is `quorate`, `rocksdb` (needs `db_bench`, from Debian's `rocksdb-tools`) or `lsm-tree`.
//! With `DIRECTORY --large GIB` it times Quorate's opening and clearing of a large store instead.

#[cfg(feature = "lsm-tree")]
mod lsm_tree;
mod ours;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

type Outcome<T> = Result<T, Box<dyn Error>>;
type Pair = ([u8; 24], [u8; 16]);

const LOADS: [&str; 4] = ["fillrandom", "overwrite", "readrandom", "seekrandom"];
const BATCH: u64 = 100;
const SIZE_BYTES: usize = 16 << 20;
/// The unit of CPU time in `/proc`.
const TICK_SECONDS: f64 = 0.01;

trait Subject {
    fn write(&mut self, pairs: &[Pair]) -> Outcome<()>;
    /// Flushes, and compacts until nothing is due.
    fn flush_and_compact(&mut self) -> Outcome<()>;
    /// Whether the key is there, by a lookup.
    fn get(&self, key: &[u8]) -> Outcome<bool>;
    /// The same by the first pair of a scan.
    fn seek(&self, key: &[u8]) -> Outcome<bool>;
}

fn main() -> Outcome<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--one", engine, load, dir, keys] => run_load(engine, load, Path::new(dir), keys.parse()?),
        [dir, "--large", gib] => ours::large(&Path::new(dir).join("large"), gib.parse()?),
        [dir] => compare(dir, 1_000_000, &[]),
        [dir, keys, ref engines @ ..] => compare(dir, keys.parse()?, engines),
        [] => Err("usage: engine DIRECTORY [KEYS [ENGINE...]]".into()),
    }
}

fn is_write(load: &str) -> bool {
    LOADS[..2].contains(&load)
}

fn operations(load: &str, keys: u64) -> u64 {
    if is_write(load) { keys } else { keys / 10 }
}

fn compare(dir: &str, keys: u64, engines: &[&str]) -> Outcome<()> {
    println!("| Engine | Load | CPU µs an operation | written for each byte | peak MB | found |");
    println!("|---|---|---|---|---|---|");
    fs::create_dir_all(dir)?;
    for engine in if engines.is_empty() { &["quorate", "rocksdb", "lsm-tree"] } else { engines } {
        let dir = PathBuf::from(dir).join(engine);
        // Fails if the directory exists, since it is removed at the end.
        fs::create_dir(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        for load in LOADS {
            let command = if *engine == "rocksdb" {
                db_bench(load, &dir, keys)
            } else {
                let mut command = Command::new(env::current_exe()?);
                command.args(["--one", engine, load]).arg(&dir).arg(keys.to_string());
                command
            };
            let before = children_usage()?;
            let count = operations(load, keys) as f64;
            let (peak_kib, output) = run_child(command)?;
            let after = children_usage()?;
            let micros = (after.0 - before.0) as f64 * TICK_SECONDS * 1e6 / count;
            let (written, found) = if is_write(load) {
                (format!("{:.2}", (after.1 - before.1) as f64 / (count * 40.0)), String::new())
            } else {
                (String::new(), format!("{:.1} %", 100.0 * found(&output)? / count))
            };
            let peak = peak_kib * 1024 / 1_000_000;
            println!("| {engine} | {load} | {micros:.2} | {written} | {peak} | {found} |");
        }
        fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

fn db_bench(load: &str, dir: &Path, keys: u64) -> Command {
    let mut command = Command::new("db_bench");
    let seed = 1 + LOADS.iter().position(|other| *other == load).unwrap_or(0);
    let then = if is_write(load) { ",flush,waitforcompaction" } else { "" };
    command.arg(format!("--db={}", dir.display())).args([
        format!("--benchmarks={load}{then}"),
        format!("--use_existing_db={}", load != LOADS[0]),
        format!("--num={keys}"),
        format!("--reads={}", operations(load, keys)),
        format!("--seed={}", 1000 * seed),
        format!("--batch_size={BATCH}"),
        format!("--write_buffer_size={SIZE_BYTES}"),
        format!("--cache_size={SIZE_BYTES}"),
        format!("--target_file_size_base={SIZE_BYTES}"),
        format!("--max_bytes_for_level_base={}", 4 * SIZE_BYTES),
    ]);
    command.args(["--key_size=24", "--value_size=16", "--disable_wal=1", "--bloom_bits=10"]);
    command.args(["--compression_type=none", "--level_compaction_dynamic_level_bytes=1"]);
    command.stderr(Stdio::null());
    command
}

/// The N of "(N of M found)".
fn found(output: &str) -> Outcome<f64> {
    let line = output.lines().find(|line| line.contains(" found)")).ok_or("no count of keys")?;
    Ok(line.rsplit('(').next().and_then(|rest| rest.split(' ').next()).unwrap_or("").parse()?)
}

/// Runs a command that prints little. Gives its peak memory in KiB, and its output.
fn run_child(mut command: Command) -> Outcome<(u64, String)> {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("{:?}: {error}", command.get_program()))?;
    let mut peak_kib = 0;
    while child.try_wait()?.is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id()))?;
        peak_kib = field(&status, "VmHWM:").unwrap_or(peak_kib);
        thread::sleep(Duration::from_millis(20));
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", output.status).into());
    }
    Ok((peak_kib, String::from_utf8(output.stdout)?))
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// CPU ticks and written bytes of all children that have ended.
fn children_usage() -> Outcome<(u64, u64)> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    let ticks = fields.skip(13).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok((ticks, field(&fs::read_to_string("/proc/self/io")?, "wchar:").ok_or("no wchar")?))
}

fn run_load(engine: &str, load: &str, dir: &Path, keys: u64) -> Outcome<()> {
    let mut subject: Box<dyn Subject> = match engine {
        "quorate" => Box::new(ours::open(dir)?),
        #[cfg(feature = "lsm-tree")]
        "lsm-tree" => Box::new(lsm_tree::open(dir)?),
        _ => return Err(format!("this build has no engine {engine}").into()),
    };
    let mut random = fastrand::Rng::with_seed(load.bytes().map(u64::from).sum());
    // As `db_bench` makes them: a big-endian number, padded with the digit 0.
    let mut pair = || {
        let mut key = [b'0'; 24];
        key[..8].copy_from_slice(&random.u64(..keys).to_be_bytes());
        (key, random.u128(..).to_le_bytes())
    };
    let count = operations(load, keys);
    if is_write(load) {
        for _ in 0..count / BATCH {
            subject.write(&[(); BATCH as usize].map(|()| pair()))?;
        }
        return subject.flush_and_compact();
    }
    let mut found = 0;
    for _ in 0..count {
        let (key, _) = pair();
        found +=
            u64::from(if load == LOADS[2] { subject.get(&key)? } else { subject.seek(&key)? });
    }
    println!("({found} of {count} found)");
    Ok(())
}
