//! Reads Helm's records: a `Secret` or a `ConfigMap` for each version of a release.
//!
//! Source: `pkg/storage/storage.go` and `pkg/action/uninstall.go` of helm/helm.

/// Precedes the name of the release in the name of a record.
const RECORD_PREFIX: &str = "/sh.helm.release.v1.";
/// The `version` of a record's key once a release without hooks is deployed: Helm creates the
/// record as pending, and updates it once.
pub(super) const DEPLOYED_VERSION: i64 = 2;
/// The label `status` from the start of `helm uninstall` on, in protobuf and in JSON.
const UNINSTALL_LABELS: [&[u8]; 4] = [
    b"\x06status\x12\x0cuninstalling",
    b"\x06status\x12\x0buninstalled",
    br#""status":"uninstalling""#,
    br#""status":"uninstalled""#,
];

/// The folder and the release's name, if `key` is that of a record.
pub(super) fn release_of(key: &[u8]) -> Option<(&str, &str)> {
    let (folder, record) = str::from_utf8(key).ok()?.split_once(RECORD_PREFIX)?;
    Some((folder, record.rsplit_once(".v")?.0))
}

/// Whether `helm uninstall` has marked the record. The release itself is in base64, so it cannot
/// be mistaken for the label.
pub(super) fn is_uninstalling(value: &[u8]) -> bool {
    UNINSTALL_LABELS.iter().any(|label| value.windows(label.len()).any(|it| it == *label))
}
