//! The layer of [quotas](crate::quotas).

use std::marker::PhantomData;

use super::{Applier, Applying};
use crate::{Command, ReadError, Reply};

/// Holds the commands that pass it to their prefixes' limits. What a standby's source or another
/// site has admitted enters below it, and is only counted. So are the commands of an archive, which
/// may have been admitted by the rule of another feature level.
pub(crate) struct Quotas<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Quotas<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        if cx.run.known.accounts.is_empty() || cx.layers.is_replaying {
            return Next::apply(cx, command);
        }
        // Which puts run is known only after a transaction's comparisons, so they are judged there.
        cx.run.known.accounts.enforce();
        let reply = Next::apply(cx, command);
        cx.run.known.accounts.end_command();
        reply
    }
}
