//! The commands of one call of `apply`.

/// The point in a member's log that a state has reached. Both numbers fit an `i64`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The state holds all commands up to this index.
    pub index: u64,
    /// Identifies the data directory and the group, so that a state is never continued from
    /// another log. 0 means unknown, and is not checked.
    pub owner: u64,
}

/// Committed commands in their order, each with its index in the log. An index is unique and
/// increases from command to command, so it can serve as a fencing token.
#[derive(Clone, Debug)]
pub struct Batch<C> {
    commands: Vec<(u64, C)>,
    position: LogPosition,
    version: u32,
}

impl<C> Batch<C> {
    /// A batch for a unit test of a state machine.
    pub fn new(commands: Vec<(u64, C)>, position: LogPosition) -> Self {
        Self { commands, position, version: 0 }
    }

    /// The same batch in a group of this version, for a unit test.
    #[must_use]
    pub fn with_version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// The group's [version](crate::Member::version) at these commands. It is the same for a
    /// command on every member and in every replay, so `apply` may depend on it. No batch spans a
    /// raise.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The position after the last command. A state on disk stores it with the batch's effects.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Calls `apply` with each index and command, and collects the answers.
    pub fn map<A>(self, mut apply: impl FnMut(u64, C) -> A) -> Vec<A> {
        self.into_iter().map(|(index, command)| apply(index, command)).collect()
    }

    /// As [`map`](Self::map), up to the first error.
    pub fn try_map<A, E>(self, mut apply: impl FnMut(u64, C) -> Result<A, E>) -> Result<Vec<A>, E> {
        self.into_iter().map(|(index, command)| apply(index, command)).collect()
    }
}

impl<C> IntoIterator for Batch<C> {
    type IntoIter = std::vec::IntoIter<(u64, C)>;
    type Item = (u64, C);

    fn into_iter(self) -> Self::IntoIter {
        self.commands.into_iter()
    }
}
