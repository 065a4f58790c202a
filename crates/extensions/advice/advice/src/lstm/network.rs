//! One LSTM layer with a linear head, trained by back-propagation through time and Adam.
//!
//! Sources: Hochreiter and Schmidhuber, "Long Short-Term Memory", 1997, with the forget gate of
//! Gers and others, 2000; Kingma and Ba, "Adam", 2015.

use crate::tune::HORIZON;
use quorate_random::SplitMix64;

/// The number of cells.
const CELLS: usize = 8;
/// A gate reads the cells' outputs, the input and a constant.
const INPUTS: usize = CELLS + 2;
/// The input, forget, output and candidate rows of each cell.
const GATE_WEIGHTS: usize = CELLS * 4 * INPUTS;
/// The head has no constant: the remainder has no mean to learn.
const WEIGHTS: usize = GATE_WEIGHTS + HORIZON * CELLS;
const LEARNING_RATE: f64 = 0.003;

/// The values that one step of the forward pass saves for the backward pass.
#[derive(Clone, Copy, Debug, Default)]
struct LstmStep {
    input: [f64; INPUTS],
    cells: [CellStep; CELLS],
}

#[derive(Clone, Copy, Debug, Default)]
struct CellStep {
    gates: [f64; 4],
    before: f64,
    state: f64,
    squashed: f64,
    output: f64,
}

/// The weights, with Adam's moments.
#[derive(Clone, Debug)]
pub(crate) struct LstmNetwork {
    weights: Vec<f64>,
    moments: Vec<(f64, f64)>,
    updates: i32,
}

fn dot(one: &[f64], other: &[f64]) -> f64 {
    one.iter().zip(other).map(|(one, other)| one * other).sum()
}

/// `sum += factor * values`
fn add(sum: &mut [f64], factor: f64, values: &[f64]) {
    sum.iter_mut().zip(values).for_each(|(sum, value)| *sum += factor * value);
}

fn sigmoid(value: f64) -> f64 {
    1.0 / (1.0 + (-value).exp())
}

fn outputs(steps: &[LstmStep]) -> [f64; CELLS] {
    steps.last().copied().unwrap_or_default().cells.map(|cell| cell.output)
}

impl LstmNetwork {
    /// Random gates and a head of zeros, so an untrained network predicts no correction.
    pub(crate) fn new(random: &mut SplitMix64) -> Self {
        let mut draw = || f64::from((random.draw() >> 48) as u16) / 65_536.0 - 0.5;
        let weights = (0..WEIGHTS).map(|nth| if nth < GATE_WEIGHTS { 0.6 * draw() } else { 0.0 });
        Self { weights: weights.collect(), moments: vec![(0.0, 0.0); WEIGHTS], updates: 0 }
    }

    fn forward(&self, series: &[f64]) -> Vec<LstmStep> {
        let mut last = LstmStep::default();
        let step = |value: &f64| {
            let read = last.cells.iter().map(|cell| cell.output).chain([*value, 1.0]);
            let mut input = [0.0; INPUTS];
            input.iter_mut().zip(read).for_each(|(slot, value)| *slot = value);
            for (cell, rows) in last.cells.iter_mut().zip(self.weights.chunks(4 * INPUTS)) {
                let mut sums = [0.0; 4];
                for (sum, row) in sums.iter_mut().zip(rows.chunks(INPUTS)) {
                    *sum = dot(row, &input);
                }
                let [admit, keep, show, new] = sums;
                // The forget gate begins open.
                let gates = [sigmoid(admit), sigmoid(keep + 1.0), sigmoid(show), new.tanh()];
                let [admit, keep, show, new] = gates;
                let before = cell.state;
                let state = keep * cell.state + admit * new;
                let squashed = state.tanh();
                *cell = CellStep { gates, before, state, squashed, output: show * squashed };
            }
            last.input = input;
            last
        };
        series.iter().map(step).collect()
    }

