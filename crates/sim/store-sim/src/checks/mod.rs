//! What must hold of the stores at any time, and what must come to hold after healing.

mod invariants;
mod settled;

pub(crate) use self::{
    invariants::Invariants,
    settled::{unquiet, unsettled},
};
