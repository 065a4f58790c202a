//! Rolling upgrades: each member in turn goes to the later build, then each goes back, and so on.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{Nemesis, RESUME_MAX};

impl Nemesis<'_> {
    /// Stops the next member, and chooses the build that it is started with.
    pub(super) async fn roll(&mut self, leader: usize) -> Result<String> {
        let step = usize::try_from(self.tally.faults)?;
        let members = self.cluster.members.len();
        let at = step % members;
        let goes_forth = (step / members).is_multiple_of(2);
        let began = self.world.clock.now();
        let took = self.terminate(at).await;
        self.cluster.launch.binary = if goes_forth {
            self.tally.earlier_stops.push(began..self.world.clock.now());
            self.options.binary.clone()
        } else {
            self.options.upgrade_from.clone().context("--upgrade-from is missing")?
        };
        let role = if at == leader { "leader" } else { "follower" };
        let way = if goes_forth { "forth" } else { "back" };
        Ok(format!("{role} n{at} {way}, stopped in {} ms", took.as_millis()))
    }

    /// Sends SIGTERM, and waits for an orderly end: how long that took.
    async fn terminate(&mut self, at: usize) -> Duration {
        let member = &mut self.cluster.members[at];
        let began = Instant::now();
        member.signal(libc::SIGTERM);
        if !member.await_end(RESUME_MAX).await.is_some_and(|status| status.success()) {
            self.tally
                .complaints
                .push(format!("n{at} did not stop in order: {}", member.why_ended()));
        }
        member.kill();
        began.elapsed()
    }
}
