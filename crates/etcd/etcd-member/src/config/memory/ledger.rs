//! Divides a number of bytes among claims, and never gives out more.

/// What one part of a process asks for, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    /// It cannot work with less.
    pub(super) least: usize,
    /// It has no use for more.
    pub(super) most: usize,
    /// Its share of the bytes that are left once all have their least.
    pub(super) weight: usize,
}

impl Claim {
    pub(super) fn new(least: usize, most: usize, weight: usize) -> Self {
        Self { least: least.min(most), most, weight }
    }

    pub(super) fn fixed(bytes: usize) -> Self {
        Self::new(bytes, bytes, 0)
    }
}

/// The sum of some sizes.
pub(super) fn total(sizes: impl IntoIterator<Item = usize>) -> usize {
    sizes.into_iter().fold(0, usize::saturating_add)
}

/// The bytes of each claim. Their sum exceeds `bytes` only if that of their least does. What one
/// claim has no use for goes to the others.
pub(super) fn divide<const N: usize>(bytes: usize, claims: [Claim; N]) -> [usize; N] {
    let mut granted = claims.map(|claim| claim.least);
    // Each round fills a claim, or hands out all that is left.
    for _ in 0..N {
        let left = bytes.saturating_sub(total(granted));
        let open = claims.iter().zip(granted).filter(|(claim, has)| *has < claim.most);
        let Some(unit) = left.checked_div(total(open.map(|(claim, _)| claim.weight))) else {
            break;
        };
        for (claim, has) in claims.iter().zip(&mut granted) {
            *has += unit.saturating_mul(claim.weight).min(claim.most - *has);
        }
    }
    granted
}
