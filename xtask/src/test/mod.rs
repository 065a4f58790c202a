//! `cargo xtask test`: runs the tests of the workspace or a selection of them, whatever fails, and
//! sums up.
//!
//! Cargo runs one program after the other, and most processors idle while the last test of each
//! ends or waits for a server. So cargo only builds here, and several programs run at once.
//!
//! Any two programs may overlap. Tests bind port 0, with two exceptions: the library's choose ports
//! at loopback addresses that are made from their process id, and `quorate-cli`'s probe for free
//! ports below the ephemeral range. Deadlines are `quorate_test_support::PATIENCE`, which allows
//! for a busy machine.

mod options;
mod programs;
mod selection;
mod summary;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs::{self, File},
    num::NonZero,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use self::{options::Options, programs::Program, selection::Selection, summary::Summary};
use crate::cargo::Metadata;

/// Each program has a thread for each processor already, so more programs would only add load.
const JOBS_MAX: usize = 4;

/// The milliseconds that each program took when it last ran, by its name.
type Times = BTreeMap<String, u128>;

/// Runs the tests that the arguments select.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let options = Options::parse(arguments)?;
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let jobs = options.jobs.map_or(cores.min(JOBS_MAX), NonZero::get);
    let metadata = Metadata::read()?;
    let selection = Selection::new(&options, &metadata.packages)?;
    if selection.targets.is_empty() {
        ensure!(options.changed_since.is_some(), "no test matches this selection");
        println!("no crate with such tests has changed; --changed=COMMIT looks further back");
        return Ok(());
    }
    let mut programs = programs::build(&selection, &options)?;
    let logs = metadata.target_directory.join("test-logs");
    fs::create_dir_all(&logs).with_context(|| format!("create {}", logs.display()))?;
    println!("{} programs, {jobs} at once; output in {}", programs.len(), logs.display());

    let times_path = logs.join("times.json");
    let times = fs::read(&times_path).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let mut known_times: Times = times.unwrap_or_default();
    sort_slowest_first(&mut programs, &known_times);
    let (summary, times) = run_all(programs, jobs, &logs)?;
    // A filter makes a slow program quick.
    if options.names.is_empty() && options.passed_on.is_empty() {
        known_times.extend(times);
        fs::write(times_path, serde_json::to_vec_pretty(&known_times)?)?;
    }
    print!("{}", summary.slowest());
    ensure!(!summary.has_failures(), "{summary}");
    // An option such as `--list` runs no test on purpose.
    ensure!(
        summary.has_passes() || !options.passed_on.is_empty(),
        "no test matches this selection"
    );
    println!("{summary}");
    Ok(())
}

/// A slow program that began last would run alone. Programs of unknown time go first, the largest
/// foremost.
fn sort_slowest_first(programs: &mut [Program], times: &Times) {
    let time = |program: &Program| times.get(&program.name).copied().unwrap_or(u128::MAX);
    programs.sort_by_key(|program| Reverse((time(program), program.weight)));
}

/// A program that has ended.
struct Ended {
    name: String,
    log: PathBuf,
    took: Duration,
    /// An error if it could not be started.
    has_succeeded: Result<bool>,
}

/// Runs `jobs` programs at once, in their order, and prints the whole output of each when it ends.
fn run_all(programs: Vec<Program>, jobs: usize, logs: &Path) -> Result<(Summary, Times)> {
    let mut summary = Summary::default();
    let mut times = Times::new();
    let mut waiting = programs.into_iter();
    let (sender, endings) = mpsc::channel();
    // Even after an error, the scope waits for the programs that run.
    thread::scope(|scope| {
        let mut running = 0;
        loop {
            for program in waiting.by_ref().take(jobs - running) {
                println!("== started {}", program.name);
                let sender = sender.clone();
                scope.spawn(move || sender.send(run_one(program, logs)).is_ok());
                running += 1;
            }
            if running == 0 {
                return Ok((summary, times));
            }
            let Ended { name, log, took, has_succeeded } = endings.recv()?;
            running -= 1;
            let output = has_succeeded.and_then(|it| Ok((it, fs::read(log)?)));
            let (has_succeeded, output) = match output {
                Ok((it, bytes)) => (it, String::from_utf8_lossy(&bytes).into_owned()),
                Err(error) => (false, format!("{error:#}\n")),
            };
            println!("== ended {name}, after {:.1} s\n{output}", took.as_secs_f64());
            summary.add(&name, &output, has_succeeded);
            times.insert(name, took.as_millis());
        }
    })
}

fn run_one(program: Program, logs: &Path) -> Ended {
    let Program { name, mut command, .. } = program;
    let words = name.split(' ').filter(|word| *word != "-p").map(|it| it.trim_start_matches('-'));
    let log = logs.join(words.collect::<Vec<_>>().join("."));
    let began = Instant::now();
    let mut run = || {
        // Not a pipe, which a server that outlives a crashed test would keep open for ever.
        let file = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        let status = command.stdout(file.try_clone()?).stderr(file).status();
        Ok(status.with_context(|| format!("run {name}"))?.success())
    };
    let has_succeeded = run();
    Ended { name, log, took: began.elapsed(), has_succeeded }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn program(name: &str, script: &str, directory: &Path) -> Program {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(directory);
        Program { name: name.to_owned(), command, weight: script.len() as u64 }
    }

    #[test]
    fn programs_overlap_and_all_run_whatever_fails() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert!(Command::new("mkfifo").arg(path.join("pipe")).status().unwrap().success());
        // The first ends only while the last runs.
        let programs = vec![
            program("-p a --lib", "cat pipe >&2", path),
            program("-p b --lib", "exit 101", path),
            Program {
                name: "absent".into(),
                command: Command::new(path.join("absent")),
                weight: 0,
            },
            program("-p c --test it", "echo 'test result: ok. 3 passed;' > pipe", path),
        ];
        let (summary, times) = run_all(programs, 2, path).unwrap();
        assert!(summary.to_string().ends_with("3 passed, 2 failed"), "{summary}");
        assert_eq!(times.len(), 4);
        assert!(fs::read_to_string(path.join("a.lib")).unwrap().contains("3 passed"));
    }

    #[test]
    fn unknown_and_slow_programs_start_first() {
        let scripts = [("quick", "long"), ("small", ""), ("slow", ""), ("large", "long")];
        let mut programs = scripts.map(|(name, script)| program(name, script, Path::new(".")));
        sort_slowest_first(&mut programs, &[("quick".into(), 1), ("slow".into(), 9)].into());
        assert_eq!(programs.map(|program| program.name), ["large", "small", "slow", "quick"]);
    }
}
