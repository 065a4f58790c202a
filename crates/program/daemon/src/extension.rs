//! The interface through which an extension joins the server's process, and the list of those that
//! the program has installed.

use std::{
    any::Any,
    ffi::OsString,
    path::Path,
    sync::{Arc, OnceLock, mpsc},
};

use quorate_assembly::{Attachments, BoxFuture, Extension, Member, MemberPart, Process};
use quorate_cli_common::{CliError, lacks};
use quorate_duties::{FindingCode, HealthReport, codes::CodeList};
use quorate_etcd_api::{metrics::Metrics, serve::ClientPort};
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tls::Tls;
use tonic::transport::Channel;

use crate::{
    demo_signals::Signals,
    demo_story::Story,
    event::ProcessEvent,
    flags::{
        Settings,
        added::{self, AddedFlags},
        table::Topic,
    },
    peers::sockets::PeerSockets,
};

static INSTALLED: OnceLock<Extensions> = OnceLock::new();

/// What an extension adds to the server's process, beyond [`Extension`]. For a server, the methods
/// are called in the order in which they stand here.
pub trait DaemonExtension: Extension {
    /// Its commands of `quorate`.
    fn commands(&self) -> &'static [Command] {
        &[]
    }

    /// Its flags of the server. They keep their values in `Draft::extensions`.
    fn flags(&self) -> &'static [Topic] {
        &[]
    }

    /// The codes of its findings. `quorate explain` knows only those that are listed here, and a
    /// report for a caller without permission omits findings with any other.
    fn finding_codes(&self) -> &'static [CodeList] {
        &[]
    }

    /// Checks its flags against each other and against the core's, and reads the files that they
    /// name. It starts nothing. The error names the flags.
    fn finish_settings(&self, _: &mut Settings) -> Result<(), String> {
        Ok(())
    }

    /// Refuses a start, or prepares the process. No file has been changed yet.
    fn prepare_process(&self, _: &Settings) -> anyhow::Result<()> {
        Ok(())
    }

    /// Runs the process in place of a member with Raft, until it stops, if the settings ask for
    /// that. `None`: they do not.
    fn run_instead(&self, _: &Settings) -> Option<anyhow::Result<()>> {
        None
    }

    /// Registers a member's families of metrics, also if the feature is off, so that dashboards and
    /// alerts find the same ones on every member.
    fn register_metrics(&self, _: &Metrics) {}

    /// Tries the files and services that its flags name, for `check-config`.
    fn try_settings(&self, _: &Settings) -> Result<(), CliError> {
        Ok(())
    }

    /// Adds to the checklist for production.
    fn check_setup(&self, _: &ServerConfig, _is_member: bool, _: &mut HealthReport) {}

    /// Registers the health checks that need no running member. Returns its uses of TLS with their
    /// labels, whose certificates are then checked too.
    fn watch_process(&self, _: &Metrics, _: &ServerConfig) -> Vec<(&'static str, Arc<Tls>)> {
        Vec::new()
    }

    /// Called when a member's log and state are open, before its loops run.
    fn before_consensus(&self, _: &mut OpenedMember<'_>) -> anyhow::Result<()> {
        Ok(())
    }

    /// Starts what needs real threads or files, after [`Extension::start_member`] of all extensions.
    fn before_ports(&self, _: &mut Member, _: &Settings) -> anyhow::Result<()> {
        Ok(())
    }

    /// Called when the member's client port is open.
    fn after_ports(&self, _: &mut Member, _: &ClientPort) -> anyhow::Result<()> {
        Ok(())
    }

    /// Takes the place of the last three for a member that another extension runs instead.
    fn join_other_mode(&self, _: &mut OtherMember<'_>) -> anyhow::Result<()> {
        Ok(())
    }

    /// The function that runs `quorate demo --topology FILE`, if it has one.
    fn topology_demo(&self) -> Option<TopologyDemo> {
        None
    }

    /// The function that runs `quorate demo --show STORY`, if it has one.
    fn story_demo(&self) -> Option<StoryDemo> {
        None
    }

    /// Fails while a demo's node does not yet serve its part, for a demo with this many stores.
    fn probe_demo(&self, _: Channel, _stores: usize) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// A hint that a demo prints when it is ready at `endpoint`.
    fn announce_demo(&self, _endpoint: &str, _has_stores: bool) -> Option<String> {
        None
    }
}

/// Runs the demo of a topology: takes its file, the first port, and the directory.
pub type TopologyDemo = fn(&Path, u16, &Path, Signals) -> anyhow::Result<()>;

/// Plays a story, with the first port and the directory.
pub type StoryDemo = fn(Story, u16, &Path, Signals) -> anyhow::Result<()>;

