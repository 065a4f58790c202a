//! The stores' safety invariants, and the liveness conditions after healing.

mod invariants;
mod settled;

pub(crate) use self::{
    invariants::Invariants,
    settled::{unquiet, unsettled},
};