    /// The [`HORIZON`] values that follow `series`.
    pub(crate) fn predict(&self, series: &[f64]) -> Vec<f64> {
        let outputs = outputs(&self.forward(series));
        self.weights.split_at(GATE_WEIGHTS).1.chunks(CELLS).map(|row| dot(row, &outputs)).collect()
    }

    /// Adds the gradient of one example's Huber loss to `sum`.
    fn add_gradient(&self, series: &[f64], wanted: &[f64], sum: &mut [f64]) {
        let steps = self.forward(series);
        let outputs = outputs(&steps);
        let (gates, head) = self.weights.split_at(GATE_WEIGHTS);
        let (gate_sums, head_sums) = sum.split_at_mut(GATE_WEIGHTS);
        let mut by_input = [0.0; INPUTS];
        let mut by_state = [0.0; CELLS];
        for ((row, sums), wanted) in head.chunks(CELLS).zip(head_sums.chunks_mut(CELLS)).zip(wanted)
        {
            let error = (dot(row, &outputs) - wanted).clamp(-1.0, 1.0);
            add(sums, error, &outputs);
            add(&mut by_input, error, row);
        }
        for step in steps.iter().rev() {
            let by_output = std::mem::take(&mut by_input);
            let rows = gates.chunks(4 * INPUTS).zip(gate_sums.chunks_mut(4 * INPUTS));
            let cells = step.cells.iter().zip(by_output).zip(&mut by_state);
            for (((cell, by_output), by_state), (rows, sums)) in cells.zip(rows) {
                let [admit, keep, show, new] = cell.gates;
                let state = *by_state + by_output * show * (1.0 - cell.squashed.powi(2));
                *by_state = state * keep;
                let by_gate = [
                    state * new * admit * (1.0 - admit),
                    state * cell.before * keep * (1.0 - keep),
                    by_output * cell.squashed * show * (1.0 - show),
                    state * admit * (1.0 - new * new),
                ];
                for ((row, sums), by) in
                    rows.chunks(INPUTS).zip(sums.chunks_mut(INPUTS)).zip(by_gate)
                {
                    add(sums, by, &step.input);
                    add(&mut by_input, by, row);
                }
            }
        }
    }

    /// One step of Adam on a batch of series, each with the values that followed it.
    pub(crate) fn train<'a>(&mut self, batch: impl Iterator<Item = (&'a [f64], &'a [f64])>) {
        let mut gradient = vec![0.0; WEIGHTS];
        batch.for_each(|(series, wanted)| self.add_gradient(series, wanted, &mut gradient));
        self.updates += 1;
        let unbias = [0.9_f64, 0.999].map(|decay| 1.0 - decay.powi(self.updates));
        let [first_share, second_share] = unbias;
        let weights = self.weights.iter_mut().zip(&mut self.moments);
        for ((weight, (first, second)), slope) in weights.zip(gradient) {
            *first = 0.9 * *first + 0.1 * slope;
            *second = 0.999 * *second + 0.001 * slope * slope;
            *weight -=
                LEARNING_RATE * *first / first_share / ((*second / second_share).sqrt() + 1e-8);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gradient_matches_finite_differences() {
        let mut network = LstmNetwork::new(&mut SplitMix64::new(1));
        let (gates, head) = network.weights.split_at_mut(GATE_WEIGHTS);
        head.copy_from_slice(&gates[..HORIZON * CELLS]);
        let series = [0.5, -1.0, 0.3, 0.9];
        let wanted = [0.1; HORIZON];
        let loss = |network: &LstmNetwork| -> f64 {
            network.predict(&series).iter().map(|value| (value - 0.1).powi(2) / 2.0).sum()
        };
        let mut gradient = vec![0.0; WEIGHTS];
        network.add_gradient(&series, &wanted, &mut gradient);
        for (nth, slope) in gradient.into_iter().enumerate() {
            let mut moved = network.clone();
            moved.weights[nth] += 1e-6;
            assert!(((loss(&moved) - loss(&network)) / 1e-6 - slope).abs() < 1e-4, "weight {nth}");
        }
    }
}
