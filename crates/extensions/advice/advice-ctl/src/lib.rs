//! The adviser's tools: `ctl advice`, `tune`, `forecast`, `prediction`, `recovery` and `place`.

mod advice;
mod forecast;
mod place;
mod prediction;
mod trace;
mod tune;

use clap::Subcommand;
use quorate_ctl::{
    Extension, Work,
    client::session::Session,
    extension::{CtlVerbs, Place},
};

/// The adviser's verbs of `ctl`.
pub static EXTENSION: Extension = Extension {
    verbs: &[
        CtlVerbs::of::<Verb>(Place::Before("auth"), |line| line.run(dispatch)),
        CtlVerbs::of::<Placement>(Place::Before("settings"), |line| {
            line.run(|session, Placement::Place(verb)| Box::pin(place::run(session, verb)))
        }),
    ],
    ..Extension::EMPTY
};

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show and control predictions, recovery and tuning
    #[command(subcommand)]
    Advice(advice::AdviceVerb),
    /// Find faster batch, window, log and snapshot settings by experiment
    #[command(subcommand)]
    Tune(tune::TuneVerb),
    /// Show and back-test the load forecast
    #[command(subcommand)]
    Forecast(forecast::ForecastVerb),
    /// Back-test the prediction of failures
    #[command(subcommand)]
    Prediction(prediction::PredictionVerb),
    /// Show, explain and approve recoveries
    #[command(subcommand)]
    Recovery(advice::RecoveryVerb),
}

#[derive(Debug, Subcommand)]
enum Placement {
    /// Plan the placement of prefixes and replicas from constraints and observed requests
    #[command(subcommand)]
    Place(place::PlaceVerb),
}

fn dispatch(session: &Session, verb: Verb) -> Work<'_> {
    match verb {
        Verb::Advice(verb) => Box::pin(advice::run(session, verb)),
        Verb::Tune(verb) => Box::pin(tune::run(session, verb)),
        Verb::Forecast(verb) => Box::pin(forecast::run(session, verb)),
        Verb::Prediction(verb) => Box::pin(std::future::ready(prediction::run(session, verb))),
        Verb::Recovery(verb) => Box::pin(advice::recovery(session, verb)),
    }
}
