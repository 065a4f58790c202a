//! The clusters to measure, as the command line names them.

use std::{path::PathBuf, str::FromStr};

use anyhow::{Context, Result, ensure};

use crate::tikv::Protocol;

/// The schemes that precede the endpoints of TiKV's placement driver, or a program to start with
/// `--tikv`.
const TIKV_SCHEMES: [(&str, Protocol); 3] = [
    ("tikv://", Protocol::Raw),
    ("tikv+txn://", Protocol::TwoPhase),
    ("tikv+1pc://", Protocol::OnePhase),
];

/// A column of the table, written as `NAME=ENDPOINT,ENDPOINT` or `NAME=DIRECTORY/PROGRAM`. A scheme
/// such as `tikv://` after the `=` selects TiKV's API.
#[derive(Clone, Debug)]
pub struct Subject {
    pub(crate) name: String,
    pub(crate) source: Source,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Etcd(Vec<String>),
    Tikv(Vec<String>, Protocol),
    Program(PathBuf),
    /// Quorate, started with `--consensus bft`.
    BftProgram(PathBuf),
    TikvProgram(PathBuf, Protocol),
}

impl Subject {
    /// A cluster that is already running. The first endpoint's scheme selects the API.
    pub fn running(name: &str, endpoints: Vec<String>) -> Self {
        let is_first = |scheme| endpoints.first().is_some_and(|first| first.starts_with(scheme));
        let source = match TIKV_SCHEMES.into_iter().find(|(scheme, _)| is_first(*scheme)) {
            Some((scheme, protocol)) => {
                let bare = endpoints.iter().map(|it| it.trim_start_matches(scheme).to_owned());
                Source::Tikv(bare.collect(), protocol)
            }
            None => Source::Etcd(endpoints),
        };
        Self { name: name.into(), source }
    }

    /// Its endpoints; empty for a cluster that is to be started.
    pub fn endpoints(&self) -> &[String] {
        match &self.source {
            Source::Etcd(endpoints) | Source::Tikv(endpoints, _) => endpoints,
            Source::Program(_) | Source::BftProgram(_) | Source::TikvProgram(..) => &[],
        }
    }

    pub(crate) fn is_started(&self) -> bool {
        matches!(self.source, Source::Program(_) | Source::BftProgram(_) | Source::TikvProgram(..))
    }

    pub(crate) fn is_tikv(&self) -> bool {
        matches!(self.source, Source::Tikv(..) | Source::TikvProgram(..))
    }
}

impl FromStr for Subject {
    type Err = crate::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).map_err(|error| crate::Error::Usage(error.into()))
    }
}

impl Subject {
    fn parse(text: &str) -> Result<Self> {
        let (name, value) = text
            .split_once('=')
            .context("a cluster needs a name: NAME=ENDPOINTS or NAME=PROGRAM")?;
        ensure!(!value.is_empty() && !value.ends_with("://"), "{name} has no endpoints");
        ensure!(
            !value.starts_with("tikv")
                || !value.contains("://")
                || TIKV_SCHEMES.iter().any(|(scheme, _)| value.starts_with(scheme)),
            "the scheme for TiKV is tikv://, tikv+txn:// or tikv+1pc://"
        );
        if let Some(path) = value.strip_prefix("bft://") {
            let program = std::fs::canonicalize(path)
                .with_context(|| format!("{path} is not the path of a program"))?;
            return Ok(Self { name: name.into(), source: Source::BftProgram(program) });
        }
        let tikv = TIKV_SCHEMES.into_iter().find(|(scheme, _)| value.starts_with(scheme));
        let bare = tikv.map_or(value, |(scheme, _)| value.trim_start_matches(scheme));
        // TiKV's endpoints may lack a port, and so look like a file's name.
        if bare.contains(':') || (tikv.is_some() && !bare.contains('/')) {
            return Ok(Self::running(name, value.split(',').map(Into::into).collect()));
        }
        let program = std::fs::canonicalize(bare)
            .with_context(|| format!("{bare} is neither HOST:PORT nor the path of a program"))?;
        let source = match tikv {
            Some((_, protocol)) => Source::TikvProgram(program, protocol),
            None => Source::Program(program),
        };
        Ok(Self { name: name.into(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_endpoint_names_the_api() {
        let source = |text: &str| text.parse::<Subject>().unwrap().source;
        let both = || vec!["a:1".to_owned(), "b:2".to_owned()];
        assert_eq!(source("x=a:1,b:2"), Source::Etcd(both()));
        assert_eq!(source("x=tikv://a:1,b:2"), Source::Tikv(both(), Protocol::Raw));
        assert_eq!(
            source("x=tikv+txn://a:1,tikv+txn://b:2"),
            Source::Tikv(both(), Protocol::TwoPhase)
        );
        assert_eq!(source("x=tikv+1pc:///"), Source::TikvProgram("/".into(), Protocol::OnePhase));
        assert_eq!(source("x=bft:///"), Source::BftProgram("/".into()));
        for wrong in
            ["x=", "x=bft://a:1", "x=tikv://", "x=tikv+raw://a:1", "tikv://a:1", "x=tikv://no/such"]
        {
            assert!(wrong.parse::<Subject>().is_err(), "{wrong}");
        }
    }
}
