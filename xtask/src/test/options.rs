//! The command line of `cargo xtask test`.

use std::num::NonZero;

use anyhow::{Context, Result, bail, ensure};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    /// The crates whose tests run, beside the changed ones.
    pub(super) packages: Vec<String>,
    /// The crates that differ from this commit are selected.
    pub(super) changed_since: Option<String>,
    /// A test runs if its name contains one of these.
    pub(super) names: Vec<String>,
    /// The share of the campaigns that run in full, as `PART/PARTS`.
    pub(super) campaigns: Option<String>,
    pub(super) jobs: Option<NonZero<usize>>,
    /// The options for the test programs.
    pub(super) passed_on: Vec<String>,
}

impl Options {
    pub(super) fn parse(arguments: &[String]) -> Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter().cloned();
        while let Some(argument) = arguments.next() {
            let (option, value) = match argument.split_once('=') {
                Some((option, value)) => (option, Some(value.to_owned())),
                None => (argument.as_str(), None),
            };
            match option {
                "--" => options.passed_on.extend(arguments.by_ref()),
                "-p" | "--package" => {
                    let name = value.or_else(|| arguments.next());
                    options.packages.push(name.context("-p takes the name of a crate")?);
                }
                "--changed" => options.changed_since = value.or(Some("HEAD".to_owned())),
                "--campaigns" => options.campaigns = Some(campaign_share(value)?),
                "--jobs" => {
                    let jobs = value.and_then(|count| count.parse().ok());
                    options.jobs = Some(jobs.context("--jobs=N takes a positive number")?);
                }
                // Its value would be taken for the name of a test.
                "--skip" | "--test-threads" | "--format" | "--color" if value.is_none() => {
                    let Some(value) = arguments.next() else { bail!("{option} takes a value") };
                    options.passed_on.push(format!("{option}={value}"));
                }
                _ if option.starts_with('-') => options.passed_on.push(argument),
                _ => options.names.push(argument),
            }
        }
        Ok(options)
    }
}

fn campaign_share(value: Option<String>) -> Result<String> {
    let share = value.unwrap_or_else(|| "0/1".to_owned());
    let is_valid = share.split_once('/').is_some_and(|(part, parts)| {
        part.parse::<u64>().is_ok() && parts.parse::<NonZero<u64>>().is_ok()
    });
    ensure!(is_valid, "--campaigns takes PART/PARTS, such as --campaigns=3/8, and not {share:?}");
    Ok(share)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn crates_names_and_options_of_the_programs_are_told_apart() {
        let options = parse("-p a lease --package=b --skip slow --exact -- --changed").unwrap();
        assert_eq!(options.packages, ["a", "b"]);
        assert_eq!(options.names, ["lease"]);
        assert_eq!(options.passed_on, ["--skip=slow", "--exact", "--changed"]);
        assert_eq!(options.changed_since, None);
    }

    #[test]
    fn option_with_its_value_leaves_the_next_word_a_name() {
        assert_eq!(parse("--skip=slow lease").unwrap().names, ["lease"]);
    }

    #[test]
    fn optional_values_have_defaults() {
        assert_eq!(parse("--changed").unwrap().changed_since.unwrap(), "HEAD");
        assert_eq!(parse("--changed=main").unwrap().changed_since.unwrap(), "main");
        assert_eq!(parse("--campaigns").unwrap().campaigns.unwrap(), "0/1");
        assert_eq!(parse("--campaigns=11/8").unwrap().campaigns.unwrap(), "11/8");
        assert_eq!(parse("--jobs=3").unwrap().jobs.unwrap().get(), 3);
    }

    #[test]
    fn bad_values_are_refused() {
        for line in ["--campaigns=1/0", "--campaigns=a/2", "--jobs=0", "--jobs", "-p", "--skip"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
