//! The finding codes of the core, by topic.
//!
//! An extension declares its own with [`finding_codes!`](crate::finding_codes). A code belongs here
//! only if the core raises or reads it, or if two unrelated extensions raise it.

use crate::FindingCode;

/// Declares a module's finding codes as `CONSTANT = "name", "meaning", "remedy";`, and their list
/// `ALL`.
#[macro_export]
macro_rules! finding_codes {
    ($($constant:ident = $name:literal, $meaning:literal, $remedy:literal;)*) => {
        $(
            #[doc = $meaning]
            #[allow(clippy::doc_markdown, reason = "the text is for operators")]
            #[allow(unreachable_pub, reason = "the module may be private")]
            pub const $constant: $crate::FindingCode =
                $crate::FindingCode { name: $name, meaning: $meaning, remedy: $remedy };
        )*
        /// The codes of this module.
        #[allow(unreachable_pub, reason = "the module may be private")]
        pub const ALL: $crate::codes::CodeList = &[$($constant),*];
    };
}

pub mod damage;
pub mod lifecycle;
pub mod members;
pub mod process;
pub mod regions;
pub mod setup;
pub mod space;
pub mod tenants;

/// The codes that one module declares.
pub type CodeList = &'static [FindingCode];

/// Every code of the core.
pub fn core() -> impl Iterator<Item = &'static FindingCode> {
    let topics = [
        members::ALL,
        lifecycle::ALL,
        regions::ALL,
        space::ALL,
        tenants::ALL,
        damage::ALL,
        process::ALL,
        setup::ALL,
    ];
    topics.into_iter().flatten()
}
