//! Options on the command line, as `--name value`.

use std::{collections::BTreeMap, fmt::Debug, str::FromStr};

/// The options of a subcommand, by name without the dashes. Errors are messages for the terminal.
#[derive(Clone, Debug)]
pub struct Arguments(BTreeMap<String, String>);

impl Arguments {
    /// Parses `words`. Every name must be one of `known`; a repeated option keeps its last value.
    pub fn parse(words: &[impl AsRef<str>], known: &[&str]) -> Result<Self, String> {
        let mut options = BTreeMap::new();
        let mut words = words.iter().map(AsRef::as_ref);
        while let Some(name) = words.next() {
            let bare = name.strip_prefix("--").filter(|bare| known.contains(bare));
            let bare = bare.ok_or_else(|| format!("unknown option {name}; known: {known:?}"))?;
            let value = words.next().ok_or_else(|| format!("{name} needs a value"))?;
            options.insert(bare.to_owned(), value.to_owned());
        }
        Ok(Self(options))
    }

    /// The value of an option.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value of a numeric option.
    pub fn number(&self, name: &str) -> Result<Option<u64>, String> {
        self.text(name).map(|text| parse_number(name, text)).transpose()
    }

    /// The value of a numeric option of any width, or `default`.
    pub fn number_or<N: FromStr>(&self, name: &str, default: N) -> Result<N, String> {
        self.text(name).map_or(Ok(default), |text| parse_number(name, text))
    }

    /// The one of `choices` whose `Debug` text is the option's value.
    pub fn choice<T: Debug + Copy>(&self, name: &str, choices: &[T]) -> Result<Option<T>, String> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let found = choices.iter().copied().find(|choice| format!("{choice:?}") == text);
        found.map(Some).ok_or_else(|| format!("--{name} {text}: not one of {choices:?}"))
    }
}

fn parse_number<N: FromStr>(name: &str, text: &str) -> Result<N, String> {
    text.parse().map_err(|_| format!("--{name} {text}: not a number in range"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_typed() {
        let arguments = Arguments::parse(&["--a", "1", "--a", "300", "--b", "true"], &["a", "b"]);
        let arguments = arguments.unwrap();
        assert_eq!((arguments.number("a"), arguments.number("c")), (Ok(Some(300)), Ok(None)));
        assert_eq!(arguments.choice("b", &[false, true]), Ok(Some(true)));
        assert_eq!(arguments.number_or("c", 7_u8), Ok(7));
        assert_eq!(arguments.number_or("a", 7_u8).unwrap_err(), "--a 300: not a number in range");
        assert_eq!(arguments.choice("a", &[1, 2]).unwrap_err(), "--a 300: not one of [1, 2]");
    }

    #[test]
    fn unknown_or_incomplete_options_are_refused() {
        let error = |words: &[&str]| Arguments::parse(words, &["a"]).unwrap_err();
        assert_eq!(error(&["--b", "1"]), r#"unknown option --b; known: ["a"]"#);
        assert_eq!(error(&["--a"]), "--a needs a value");
    }
}
