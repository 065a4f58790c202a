//! The error that ends the program, and its exit code.

/// The cause of an unsuccessful exit.
#[derive(Debug)]
pub enum CliError {
    /// Wrong usage: exit code 2.
    Usage(String),
    /// The command failed: exit code 1.
    Failed(anyhow::Error),
    /// The command failed with this exit code, which scripts depend on, and this message.
    Coded(u8, String),
    /// This exit code and no message: the error is already reported, or the output is closed.
    Silent(u8),
}

impl From<anyhow::Error> for CliError {
    fn from(error: anyhow::Error) -> Self {
        let gone = error
            .downcast_ref::<std::io::Error>()
            .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe);
        if gone { Self::Silent(1) } else { Self::Failed(error) }
    }
}

impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> Self {
        anyhow::Error::from(error).into()
    }
}

/// The refusal of `what`, in a build without the `extension` that it needs.
pub fn lacks(what: impl std::fmt::Display, extension: &str) -> String {
    format!(
        "{what}: this build lacks the extension {extension}: use the released binary, or build \
         with --features {extension}"
    )
}
