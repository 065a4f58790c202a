//! Decides whether a Kubernetes object may be written behind kube-apiserver.
//!
//! These rules imitate a few of Kubernetes' own, and cannot be complete. No further ones are added:
//! an undo through kube-apiserver leaves the decision to it.

/// Why an object is refused whose owner is absent.
pub const OWNERLESS: &str = "its owner is gone or may not be read, so Kubernetes would delete it \
    again: undo the owner first, or create the object anew with kubectl";

/// What the other objects in the store show about the write of one.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Its owner neither exists nor returns with it.
    pub lacks_owner: bool,
    /// Why kube-apiserver could not read it: its encryption key or its version is retired.
    pub unreadable: Option<String>,
    /// It is a volume that is erased without its claim, and the claim is absent.
    pub lacks_claim: bool,
    /// How one of Kubernetes' controllers would erase a volume to match it.
    pub erasure: Option<String>,
}

/// Why an object must not be written. A caller that has not read its surroundings may write none.
pub fn refusal(surroundings: Option<Surroundings>) -> Option<String> {
    let Some(Surroundings { lacks_owner, unreadable, lacks_claim, erasure }) = surroundings else {
        let why = "these keys hold objects of Kubernetes, which only kube-apiserver can check: use \
                   `quorate ctl undo --kubeconfig`";
        return Some(why.to_owned());
    };
    let erased = "Kubernetes would erase this volume: bring its claim back first";
    let ownerless = lacks_owner.then(|| OWNERLESS.to_owned());
    ownerless.or(unreadable).or(lacks_claim.then(|| erased.into())).or(erasure)
}

/// Why an object is refused that would get `claim` deleted, and with it `volume`.
pub fn erasure(claim: &str, volume: &str) -> String {
    format!(
        "to match this version, Kubernetes deletes the claim {}, which ERASES the volume {}: give \
         the volume the reclaim policy Retain, or add --allow-erasing-volumes",
        claim.escape_debug(),
        volume.escape_debug()
    )
}
