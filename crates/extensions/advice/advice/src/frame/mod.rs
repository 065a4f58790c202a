//! The framework for all families: their inputs, their actions and their reports.

mod action;
mod adviser;
mod call;
mod doctor;
mod family;
mod knob;
mod report;

pub use action::ClusterAction;
pub use adviser::{Adviser, AdviserOutput};
pub use call::{AdviceAnswer, AdviceCall};
pub use family::{AdviceMode, Family, FamilyContext};
pub use knob::{Advice, KnobEnvelope, KnobSpec};
pub use report::{FamilyReport, FamilyStatus, ReportTable};
