//! Adds advice to a server: the flags `--advice`, `--recovery-auto` and `--leader-*`, the adviser's
//! tasks `advice` and `advice-files`, and its layer of etcd's API.

mod console;
mod flags;

use std::sync::Arc;

use anyhow::Context;
use quorate_advice_runner::{AbsentAdviser, MemberAdviser};
use quorate_assembly::{Extension, Member, MemberPart, Process, StopStage, Stopping};
use quorate_console::AdviceView;
use quorate_daemon::{DaemonExtension, OtherMember, flags::table::Topic};
use quorate_duties::codes::CodeList;
use quorate_etcd_api::handle::advice::AdviceService;

const NO_ADVISER: &str = "--consensus bft has no adviser, since advisers trust their peers: look at \
                          `quorate ctl doctor` and at the console";

/// The extension `advice`.
#[derive(Debug)]
pub struct Advice;

impl Extension for Advice {
    fn name(&self) -> &'static str {
        "advice"
    }

    fn start_member(&self, member: &mut Member) -> anyhow::Result<()> {
        let Process { config, metrics, ports, .. } = &member.process;
        let vfs = Arc::clone(&ports.volumes) as _;
        let rebuild = Arc::clone(&member.rebuild);
        let rebuild = Box::new(move || rebuild());
        let adviser =
            MemberAdviser::start(&ports.runtime, vfs, &member.handle, metrics, config, rebuild);
        if let Some(adviser) = adviser.context("start the adviser")? {
            member.attachments.layers.insert::<Arc<dyn AdviceService>>(Arc::clone(&adviser) as _);
            let page = Arc::new(console::AdvicePage(Arc::clone(&adviser)));
            member.attachments.layers.insert::<Arc<dyn AdviceView>>(page);
            member.add_part(Box::new(AdviserPart(adviser)));
        }
        Ok(())
    }
}

impl DaemonExtension for Advice {
    fn flags(&self) -> &'static [Topic] {
        &[Topic { rank: 180, heading: "Advice and leader placement", flags: flags::FLAGS }]
    }

    fn finding_codes(&self) -> &'static [CodeList] {
        &[quorate_advice::codes::ALL]
    }

    fn join_other_mode(&self, member: &mut OtherMember<'_>) -> anyhow::Result<()> {
        let absent = Arc::new(AbsentAdviser(NO_ADVISER));
        member.attachments.layers.insert::<Arc<dyn AdviceService>>(absent);
        Ok(())
    }
}

/// A member's adviser, unless it is off.
#[derive(Debug)]
pub struct AdviserPart(pub Arc<MemberAdviser>);

impl MemberPart for AdviserPart {
    fn stop<'a>(&'a mut self, stage: StopStage, step: &'a dyn Fn(&'static str)) -> Stopping<'a> {
        Box::pin(async move {
            if stage == StopStage::PortClosed {
                step("save the adviser's state");
                self.0.stop().await;
            }
            true
        })
    }
}
