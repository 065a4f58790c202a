//! Cascade: Bob corrects his bits by asking Alice for parities of blocks.
//!
//! Each pass shuffles the bits and cuts them into blocks. A block whose parity differs is halved
//! until one error is found. Correcting it changes a block in every other pass, which may uncover
//! another error there.
//!
//! Sources: Brassard and Salvail, "Secret-key reconciliation by public discussion", 1993; block
//! sizes after Martinez-Mateo et al., "Demystifying the information reconciliation protocol
//! Cascade", 2015.

#![allow(clippy::indexing_slicing, reason = "all indices come from permutations of the key")]

use std::{collections::BTreeSet, ops::Range};

use crate::bb84::chance::Chance;

/// Each pass from the third on finds a remaining pair of errors with a probability of one half.
const PASSES: usize = 14;

/// The cost and the result of error correction.
#[derive(Default)]
pub(crate) struct CascadeCost {
    /// Each one that Alice disclosed.
    pub(crate) parities: usize,
    pub(crate) corrected: usize,
}

struct Pass {
    block_bits: usize,
    /// The bit at each place, and the place of each bit.
    order: Vec<u32>,
    places: Vec<u32>,
    /// Alice's parity of all before each place. Bob sees it only through [`Pass::differs`].
    alice: Vec<bool>,
}

pub(crate) fn correct(
    alice: &[bool],
    bob: &mut [bool],
    error_rate: f64,
    chance: &mut Chance,
) -> CascadeCost {
    let first_bits = ((1.0 / error_rate.max(0.002)) as usize).next_power_of_two();
    let mut passes = Vec::<Pass>::new();
    let mut cost = CascadeCost::default();
    for number in 0..PASSES {
        let block_bits = [first_bits, 4 * first_bits].get(number).copied().unwrap_or(usize::MAX);
        let pass = Pass::new(alice, block_bits.min(alice.len().div_ceil(2)), chance);
        // By pass and block, so that the smallest blocks are searched first.
        let mut odd = BTreeSet::new();
        for block in 0..bob.len().div_ceil(pass.block_bits) {
            if pass.differs(pass.range(block), bob, &mut cost) {
                odd.insert((number, block));
            }
        }
        passes.push(pass);
        while let Some((number, block)) = odd.first().copied() {
            let wrong = passes[number].search(block, bob, &mut cost);
            bob[wrong] ^= true;
            cost.corrected += 1;
            for (number, pass) in passes.iter().enumerate() {
                let changed = (number, pass.places[wrong] as usize / pass.block_bits);
                if !odd.remove(&changed) {
                    odd.insert(changed);
                }
            }
        }
    }
    cost
}

impl Pass {
    fn new(bits: &[bool], block_bits: usize, chance: &mut Chance) -> Self {
        let mut order: Vec<_> = (0..bits.len() as u32).collect();
        chance.shuffle(&mut order);
        let mut places = vec![0; bits.len()];
        let mut alice = vec![false; bits.len() + 1];
        for (place, bit) in order.iter().enumerate() {
            places[*bit as usize] = place as u32;
            alice[place + 1] = alice[place] ^ bits[*bit as usize];
        }
        Self { block_bits, order, places, alice }
    }

    fn range(&self, block: usize) -> Range<usize> {
        block * self.block_bits..self.order.len().min((block + 1) * self.block_bits)
    }

    /// Asks Alice for one parity.
    fn differs(&self, bits: Range<usize>, bob: &[bool], cost: &mut CascadeCost) -> bool {
        let Range { start, end } = bits;
        cost.parities += 1;
        let own = self.order[start..end].iter().fold(false, |sum, bit| sum ^ bob[*bit as usize]);
        own != (self.alice[start] ^ self.alice[end])
    }

    /// A wrong bit of a block that has an odd number of them.
    fn search(&self, block: usize, bob: &[bool], cost: &mut CascadeCost) -> usize {
        let Range { mut start, mut end } = self.range(block);
        while end - start > 1 {
            let middle = start.midpoint(end);
            if self.differs(start..middle, bob, cost) {
                end = middle;
            } else {
                start = middle;
            }
        }
        self.order[start] as usize
    }
}
