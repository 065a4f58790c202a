//! A small LSTM that forecasts the residual of seasonal decomposition and ETS.
//!
//! It reads the last day of the remainder and predicts the errors of the next day's ETS forecast,
//! so season and trend are not counted twice. It has 512 weights and trains in about a second.
//! `quorate ctl forecast backtest` runs it on a member's history; members do not.
//!
//! It knows no clock, file or randomness of the system: the same series gives the same forecast.

mod network;

use crate::tune::{Backtest, DAY, EtsFit, FlatMedian, Forecaster, SeasonalEts, SeasonalNaive};
use quorate_random::SplitMix64;

use self::network::LstmNetwork;

/// The number of examples in a batch.
const BATCH: usize = 8;
/// The number of training batches for the first origin, and for each later one.
const BATCHES: (usize, usize) = (150, 15);

/// ETS with seasonal decomposition, corrected by the LSTM.
#[derive(Debug)]
pub struct RemainderLstm {
    network: LstmNetwork,
    random: SplitMix64,
    is_trained: bool,
}

impl Default for RemainderLstm {
    fn default() -> Self {
        let mut random = SplitMix64::new(1);
        Self { network: LstmNetwork::new(&mut random), random, is_trained: false }
    }
}

impl Forecaster for RemainderLstm {
    fn name(&self) -> &'static str {
        "ETS + LSTM on the remainder"
    }

    fn forecast(&mut self, past: &[f64]) -> Vec<f64> {
        let fit = EtsFit::of(past);
        let remainder = fit.remainder();
        let (sum, count) = remainder
            .iter()
            .fold((0.0, 0.0), |(sum, count), value| (sum + value * value, count + 1.0));
        let scale = f64::sqrt(sum / count).max(1e-6);
        let scaled =
            |values: Vec<f64>| values.iter().map(|value| value / scale).collect::<Vec<_>>();
        let remainder = scaled(remainder);
        let days = remainder.windows(DAY).zip(DAY - 1..);
        let examples: Vec<(&[f64], Vec<f64>)> = days
            .filter_map(|(day, origin)| Some((day, scaled(fit.errors_after(origin)?))))
            .collect();
        let was_trained = std::mem::replace(&mut self.is_trained, true);
        for _ in 0..if was_trained { BATCHES.1 } else { BATCHES.0 } {
            let batch = (0..BATCH).filter_map(|_| {
                let nth = self.random.draw().checked_rem(examples.len() as u64)?;
                examples.get(usize::try_from(nth).ok()?)
            });
            self.network.train(batch.map(|(day, errors)| (*day, errors.as_slice())));
        }
        let errors = self.network.predict(remainder.rchunks(DAY).next().unwrap_or_default());
        fit.forecast(&errors.iter().map(|error| error * scale).collect::<Vec<_>>())
    }
}

/// Back-tests the members' models and the LSTM on up to `origins` days. Empty if the series is too
/// short.
pub fn backtest_all(series: &[f64], origins: usize) -> Vec<Backtest> {
    let models: [&mut dyn Forecaster; 5] = [
        &mut SeasonalNaive::Daily,
        &mut SeasonalNaive::Weekly,
        &mut FlatMedian,
        &mut SeasonalEts,
        &mut RemainderLstm::default(),
    ];
    models.into_iter().filter_map(|model| Backtest::run(series, model, origins)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flat_median_wins_on_bursts_without_a_season() {
        let load = |hour: u32| if [7, 33, 40, 62, 75, 94].contains(&hour) { 900.0 } else { 100.0 };
        let tests = backtest_all(&(0..96).map(load).collect::<Vec<_>>(), 2);
        assert_eq!(Backtest::choose(&tests, 0..2).unwrap().name, "flat median");
        let table = Backtest::table(&tests, &(0..2), "flat median");
        let row = table.rows.iter().find(|row| row[0] == "flat median").unwrap();
        assert_eq!(table.columns[2], "against seasonal-naive");
        assert!(row[2].starts_with('-') && row[5] == "+0 %", "{row:?}");
    }

    /// A cycle of 17 hours is in no seasonal profile, and the remainder shows it.
    #[test]
    fn lstm_wins_where_the_remainder_has_a_pattern() {
        let wave =
            |hour: u32, period: f64| (f64::from(hour) / period * std::f64::consts::TAU).sin();
        let load = |hour| 100.0 + 40.0 * wave(hour, 24.0) + 15.0 * wave(hour, 17.0);
        let tests = backtest_all(&(0..312).map(load).collect::<Vec<_>>(), 4);
        assert_eq!(Backtest::choose(&tests, 0..4).unwrap().name, "ETS + LSTM on the remainder");
    }
}
