//! What a program replicates.

/// Why a state machine could not write or read a snapshot. Any error or text converts to it with `?` or `into`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A replicated state machine: what every member does with the same commands in the same order.
///
/// A member keeps it in memory. What makes it durable is the log, and from time to time a snapshot: after a start, the newest
/// snapshot is [restored](Self::restore), and the commands behind it are applied again. So all three functions must depend on
/// nothing but the state and their arguments: no clock, no random numbers, no order of a `HashMap`. Whatever of these a command
/// needs, the proposer puts into it.
///
/// Every type with this trait is a [`StateMachine`], which is what [`Config::start`](crate::Config::start) takes.
///
/// ```
/// use quorate::{BoxError, TryStateMachine};
///
/// /// A sum that every client adds to.
/// #[derive(Default)]
/// struct Sum(i64);
///
/// impl TryStateMachine for Sum {
///     type Answer = i64;
///
///     fn apply(&mut self, _index: u64, command: &[u8]) -> i64 {
///         let added = command.try_into().map_or(0, i64::from_le_bytes);
///         self.0 = self.0.wrapping_add(added);
///         self.0
///     }
///
///     fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
///         Ok(self.0.to_le_bytes().to_vec())
///     }
///
///     fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
///         self.0 = i64::from_le_bytes(snapshot.try_into()?);
///         Ok(())
///     }
/// }
/// ```
pub trait TryStateMachine: Send + Sync + 'static {
    /// What the proposer of a command gets for it. It stays on the member where the command was proposed.
    type Answer: Send + 'static;

    /// Carries out a command. `index` is its place in the log: it rises from command to command, and no other command ever has
    /// it, so it may serve as a fencing token.
    ///
    /// Whatever was proposed comes here, at every member: a command that makes no sense is answered, never a panic.
    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer;

    /// The whole state as bytes, which [`restore`](Self::restore) understands. Commands wait meanwhile.
    ///
    /// # Errors
    /// An error ends the member. Its previous snapshot and its log stay, so nothing is lost.
    fn snapshot(&self) -> Result<Vec<u8>, BoxError>;

    /// Becomes the state of which these bytes were the snapshot, whatever it was before.
    ///
    /// # Errors
    /// Return one for a snapshot that this program cannot read, such as one of a later version: a member that went on with another
    /// state would give wrong answers. The member ends, or does not start, and keeps the snapshot for a program that can read it.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError>;
}

/// The state machine that a member drives. Implement [`TryStateMachine`], which provides this trait and has the rules for both.
///
/// Implementing it directly is for machines whose snapshots cannot fail. Its [`restore`](Self::restore) can refuse a snapshot only by
/// a panic, and must never fall back to an empty state.
pub trait StateMachine: Send + Sync + 'static {
    /// What the proposer of a command gets for it. It stays on the member where the command was proposed.
    type Answer: Send + 'static;

    /// Carries out a command: see [`TryStateMachine::apply`].
    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer;

    /// The whole state as bytes, which [`restore`](Self::restore) understands. Commands wait meanwhile.
    fn snapshot(&self) -> Vec<u8>;

    /// Becomes the state of which these bytes were the snapshot, whatever it was before.
    fn restore(&mut self, snapshot: &[u8]);

    /// What a member calls for a snapshot; by default [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// As [`TryStateMachine::snapshot`].
    fn try_snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(self.snapshot())
    }

    /// What a member calls with a snapshot; by default [`restore`](Self::restore).
    ///
    /// # Errors
    /// As [`TryStateMachine::restore`].
    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.restore(snapshot);
        Ok(())
    }
}

/// `snapshot` and `restore` panic where the machine returns an error. Members call `try_snapshot` and `try_restore`.
#[allow(clippy::panic, reason = "these signatures have no other way to refuse")]
impl<M: TryStateMachine> StateMachine for M {
    type Answer = <M as TryStateMachine>::Answer;

    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer {
        TryStateMachine::apply(self, index, command)
    }

    fn snapshot(&self) -> Vec<u8> {
        self.try_snapshot().unwrap_or_else(|error| panic!("cannot make a snapshot: {error}"))
    }

    fn restore(&mut self, snapshot: &[u8]) {
        if let Err(error) = self.try_restore(snapshot) {
            panic!("cannot restore a snapshot: {error}");
        }
    }

    fn try_snapshot(&self) -> Result<Vec<u8>, BoxError> {
        TryStateMachine::snapshot(self)
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        TryStateMachine::restore(self, snapshot)
    }
}
