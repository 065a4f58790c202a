//! The runner of seeds, and the options that select its work.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Mutex, PoisonError},
};

use crate::Arguments;

/// `--threads` is capped at this.
const THREADS_MAX: usize = 64;

/// The body of one thread of [`Seeds::run`].
pub type Worker<'a> = &'a (dyn Fn() + Sync);

/// The seeds to run: `count` consecutive ones from `first`, and then those of `also`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seeds {
    /// `--first-seed`.
    pub first: u64,
    /// `--seeds`.
    pub count: u64,
    also: Vec<u64>,
    threads: usize,
}

impl Seeds {
    /// The options that [`parse`](Self::parse) reads.
    pub const OPTIONS: [&str; 4] = ["seeds", "first-seed", "also", "threads"];

    /// Parses the options; `count` is the default of `--seeds`. `read` gets the path of `--also`: a
    /// file with one seed a line, in which `#` begins a comment.
    pub fn parse(
        arguments: &Arguments,
        count: u64,
        read: impl FnOnce(&str) -> io::Result<String>,
    ) -> Result<Self, String> {
        let mut also = Vec::new();
        if let Some(path) = arguments.text("also") {
            let text = read(path).map_err(|error| format!("{path}: {error}"))?;
            let words = text.lines().filter_map(|line| line.split('#').next()).map(str::trim);
            for word in words.filter(|word| !word.is_empty()) {
                also.push(word.parse().map_err(|_| format!("{path}: {word} is not a seed"))?);
            }
        }
        Ok(Self {
            first: arguments.number_or("first-seed", 0)?,
            count: arguments.number_or("seeds", count)?,
            also,
            threads: arguments.number_or("threads", 1)?.clamp(1, THREADS_MAX),
        })
    }

    /// All seeds, in the order in which they start.
    pub fn all(&self) -> impl Iterator<Item = u64> {
        (0..self.count).map(|nth| self.first.wrapping_add(nth)).chain(self.also.iter().copied())
    }

    /// Runs `simulate` for each seed, and passes each result to `collect`. With several threads,
    /// the results come in any order.
    ///
    /// `spawn` must run each worker on its own thread, and wait for all of them.
    pub fn run<T>(
        &self,
        simulate: impl Fn(u64) -> T + Sync,
        collect: impl FnMut(u64, T) + Send,
        spawn: impl FnOnce(&[Worker<'_>]),
    ) {
        let seeds = Mutex::new(self.all());
        let collect = Mutex::new(collect);
        let next = || seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
        let worker: Worker<'_> = &|| {
            while let Some(seed) = next() {
                let result = simulate(seed);
                collect.lock().unwrap_or_else(PoisonError::into_inner)(seed, result);
            }
        };
        spawn(&vec![worker; self.threads]);
    }
}

/// The content of `--hashes FILE`: a line for each seed, ascending, with its run's hash in
/// hexadecimal. Every build of a simulator must write the same.
#[derive(Clone, Debug, Default)]
pub struct Hashes<H>(pub BTreeMap<u64, H>);

impl<H: fmt::LowerHex> fmt::Display for Hashes<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = 2 * size_of::<H>();
        self.0.iter().try_for_each(|(seed, hash)| writeln!(f, "{seed} {hash:0digits$x}"))
    }
}

/// `--parts N --part K`: every `N`th item of a list, from the `K`th on. A larger `K` wraps around.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    parts: usize,
    part: usize,
}

impl Part {
    /// The options that [`parse`](Self::parse) reads.
    pub const OPTIONS: [&str; 2] = ["parts", "part"];

    /// Parses the options. The default is the whole list.
    pub fn parse(arguments: &Arguments) -> Result<Self, String> {
        let parts = arguments.number_or("parts", 1_usize)?.max(1);
        let part = arguments.number_or("part", 0_u64)? % parts as u64;
        Ok(Self { parts, part: usize::try_from(part).unwrap_or(0) })
    }

    /// This part of `items`.
    pub fn of<I: IntoIterator>(self, items: I) -> impl Iterator<Item = I::Item> {
        items.into_iter().skip(self.part).step_by(self.parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(words: &[&str], file: &str) -> Result<Seeds, String> {
        Seeds::parse(&Arguments::parse(words, &Seeds::OPTIONS)?, 3, |_| Ok(file.to_owned()))
    }

    #[test]
    fn each_seed_runs_once_on_any_number_of_threads() {
        let words = ["--first-seed", "10", "--also", "f", "--threads", "4"];
        let seeds = seeds(&words, "# old\n7  # why\n\n").unwrap();
        let mut results = Vec::new();
        let spawn = |workers: &[Worker<'_>]| {
            assert_eq!(workers.len(), 4);
            std::thread::scope(|scope| workers.iter().for_each(|it| drop(scope.spawn(it))));
        };
        seeds.run(|seed| 2 * seed, |seed, result| results.push((seed, result)), spawn);
        results.sort_unstable();
        assert_eq!(results, [(7, 14), (10, 20), (11, 22), (12, 24)]);
    }

    #[test]
    fn bad_line_of_a_seed_file_is_named() {
        assert_eq!(seeds(&["--also", "f"], "1\nx\n").unwrap_err(), "f: x is not a seed");
    }

    #[test]
    fn hashes_are_sorted_and_padded() {
        assert_eq!(Hashes([(9, 0xab_u16), (2, 1)].into()).to_string(), "2 0001\n9 00ab\n");
    }

    #[test]
    fn part_wraps_around() {
        let arguments = Arguments::parse(&["--parts", "3", "--part", "4"], &Part::OPTIONS).unwrap();
        assert!(Part::parse(&arguments).unwrap().of(0..8).eq([1, 4, 7]));
    }
}
