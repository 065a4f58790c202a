//! Shrinks a failing run by lowering its sizes: duration, faults, clients.
//!
//! A simulator draws everything from one stream, so a smaller size may change the rest of the run.
//! The result is therefore a small run that fails the same check, and not always a part of the
//! first run.

use std::fmt::{self, Write};

use crate::Arguments;

/// The most smaller cases that one call of [`shrink`] runs.
const RUNS_MAX: u32 = 200;

/// A seed with the sizes of its run.
pub trait Case: Clone + 'static {
    /// The sizes that can be lowered, in the order in which they are tried.
    const DIMENSIONS: &'static [Dimension<Self>];

    /// Runs the case, and returns the first check that fails.
    fn failure(&self) -> Option<Failure>;

    /// The command that replays the case, without the options of its sizes.
    fn command(&self) -> String;

    /// The names of the sizes' options, after `others`.
    fn options(others: &[&'static str]) -> Vec<&'static str> {
        others.iter().copied().chain(Self::DIMENSIONS.iter().map(|it| it.option)).collect()
    }

    /// The case with the sizes that `arguments` give. A size cannot exceed the seed's own.
    fn resized(mut self, arguments: &Arguments) -> Result<Self, String> {
        for Dimension { option, min, get, set } in Self::DIMENSIONS {
            let Some(size) = arguments.number(option)? else { continue };
            let max = get(&self);
            if !(*min..=max).contains(&size) {
                return Err(format!("--{option} {size}: this seed allows {min} to {max}"));
            }
            set(&mut self, size);
        }
        Ok(self)
    }
}

/// One size of a [`Case`].
#[derive(Debug)]
pub struct Dimension<C> {
    /// The option that sets it, without the dashes.
    pub option: &'static str,
    /// The smallest size with which the case can run.
    pub min: u64,
    /// Reads the size. `u64::MAX` means unlimited.
    pub get: fn(&C) -> u64,
    /// Changes the size.
    pub set: fn(&mut C, u64),
}

/// The number of times that something may still happen in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota(pub u64);

impl Quota {
    /// The quota of a run that has not been shrunk.
    pub const UNLIMITED: Self = Self(u64::MAX);

    /// Uses one up. False if none is left.
    pub fn take(&mut self) -> bool {
        let is_left = self.0 > 0;
        self.0 -= u64::from(is_left);
        is_left
    }
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The check's name. A smaller case counts only if it fails the same check.
    pub check: String,
    /// The values that the check saw.
    pub detail: String,
}

impl Failure {
    /// Splits a message of the form `check: detail`.
    pub fn from_message(message: &str) -> Self {
        let (check, detail) = message.split_once(": ").unwrap_or((message, ""));
        Self { check: check.to_owned(), detail: detail.to_owned() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.detail)
    }
}

/// The smallest failing case that was found. Its `Display` is the report for the terminal.
#[derive(Clone, Debug)]
pub struct Shrunk<C> {
    /// The case.
    pub case: C,
    /// Its failure.
    pub failure: Failure,
    /// The number of smaller cases that were run.
    pub runs: u32,
}

/// Lowers each size of `case` in turn, until none can be lowered or 200 smaller cases have run.
/// `None` if `case` passes.
pub fn shrink<C: Case>(case: C) -> Option<Shrunk<C>> {
    let mut best = Shrunk { failure: case.failure()?, case, runs: 0 };
    // The number of dimensions in a row that are as low as the other sizes allow.
    let mut settled = 0;
    for dimension in C::DIMENSIONS.iter().cycle() {
        settled = if best.lower(dimension) { 1 } else { settled + 1 };
        if settled == C::DIMENSIONS.len() {
            break;
        }
    }
    Some(best)
}

impl<C: Case> Shrunk<C> {
    /// The command that replays the case.
    pub fn command(&self) -> String {
        let mut command = self.case.command();
        for Dimension { option, get, .. } in C::DIMENSIONS {
            let size = get(&self.case);
            if size < u64::MAX {
                // Writing to a string cannot fail.
                let _ = write!(command, " --{option} {size}");
            }
        }
        command
    }

    /// Searches upwards from the minimum in doubling steps, and bisects below the first size that
    /// fails. Small runs are cheap, and an unlimited size has no middle. True if the size fell.
    fn lower(&mut self, dimension: &Dimension<C>) -> bool {
        let before = (dimension.get)(&self.case);
        let mut low = dimension.min;
        let mut high = before;
        let mut step = 0_u64;
        while low < high && self.runs < RUNS_MAX {
            let size = low + step.min((high - low) / 2);
            let mut case = self.case.clone();
            (dimension.set)(&mut case, size);
            self.runs += 1;
            if let Some(failure) = case.failure().filter(|it| it.check == self.failure.check) {
                (self.case, self.failure, high) = (case, failure, size);
            } else {
                (low, step) = (size + 1, step.saturating_mul(2).max(1));
            }
        }
        high < before
    }
}

impl<C: Case> fmt::Display for Shrunk<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "shrunk in {} runs: {}", self.runs, self.failure)?;
        write!(f, "replay it with: {}", self.command())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails `late` from 700 steps and 3 faults on, and another check with a single step.
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Toy {
        steps: u64,
        faults: u64,
    }

    impl Case for Toy {
        const DIMENSIONS: &'static [Dimension<Self>] = &[
            Dimension { option: "steps", min: 1, get: |it| it.steps, set: |it, to| it.steps = to },
            Dimension {
                option: "faults",
                min: 0,
                get: |it| it.faults,
                set: |it, to| it.faults = to,
            },
        ];

        fn failure(&self) -> Option<Failure> {
            let message = match (self.steps, self.faults) {
                (1, _) => "short: a single step",
                (700.., 3..) => "late: a planted failure",
                _ => return None,
            };
            Some(Failure::from_message(message))
        }

        fn command(&self) -> String {
            "toy".to_owned()
        }
    }

    const WHOLE: Toy = Toy { steps: 5_000, faults: u64::MAX };

    #[test]
    fn smallest_case_of_the_same_check_is_found() {
        let shrunk = shrink(WHOLE).unwrap();
        assert_eq!(shrunk.command(), "toy --steps 700 --faults 3");
        assert_eq!(shrunk.failure.to_string(), "late: a planted failure");
        assert!(shrunk.runs < 50, "{shrunk}");
    }

    #[test]
    fn passing_case_is_not_shrunk() {
        assert!(shrink(Toy { steps: 699, ..WHOLE }).is_none());
    }

    #[test]
    fn sizes_stay_within_the_seeds_own() {
        let resized =
            |size| WHOLE.resized(&Arguments::parse(&["--steps", size], &Toy::options(&[]))?);
        assert_eq!(resized("9"), Ok(Toy { steps: 9, ..WHOLE }));
        assert_eq!(resized("0").unwrap_err(), "--steps 0: this seed allows 1 to 5000");
        assert!(resized("5001").is_err());
    }

    #[test]
    fn quota_runs_out() {
        let mut quota = Quota(2);
        assert_eq!([(); 4].map(|()| quota.take()), [true, true, false, false]);
    }
}
