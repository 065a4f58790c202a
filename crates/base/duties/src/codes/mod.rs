//! The codes of findings, by topic. `quorate explain` and the book's remedies are made from them.

use crate::FindingCode;

/// Declares a topic's codes, and the list of them.
macro_rules! codes {
    ($($constant:ident = $name:literal, $meaning:literal, $remedy:literal;)*) => {
        $(
            #[doc = $meaning]
            #[allow(clippy::doc_markdown, reason = "the text is for operators")]
            pub const $constant: crate::FindingCode =
                crate::FindingCode { name: $name, meaning: $meaning, remedy: $remedy };
        )*
        pub(super) const ALL: &[crate::FindingCode] = &[$($constant),*];
    };
}

pub mod backups;
pub mod damage;
pub mod lifecycle;
pub mod members;
pub mod process;
pub mod regions;
pub mod setup;
pub mod sites;
pub mod space;
pub mod standby;

/// Every code.
pub fn all() -> impl Iterator<Item = &'static FindingCode> {
    let topics = [
        members::ALL,
        lifecycle::ALL,
        regions::ALL,
        sites::ALL,
        standby::ALL,
        space::ALL,
        damage::ALL,
        backups::ALL,
        process::ALL,
        setup::ALL,
    ];
    topics.into_iter().flatten()
}

/// The code of this name.
pub fn find(name: &str) -> Option<&'static FindingCode> {
    all().find(|code| code.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_in_kebab_case() {
        let names: BTreeSet<_> = super::all().map(|code| code.name).collect();
        assert_eq!(names.len(), super::all().count());
        let is_kebab = |name: &&str| name.chars().all(|it| it.is_ascii_lowercase() || it == '-');
        assert!(names.iter().all(is_kebab));
    }
}
