//! The server's log: structured lines as etcd writes them.
//!
//! JSON by default, one object a line, with `level`, `ts`, `caller` and `msg` first and then the event's own fields; or, for
//! people, the same parts separated by tabs. Libraries below us speak only when something is wrong, whatever the level.
//! Left out: journald's own protocol (its stderr is read), spans.

mod format;
pub mod names;
mod rate_limit;
mod rotation;
mod timestamp;

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_etcd_api::serve::HTTP2_DEBUG;
use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::{
    Layer, filter::Targets, fmt::MakeWriter, layer::SubscriberExt, util::SubscriberInitExt,
};

use format::ZapFormat;
use rate_limit::RateLimit;
use rotation::RotatedFile;
pub use rotation::Rotation;

/// Where the log goes and how much of it.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The least important level that is written.
    pub level: Level,
    /// JSON or text.
    pub format: LogFormat,
    /// Each gets every line.
    pub outputs: Vec<LogOutput>,
    /// Whether the file among them is rotated.
    pub rotates: bool,
    /// When the file is rotated, and which old files are kept.
    pub rotation: Rotation,
}

impl LogConfig {
    /// # Errors
    /// Rotation is asked for, and it is not clear of which file.
    pub fn check(&self) -> Result<(), String> {
        let files = self.outputs.iter().filter(|it| matches!(it, LogOutput::File(_))).count();
        if self.rotates && files != 1 {
            return Err(format!(
                "--enable-log-rotation needs one file in --log-outputs, which has {files}"
            ));
        }
        Ok(())
    }
}

/// How a line looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For programs.
    Json,
    /// For people.
    Console,
}

/// Where lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Appended to.
    File(PathBuf),
    /// Discarded.
    Nowhere,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            level: Level::INFO,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotates: false,
            rotation: Rotation::default(),
        }
    }
}

/// Sends the log of this process where `config` says, from now on.
///
/// # Errors
/// A file that can't be opened, or a second start.
pub fn start(config: &LogConfig) -> anyhow::Result<()> {
    let outputs = config
        .outputs
        .iter()
        .map(|output| open(output, config))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let ours = LevelFilter::from_level(config.level);
    let others = LevelFilter::WARN.min(ours);
    let debugs_http2 = std::env::var("GODEBUG").is_ok_and(|all| all.contains("http2debug=2"));
    let targets = Targets::new()
        .with_default(others)
        .with_target("quorate", ours)
        .with_target(HTTP2_DEBUG, debugs_http2.then_some(Level::TRACE))
        // What it warns of is what strangers do, a line each time.
        .with_target("h2", LevelFilter::ERROR.min(ours));
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .event_format(ZapFormat { format: config.format, limit: RateLimit::default() })
        .fmt_fields(format::NoFields)
        .with_writer(Writers { outputs: Mutex::new(outputs) })
        .with_filter(targets);
    tracing_subscriber::registry().with(lines).try_init().context("start the log")
}

/// One open output.
#[derive(Debug)]
enum Output {
    Stderr,
    Stdout,
    File(File),
    Rotated(RotatedFile),
    Nowhere,
}

fn open(output: &LogOutput, config: &LogConfig) -> anyhow::Result<Output> {
    Ok(match output {
        LogOutput::Stderr => Output::Stderr,
        LogOutput::Stdout => Output::Stdout,
        LogOutput::Nowhere => Output::Nowhere,
        LogOutput::File(path) => {
            let file = OpenOptions::new().create(true).append(true).open(path);
            let file = file.with_context(|| format!("--log-outputs {}", path.display()))?;
            if config.rotates {
                Output::Rotated(RotatedFile::new(file, path, config.rotation))
            } else {
                Output::File(file)
            }
        }
    })
}

/// All outputs; a line goes to each as one write.
#[derive(Debug)]
struct Writers {
    outputs: Mutex<Vec<Output>>,
}

impl<'a> MakeWriter<'a> for Writers {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

impl Write for &Writers {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in self.outputs.lock().iter_mut() {
            // An output that fails must not silence the others, and there is no better place to complain.
            let _ = match output {
                Output::Stderr => io::stderr().lock().write_all(line),
                Output::Stdout => io::stdout().lock().write_all(line),
                Output::File(file) => file.write_all(line),
                Output::Rotated(file) => file.write_line(line),
                Output::Nowhere => Ok(()),
            };
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
