//! Requests from `ctl` to a member's adviser, and their replies. Both are encoded as JSON.

use quorate_duties::HealthFinding;
use serde::{Deserialize, Serialize};

use super::{AdviceMode, Adviser, FamilyReport, FamilyStatus};

/// A question or an order.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AdviceCall {
    /// The reports of all families, or of this one, and the doctor's findings.
    Status(Option<String>),
    /// Sets the mode of a family, or of `all`, until the member restarts.
    Mode(String, AdviceMode),
    /// A command for a family.
    Command(String, Vec<String>),
}

/// The answer to any call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct AdviceAnswer {
    /// The name of the member that answers.
    pub member: String,
    /// For `Status`.
    pub families: Vec<FamilyStatus>,
    /// For `Status`: the findings of the member's registry, which its loop adds.
    pub findings: Vec<HealthFinding>,
    /// For `Command`.
    pub report: FamilyReport,
}

impl Adviser {
    /// Answers a call. The caller's permission must have been checked.
    ///
    /// # Errors
    /// The family is unknown, or refuses.
    pub fn answer(&mut self, now_ms: u64, call: &AdviceCall) -> Result<AdviceAnswer, String> {
        let member = self.cluster().name(self.cluster().me);
        let mut answer = AdviceAnswer { member, ..AdviceAnswer::default() };
        match call {
            AdviceCall::Status(family) => {
                family.as_deref().map_or(Ok(()), |family| self.require(family))?;
                answer.families = self.reports();
                answer.families.retain(|it| family.as_ref().is_none_or(|name| *name == it.name));
            }
            AdviceCall::Mode(family, mode) => self.set_mode(family, *mode)?,
            AdviceCall::Command(family, words) => {
                answer.report = self.command(now_ms, family, words)?;
            }
        }
        Ok(answer)
    }
}
