//! `quorate top`: a live view of a cluster in a terminal.
//!
//! Each endpoint has its own `probe`, so a hung member delays no other. The results make up the
//! `cluster`, which `view` draws. No request needs a leader, and nothing is written.

mod cluster;
mod probe;
#[cfg(test)]
mod tests;
mod view;

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io,
    time::{Duration, Instant},
};

use anyhow::Context;
use clap::Parser;
use quorate_cli_common::{CliError, flags, output, terminal::Screen};
use ratatui::{Terminal, backend::TermionBackend};
use termion::{event::Key, input::TermRead, raw::IntoRawMode, screen::IntoAlternateScreen};
use tokio::{sync::mpsc, task::JoinSet};

use crate::{
    Program,
    args::{Global, coded, syntax},
    client::session::Session,
    exit,
    print::Format,
    signals::StopSignals,
};
use cluster::Cluster;
use probe::{Probe, ProbeResult};

/// The interval between redraws, which is also how soon a resize is noticed.
const DRAW_INTERVAL: Duration = Duration::from_millis(250);
/// The output width without a terminal: enough for all columns.
const PRINTED_COLUMNS: u16 = 240;

/// Watch a cluster live: members, roles, lag, load, latency, network
#[derive(Debug, Parser)]
struct Arguments {
    /// Polling interval
    #[arg(long, default_value = "1s", value_parser = interval)]
    interval: Duration,
    /// Print once after one interval and exit; the default without a terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    global: Global,
}

fn interval(text: &str) -> Result<Duration, String> {
    let is_sensible = |it: &Duration| (100..=3_600_000).contains(&it.as_millis());
    flags::duration(text)
        .ok()
        .filter(is_sensible)
        .ok_or_else(|| "give a time from 100ms to 1h".into())
}

/// The command's grammar: its own flags, and the connection flags of `ctl`.
pub fn grammar() -> clap::Command {
    let hide = |grammar: clap::Command, flag| grammar.mut_arg(flag, |flag| flag.hide(true));
    ["write_out", "hex"]
        .into_iter()
        .fold(syntax::grammar::<Arguments>(), hide)
        .mut_arg("write_out", |flag| flag.env(None))
}

/// Runs until `q` or a signal.
///
/// # Errors
/// No endpoint answers at first; the terminal fails.
pub fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let Arguments { interval, once, mut global } =
        match syntax::parse(grammar().bin_name("quorate top"), arguments) {
            Ok(arguments) => arguments,
            Err(error) => return crate::not_run(Program::Quorate, &error),
        };
    crate::verbs::hints::warn_of_unknown_variables();
    // The probes already show whether a member is alive, and etcd disconnects frequent pingers.
    global.keepalive_time = Duration::ZERO;
    let session = Session::new(Program::Quorate, global, "Password: ")?;
    // One warning now, since later ones would land in the drawn screen.
    session.believe("each endpoint");
    let mut session = session.with_flags(|flags| *flags = flags.clone().unsigned())?;
    session.signer = None;
    if session.format != Format::Simple {
        let name = &session.global.write_out;
        return Err(coded(exit::FEATURE, format!("{name} not supported as output format of top")));
    }
    crate::block_on(Box::pin(async {
        let survey = Survey::begin(session, interval).await?;
        match Screen::of(&io::stdout()) {
            Some(screen) if !once => Ok(show(survey, screen).await.context("use the terminal")?),
            screen => print(survey, screen).await,
        }
    }))
}

/// The running probes and their results.
struct Survey {
    session: Session,
    interval: Duration,
    /// All probes poll at the same instants, since their Raft indexes are compared.
    next_round: Instant,
    probed: BTreeSet<String>,
    probes: JoinSet<(Probe, ProbeResult)>,
    cluster: Cluster,
}

impl Survey {
    /// Returns when the first endpoint has answered.
    async fn begin(session: Session, interval: Duration) -> Result<Self, CliError> {
        let cluster = Cluster::new(session.endpoints());
        let mut survey = Self {
            session,
            interval,
            next_round: Instant::now(),
            probed: BTreeSet::new(),
            probes: JoinSet::new(),
            cluster,
        };
        survey.probe_new_endpoints();
        while survey.cluster.reports().next().is_none() {
            let problems: Vec<_> = survey.cluster.problems().collect();
            if problems.len() == survey.probed.len() {
                return Err(coded(1, problems.join("; ")));
            }
            survey.advance().await?;
        }
        Ok(survey)
    }

    /// Records the next probe result. It is cancellation safe.
    async fn advance(&mut self) -> anyhow::Result<()> {
        let (probe, result) = self.probes.join_next().await.context("no endpoint is given")??;
        self.cluster.note(&probe.endpoint, result, Instant::now());
        if self.cluster.endpoints().contains(&probe.endpoint) {
            while self.next_round < Instant::now() {
                self.next_round += self.interval;
            }
            self.probes.spawn(probe.poll_at(self.next_round));
        } else {
            self.probed.remove(&probe.endpoint);
        }
        self.probe_new_endpoints();
        Ok(())
    }

    fn probe_new_endpoints(&mut self) {
        for endpoint in self.cluster.endpoints() {
            if self.probed.insert(endpoint.clone()) {
                let probe = Probe::new(self.session.clone(), endpoint);
                self.probes.spawn(probe.poll_at(Instant::now()));
            }
        }
    }
}

async fn print(mut survey: Survey, screen: Option<Screen>) -> Result<(), CliError> {
    while !survey.cluster.is_complete() {
        survey.advance().await?;
    }
    let columns = screen.and_then(|screen| screen.columns.try_into().ok());
    Ok(output::line(view::text(&survey.cluster, columns.unwrap_or(PRINTED_COLUMNS)))?)
}

/// Runs the interactive view. The terminal is restored on every return path.
async fn show(mut survey: Survey, screen: Screen) -> anyhow::Result<()> {
    let mut stop = StopSignals::listen()?;
    let mut keys = keys()?;
    let out = io::stdout().into_raw_mode()?.into_alternate_screen()?;
    let mut terminal = Terminal::new(TermionBackend::new(out))?;
    let mut window = view::Window { first_line: 0, has_colour: screen.has_colour };
    let mut samples = tokio::time::interval(survey.interval);
    samples.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        terminal.draw(|frame| window.draw(&survey.cluster, frame.buffer_mut()))?;
        tokio::select! {
            advanced = survey.advance() => advanced?,
            _ = samples.tick() => survey.cluster.sample(),
            () = tokio::time::sleep(DRAW_INTERVAL) => {}
            () = stop.asked() => return Ok(()),
            key = keys.recv() => match key {
                None | Some(Key::Char('q') | Key::Ctrl('c') | Key::Esc) => return Ok(()),
                Some(Key::Down | Key::Char('j')) => window.first_line += 1,
                Some(Key::Up | Key::Char('k')) => window.first_line = window.first_line.saturating_sub(1),
                Some(_) => {}
            },
        }
    }
}

/// Reads keys from the terminal itself, since standard input may have supplied a password.
fn keys() -> io::Result<mpsc::Receiver<Key>> {
    let terminal = termion::get_tty()?;
    let (sender, keys) = mpsc::channel(1);
    let read =
        move || terminal.keys().map_while(Result::ok).try_for_each(|key| sender.blocking_send(key));
    std::thread::Builder::new().name("keys".into()).spawn(read)?;
    Ok(keys)
}
