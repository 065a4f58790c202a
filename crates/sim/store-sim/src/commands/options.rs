//! Options on the command line, as `--name value`.

use std::collections::BTreeMap;

use super::Outcome;

pub(super) struct Options<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Options<'a> {
    pub(super) fn parse(arguments: &'a [String], known: &[&str]) -> Outcome<Self> {
        let mut options = BTreeMap::new();
        let mut rest = arguments.iter();
        while let Some(name) = rest.next() {
            let bare = name.strip_prefix("--").filter(|bare| known.contains(bare));
            let bare = bare.ok_or_else(|| format!("unknown option {name}; known: {known:?}"))?;
            let value = rest.next().ok_or_else(|| format!("{name} needs a value"))?;
            options.insert(bare, value.as_str());
        }
        Ok(Self(options))
    }

    pub(super) fn text(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).copied()
    }

    pub(super) fn number(&self, name: &str, default: u64) -> Outcome<u64> {
        let Some(text) = self.text(name) else { return Ok(default) };
        Ok(text.parse().map_err(|_| format!("--{name} {text}: not a number"))?)
    }
}
