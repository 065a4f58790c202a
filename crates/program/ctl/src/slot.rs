//! Slots that extensions fill at start, and the refusal of an extension that this build lacks.

use std::sync::OnceLock;

use anyhow::{Result, anyhow};

/// The extensions that this build lacks.
pub(crate) static ABSENT: Slot<Vec<&'static Footprint>> = Slot::new();

/// The words by which a command line asks for an extension. A build that lacks the extension
/// refuses each of them by its name.
#[derive(Debug)]
pub struct Footprint {
    /// The name of the extension, and of its cargo feature.
    pub name: &'static str,
    /// Its verbs of `ctl`. One below another verb is `PARENT VERB`.
    pub verbs: &'static [&'static str],
    /// Its verbs on files, in the same form.
    pub file_verbs: &'static [&'static str],
    /// Its commands of `quorate`.
    pub commands: &'static [&'static str],
    /// The flags that the core declares and the extension implements. A server's flag stands for
    /// the data that such a server writes.
    pub flags: &'static [&'static str],
    /// The flags that it adds to `import`, without their dashes.
    pub import_flags: &'static [&'static str],
    /// The schemes and the file extensions of its sources of `import`.
    pub import_sources: &'static [&'static str],
}

impl Footprint {
    /// The error for `what`, in a build that lacks this extension.
    pub fn refusal(&self, what: &str) -> anyhow::Error {
        anyhow!(quorate_cli_common::lacks(what, self.name))
    }
}

/// Fails if `flag` belongs to an extension that this build lacks.
pub(crate) fn refuse_absent(flag: &str) -> Result<()> {
    let owner = ABSENT.all().iter().find(|it| it.flags.contains(&flag));
    owner.map_or(Ok(()), |owner| Err(owner.refusal(flag)))
}

/// A value that is set at most once, before any command runs.
pub(crate) struct Slot<T>(OnceLock<T>);

impl<T> Slot<T> {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    pub(crate) fn fill(&self, value: T) {
        let is_first = self.0.set(value).is_ok();
        assert!(is_first, "two extensions have the same hook");
    }

    pub(crate) fn get(&self) -> Option<&T> {
        self.0.get()
    }

    /// The value, or an error that names the extension which `flag` needs.
    pub(crate) fn require(&self, flag: &str) -> Result<&T> {
        refuse_absent(flag)?;
        self.get().ok_or_else(|| anyhow!("{flag}: no extension of this build implements it"))
    }
}

impl<T> Slot<Vec<T>> {
    pub(crate) fn all(&self) -> &[T] {
        self.get().map_or(&[], Vec::as_slice)
    }
}
