//! Adds `--consensus accountable` to a server: the thread `accountant` with its journal, the
//! screening of peers' messages, and the answers to `quorate ctl audit`.

mod accounting;
mod codes;

use std::{sync::Arc, thread::JoinHandle};

use quorate_assembly::{Extension, Member, MemberPart, StopStage, Stopping};
use quorate_daemon::{
    DaemonExtension, OpenedMember, consensus::ConsensusMode, flags::Settings, server,
};
use quorate_duties::codes::CodeList;
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::ServerConfig;

use crate::accounting::{Accounting, metrics::AccountMetrics};

/// The extension `accountable`.
#[derive(Debug)]
pub struct Accountable;

impl Extension for Accountable {
    fn name(&self) -> &'static str {
        "accountable"
    }

    fn prepare_member(&self, config: &mut ServerConfig) -> anyhow::Result<()> {
        // Also a plain member needs the mode, to recognise the entries that it must stop at.
        config.account_mode = Some(quorate_accountable_member::ACCOUNT_MODE);
        if is_on(config) { accounting::verify_journal(&config.data_dir) } else { Ok(()) }
    }
}

impl DaemonExtension for Accountable {
    fn finding_codes(&self) -> &'static [CodeList] {
        &[codes::ALL]
    }

    fn finish_settings(&self, settings: &mut Settings) -> Result<(), String> {
        settings.server.is_accountable = settings.consensus == ConsensusMode::Accountable;
        Ok(())
    }

    fn prepare_process(&self, settings: &Settings) -> anyhow::Result<()> {
        if is_on(&settings.server) { accounting::check_settings(&settings.server) } else { Ok(()) }
    }

    fn register_metrics(&self, metrics: &Metrics) {
        metrics.registry.group::<AccountMetrics>();
    }

    fn before_consensus(&self, member: &mut OpenedMember<'_>) -> anyhow::Result<()> {
        let keys = member.settings.signing_keys.as_ref();
        let Some(keys) = keys.filter(|_| is_on(&member.process.config)) else { return Ok(()) };
        let accounting = Accounting::open(member.handle, &member.process.metrics, keys)?;
        member.peers.intercept(Arc::clone(&accounting.inbox) as _);
        let driven = Arc::clone(&accounting);
        let thread = Some(server::spawn(member.exit, "accountant", move || driven.drive())?);
        member.parts.push(Box::new(AccountantPart { accounting, thread }));
        Ok(())
    }

    fn before_ports(&self, member: &mut Member, _: &Settings) -> anyhow::Result<()> {
        let console = quorate_console_daemon::console_of(member);
        if let Some((console, AccountantPart { accounting, .. })) = console.zip(member.part()) {
            console.attach_consensus(Arc::clone(accounting) as _);
        }
        Ok(())
    }
}

fn is_on(config: &ServerConfig) -> bool {
    config.is_accountable
}

/// A member's accountant, and its thread until that has stopped.
#[derive(Debug)]
struct AccountantPart {
    accounting: Arc<Accounting>,
    thread: Option<JoinHandle<()>>,
}

impl MemberPart for AccountantPart {
    fn stop<'a>(&'a mut self, stage: StopStage, _: &'a dyn Fn(&'static str)) -> Stopping<'a> {
        // Raft needs signed votes until it has handed over its leadership.
        let thread = self.thread.take_if(|_| stage == StopStage::ConsensusStopped);
        Box::pin(std::future::ready(thread.is_none_or(|thread| {
            self.accounting.stop();
            thread.join().is_ok()
        })))
    }
}
