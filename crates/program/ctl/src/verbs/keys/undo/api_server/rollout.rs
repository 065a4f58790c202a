//! Refuses to create a workload that would get other pods than it had.

use quorate_undo::kubernetes::{Manifest, Rollout};

use super::{cluster::Stop, kubectl::Proxy};

/// A running controller may see the workload before its revisions, and forgets the current one.
const UNFINISHED: &str = "its rollout was not finished, and all its pods would get the newest \
    template: undo to a revision before the rollout, or keep its pods and status by an undo of its \
    namespace with --only-deleted and without --kubeconfig, while the controller manager is \
    STOPPED";

/// Passes if the former object itself is at `path`, as after a raw undo.
pub(super) async fn check(proxy: &Proxy, path: &str, object: &Manifest) -> Result<(), Stop> {
    if object.rollout() != Rollout::InPods {
        return Ok(());
    }
    match proxy.get(path).await?.text("/metadata/uid") {
        uid if uid == object.uid() => Ok(()),
        "" => Err(UNFINISHED.to_owned().into()),
        _ => Err(format!("{UNFINISHED}, and after you have deleted its successor").into()),
    }
}
