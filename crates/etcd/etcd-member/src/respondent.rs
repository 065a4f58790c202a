//! The port through which the console answers other members' questions.

use std::sync::Arc;

use bytes::Bytes;

/// Takes the answer to a question, on any thread.
pub type Respond = Box<dyn FnOnce(Bytes) + Send>;

/// Answers the console's questions on this member.
pub trait Respondent: Send + Sync {
    /// Answers now or later. Called on a thread that serves a peer or clients: it must not block.
    fn respond(self: Arc<Self>, question: &[u8], respond: Respond);
}
