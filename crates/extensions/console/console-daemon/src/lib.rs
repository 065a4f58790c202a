//! Adds the web console to a server: the flag `--enable-console`, the pages under `/ui`, and the log
//! of events. It shows the views that other extensions have attached.

use std::sync::Arc;

use quorate_assembly::{Extension, Member, Process};
use quorate_console::{Console, ConsoleSettings, EventLog, SettingInForce};
use quorate_daemon::{
    DaemonExtension, OtherMember, demo,
    flags::{
        EffectiveSetting, Settings,
        table::{Flag, Modes, Protects, Topic, set_bool, switch},
    },
};
use quorate_duties::FindingChange;
use quorate_etcd_api::{ConsolePages, metrics::Metrics};
use quorate_etcd_server::ExtensionConfig;

const FLAGS: &[Flag] = &[switch(
    "enable-console",
    "'true'",
    Modes::ALL,
    Protects::Access,
    |draft, value| set_bool(&mut draft.extensions.edit::<Enabled>().0, value),
    "Serve the web console under /ui, wherever the JSON gateway is served.",
)
.per_member()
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
        let attachments = &mut member.attachments;
        let console = Console::open(&member.handle, metrics, config, &shown, &attachments.layers);
        if demo::is_watched_node() {
            console.follow_story();
        }
        attachments.layers.insert(Arc::clone(&console));
        attachments.layers.insert::<Arc<dyn ConsolePages>>(Arc::clone(&console) as _);
        attachments.tickers.push(Arc::new(move || console.tick()));
        Ok(())
    }

    fn join_other_mode(&self, member: &mut OtherMember<'_>) -> anyhow::Result<()> {
        if let Some(shown) = shown_settings(member.settings) {
            member.attachments.layers.insert(ConsoleSettings(shown));
        }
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