/// A member whose log and state are open, and whose loops do not run yet.
#[derive(Debug)]
pub struct OpenedMember<'a> {
    /// The settings of the process.
    pub settings: &'a Settings,
    /// The process that it runs in.
    pub process: &'a Process,
    /// Its key space.
    pub handle: &'a Handle,
    /// Its connections to its peers, which are not open yet.
    pub peers: &'a PeerSockets,
    /// The way for a thread to end the process.
    pub exit: &'a mpsc::Sender<ProcessEvent>,
    /// The parts that the [`Member`] will get.
    pub parts: Vec<Box<dyn MemberPart>>,
}

/// A member in a mode of consensus that an extension runs.
#[derive(Debug)]
pub struct OtherMember<'a> {
    /// The process that it runs in.
    pub process: &'a Process,
    /// The mode's handle on it.
    pub handle: &'a dyn Any,
    /// The settings of the process.
    pub settings: &'a Settings,
    /// What extensions add to its client port.
    pub attachments: Attachments,
}

/// A command of `quorate`.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The word that selects it.
    pub name: &'static str,
    /// Whether etcd's binary has it too.
    pub is_in_etcd: bool,
    /// Its flags, for completion and the manual.
    pub grammar: fn() -> clap::Command,
    /// Takes the program's name for messages, and the arguments after the command's.
    pub run: fn(&str, Vec<OsString>) -> Result<(), CliError>,
}

/// What is known of an extension that a build lacks, so that nothing meant for it is ignored.
#[derive(Clone, Copy, Debug)]
pub struct AbsentExtension {
    /// Its name.
    pub name: &'static str,
    /// Its commands of `quorate`.
    pub commands: &'static [&'static str],
    /// Its flags of the server.
    pub flags: &'static [&'static str],
    /// The files and folders in a member's directory that the member must not run without.
    pub files: &'static [&'static str],
}

/// The extensions of a build.
#[derive(Debug, Default)]
pub struct Extensions {
    /// Those that it has. One that uses another's part of a member comes after that one.
    pub present: Vec<&'static dyn DaemonExtension>,
    /// Those that it lacks.
    pub absent: Vec<AbsentExtension>,
}

/// Installs the program's extensions. Only the first call has an effect, and it must precede every
/// other use of this crate.
pub fn install(extensions: Extensions) {
    let Extensions { present, absent } = INSTALLED.get_or_init(|| extensions);
    added::install(AddedFlags {
        extensions: present.iter().map(|it| it.name()).collect(),
        topics: present.iter().flat_map(|it| it.flags()).copied().collect(),
        absent: absent.iter().map(|it| (it.name, it.flags)).collect(),
        finish: |settings| {
            self::extensions().iter().try_for_each(|it| it.finish_settings(settings))
        },
    });
}

/// The installed extensions, in their order.
pub fn extensions() -> &'static [&'static dyn DaemonExtension] {
    &INSTALLED.get_or_init(Extensions::default).present
}

/// The extensions that the build lacks.
pub fn absent_extensions() -> &'static [AbsentExtension] {
    &INSTALLED.get_or_init(Extensions::default).absent
}

/// The commands of the installed extensions.
pub fn commands() -> impl Iterator<Item = &'static Command> {
    extensions().iter().flat_map(|it| it.commands())
}

/// The finding codes of the installed extensions.
pub fn extension_codes() -> impl Iterator<Item = &'static FindingCode> {
    extensions().iter().flat_map(|it| it.finding_codes()).copied().flatten()
}

/// An extension's command with this name.
///
/// # Errors
/// It belongs to an absent extension.
pub fn command(name: &str) -> Result<Option<&'static Command>, CliError> {
    match absent_extensions().iter().find(|it| it.commands.contains(&name)) {
        Some(absent) => Err(CliError::Usage(lacks(name, absent.name))),
        None => Ok(commands().find(|it| it.name == name)),
    }
}

/// Refuses a data directory with the files of an absent extension.
pub(crate) fn check_absent_files(absent: &[AbsentExtension], top: &Path) -> anyhow::Result<()> {
    // Earlier releases and joined stores keep their files at the top.
    for dir in [top.to_owned(), top.join("member/quorate")] {
        for extension in absent {
            for path in extension.files.iter().map(|file| dir.join(file)) {
                // A path that cannot be examined stops the start too.
                anyhow::ensure!(!path.try_exists()?, lacks(path.display(), extension.name));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_an_absent_extension_are_refused_in_both_layouts() {
        let absent = [AbsentExtension { name: "x", commands: &[], flags: &[], files: &["data"] }];
        for folder in ["data", "member/quorate/data"] {
            let home = tempfile::tempdir().unwrap();
            check_absent_files(&absent, home.path()).unwrap();
            std::fs::create_dir_all(home.path().join(folder)).unwrap();
            let refusal = check_absent_files(&absent, home.path()).unwrap_err().to_string();
            assert!(
                refusal.contains(&format!("{folder}: this build lacks the extension x")),
                "{refusal}"
            );
        }
    }
}
