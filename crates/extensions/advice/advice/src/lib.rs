//! Learns from a cluster's own measurements, and gives advice that cannot break the cluster.
//!
//! An [`Adviser`] runs on every member. Once a second it gets an [`ObservedCluster`], keeps the
//! member's [history](SeriesHistory), compares the members, and runs each [`Family`]. A family may
//! offer a value for a knob, which is clamped, rate-limited and reverted, or ask for a
//! [`ClusterAction`], which must pass the quorum guard. Nothing here decides a vote, a quorum or a
//! commit.
//!
//! | Module | Topic |
//! |---|---|
//! | `history` | a member's time series, and their file format |
//! | `observe` | what members tell each other, and the symptoms that a comparison finds |
//! | `frame` | families, modes, knobs, actions, reports, the doctor |
//! | `placement`, `prediction`, `recovery` | one family each |
//! | `tune` | the families of election timing, tuning and load forecast |
//! | `lstm` | a small network that corrects the forecast |
//! | `locality` | the topology file, and the model of latency and cost |
//! | [`codes`] | the codes of the adviser's findings |
//!
//! Times are Unix milliseconds that never go back. There is no clock, disk or socket here:
//! `quorate-advice-runner` has those.

#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "counts become statistics and back; float casts saturate"
)]

pub mod codes;
mod frame;
mod history;
pub mod locality;
pub mod lstm;
mod observe;
pub mod placement;
pub mod prediction;
pub mod recovery;
pub mod tune;

pub use frame::{
    Advice, AdviceAnswer, AdviceCall, AdviceMode, Adviser, AdviserOutput, ClusterAction, Family,
    FamilyContext, FamilyReport, FamilyStatus, KnobEnvelope, KnobSpec, ReportTable,
};
pub use history::{LatencyBuckets, Resolution, Series, SeriesHistory, SeriesSample};
pub use observe::{LinkVitals, MemberView, ObservedCluster, Symptom, SymptomKind, Vitals};
pub use quorate_duties::{HealthFinding, Severity};
