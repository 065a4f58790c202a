//! Adds the web console to a server: the flag `--enable-console`, the pages under `/ui`, and the log
//! of events. It shows the parts that other extensions have started.

use std::sync::Arc;

use anyhow::Context;
use quorate_advice_daemon::AdviserPart;
use quorate_assembly::{Attachments, Extension, Member, Process};
use quorate_console::{
    BftConsole, Console, ConsoleStore, ConsoleStoreSource, EventLog, SettingInForce,
};
use quorate_daemon::{
    DaemonExtension, OtherMember,
    flags::{
        EffectiveSetting, Settings,
        table::{Flag, Modes, Protects, Topic, set_bool, switch},
    },
};
use quorate_duties::FindingChange;
use quorate_etcd_api::{ConsolePages, metrics::Metrics};
use quorate_etcd_server::ExtensionConfig;
use quorate_tikv_daemon::{Backends, Regions, StorePart};

const FLAGS: &[Flag] = &[switch(
    "enable-console",
    "'true'",
    Modes::ALL,
    Protects::Access,
    |draft, value| set_bool(&mut draft.extensions.edit::<Enabled>().0, value),
    "Serve the web console under /ui, wherever the JSON gateway is served.",
)
.own()];

/// The value of `--enable-console`.
#[derive(Clone, Debug)]
struct Enabled(bool);

impl Default for Enabled {
    fn default() -> Self {
        Self(true)
    }
}

impl ExtensionConfig for Enabled {}

/// The extension `console`.
#[derive(Debug)]
pub struct WebConsole;

impl Extension for WebConsole {
    fn name(&self) -> &'static str {
        "console"
    }

    fn observe_findings(&self, metrics: &Metrics, changes: &[FindingChange]) {
        let events = EventLog::of(metrics);
        for change in changes {
            events.note_finding(change);
        }
        events.note_backups(metrics);
    }
}

impl DaemonExtension for WebConsole {
    fn flags(&self) -> &'static [Topic] {
        &[Topic { rank: 80, heading: "Client services", flags: FLAGS }]
    }

    fn before_ports(&self, member: &mut Member, settings: &Settings) -> anyhow::Result<()> {
        let Some(shown) = shown_settings(settings) else { return Ok(()) };
        let Process { config, metrics, .. } = &member.process;
        let console = Console::open(&member.handle, metrics, config, &shown);
        if let Some(AdviserPart(adviser)) = member.part() {
            console.attach_adviser(Arc::clone(adviser));
        }
        if let Some(StorePart { regions, .. }) = member.part() {
            console.attach_store(Arc::new(StoreSource(regions.clone())));
        }
        member.attachments.layers.insert(Arc::clone(&console));
        attach(&mut member.attachments, console, Console::tick);
        Ok(())
    }

    fn join_other_mode(&self, member: &mut OtherMember<'_>) -> anyhow::Result<()> {
        let Some(shown) = shown_settings(member.settings) else { return Ok(()) };
        let Process { config, metrics, .. } = member.process;
        let handle = member.handle.downcast_ref().context("this mode has no console")?;
        let console = BftConsole::open(handle, metrics, config, &shown);
        attach(&mut member.attachments, console, BftConsole::tick);
        Ok(())
    }

    fn announce_demo(&self, endpoint: &str, _: bool) -> Option<String> {
        Some(format!("console http://{endpoint}/ui"))
    }
}

/// The console of `member`, unless it is disabled.
pub fn console_of(member: &Member) -> Option<&Arc<Console>> {
    member.attachments.layers.get()
}

fn attach<C: ConsolePages + 'static>(attachments: &mut Attachments, console: Arc<C>, tick: fn(&C)) {
    attachments.layers.insert::<Arc<dyn ConsolePages>>(Arc::clone(&console) as _);
    attachments.tickers.push(Arc::new(move || tick(&console)));
}

/// The rows of the Settings page; `None` if the console is disabled.
fn shown_settings(settings: &Settings) -> Option<Vec<SettingInForce>> {
    let Enabled(is_enabled) = settings.server.extensions.of();
    let row = |EffectiveSetting { name, value, origin, help }| SettingInForce {
        name,
        value,
        origin,
        help,
    };
    is_enabled.then(|| settings.effective.iter().cloned().map(row).collect())
}

/// The member's store without its access control: the console applies etcd's users and permissions
/// itself.
#[derive(Debug)]
struct StoreSource(Regions);

impl ConsoleStoreSource for StoreSource {
    fn store(&self) -> Result<ConsoleStore, String> {
        let Backends { agent, pd, regions, .. } = self.0.open_store()?;
        Ok(ConsoleStore { agent: Arc::clone(agent), pd: Arc::clone(pd), tikv: Arc::clone(regions) })
    }
}
