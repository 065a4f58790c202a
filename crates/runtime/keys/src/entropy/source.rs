//! The sources of raw samples.

use std::{
    fmt,
    fs::File,
    io::{self, Read},
    net::TcpStream,
    os::unix::net::UnixStream,
    path::PathBuf,
    str::FromStr,
};

/// A stream of raw bytes. Nothing is sent to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntropySource {
    /// A device, a pipe or a file.
    Path(PathBuf),
    /// `unix://PATH`
    Unix(PathBuf),
    /// `tcp://HOST:PORT`
    Tcp(String),
}

impl FromStr for EntropySource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_port = |it: &str| it.rsplit_once(':').is_some_and(|it| it.1.parse::<u16>().is_ok());
        match text.split_once("://") {
            None if !text.is_empty() => Ok(Self::Path(text.into())),
            Some(("unix", path)) if !path.is_empty() => Ok(Self::Unix(path.into())),
            Some(("tcp", address)) if has_port(address) => Ok(Self::Tcp(address.to_owned())),
            _ => Err("expected a path, unix://PATH or tcp://HOST:PORT".to_owned()),
        }
    }
}

impl fmt::Display for EntropySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp(address) => write!(f, "tcp://{address}"),
        }
    }
}

impl EntropySource {
    /// May wait for ever, as for a pipe without a writer.
    pub(crate) fn open(&self) -> io::Result<Box<dyn Read>> {
        Ok(match self {
            Self::Path(path) => Box::new(File::open(path)?),
            Self::Unix(path) => Box::new(UnixStream::connect(path)?),
            Self::Tcp(address) => Box::new(TcpStream::connect(address)?),
        })
    }

    /// Whether reading uses it up.
    pub(crate) fn is_finite(&self) -> bool {
        matches!(self, Self::Path(path) if path.is_file())
    }
}
