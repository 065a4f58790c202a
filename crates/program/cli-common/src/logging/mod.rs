//! The server's log: structured lines as etcd writes them.
//!
//! The default is JSON, one object a line, with `level`, `ts`, `caller` and `msg` first and then
//! the event's own fields. The console format has the same parts, separated by tabs. Third-party
//! libraries log only warnings and errors, at any level. Left out: journald's own protocol (it
//! reads stderr), spans.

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
use quorate_rpc::server::HTTP2_DEBUG;
use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::{
    Layer, filter::Targets, fmt::MakeWriter, layer::SubscriberExt, util::SubscriberInitExt,
};

use format::ZapFormat;
use rate_limit::RateLimit;
use rotation::RotatedFile;
pub use rotation::Rotation;

/// The log's outputs, level and format.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The least important level that is written.
    pub level: Level,
    /// JSON or text.
    pub format: LogFormat,
    /// The outputs; each gets every line.
    pub outputs: Vec<LogOutput>,
    /// Whether the file among them is rotated.
    pub rotates: bool,
    /// When the file is rotated, and which old files are kept.
    pub rotation: Rotation,
}

impl LogConfig {
    /// # Errors
    /// Rotation is enabled, and the outputs do not have exactly one file.
    pub fn check(&self) -> Result<(), String> {
        let files = self.outputs.iter().filter(|it| matches!(it, LogOutput::File(_))).count();
        if self.rotates && files != 1 {
            return Err(format!(
                "--enable-log-rotation needs one file in --log-outputs, which has {files}"
            ));
        }
        Ok(())
    }

    /// Looks at the files among the outputs, without creating one.
    ///
    /// # Errors
    /// One cannot be opened, or its directory is missing.
    pub fn check_files(&self) -> anyhow::Result<()> {
        for output in &self.outputs {
            let LogOutput::File(path) = output else { continue };
            let found = if path.is_file() || path.is_dir() {
                OpenOptions::new().append(true).open(path).map(drop)
            } else {
                path.with_file_name(".").metadata().map(drop)
            };
            found.with_context(|| format!("--log-outputs {}", path.display()))?;
        }
        Ok(())
    }
}

/// The format of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For programs.
    Json,
    /// For people.
    Console,
}

/// An output of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, opened for appending.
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

/// Installs this process's logger.
///
/// # Errors
/// A file cannot be opened, or a logger is already installed.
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
        // It warns of each protocol error of a client, which would flood the log.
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
            // A failing output must not silence the others, and its error cannot be reported
            // anywhere.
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
