//! The fields that have names.

/// The number, the name and the shape of each known field of a message.
pub(super) type Schema = &'static [(u64, &'static str, Shape)];

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// A string or a number. An empty one is left out, as in Kubernetes' JSON.
    Scalar,
    Flag,
    Time,
    Texts,
    /// A map from strings to strings or bytes.
    Pairs,
    Message(Schema),
    Messages(Schema),
    /// It is not shown.
    Omitted,
}

impl Shape {
    /// The known fields within.
    pub(super) fn inner(self) -> Schema {
        if let Self::Message(schema) | Self::Messages(schema) = self { schema } else { &[] }
    }
}

const OWNER: Schema = &[
    (1, "kind", Shape::Scalar),
    (3, "name", Shape::Scalar),
    (4, "uid", Shape::Scalar),
    (5, "apiVersion", Shape::Scalar),
    (6, "controller", Shape::Flag),
    (7, "blockOwnerDeletion", Shape::Flag),
];

/// A manager's list of fields is often longer than the object, and kubectl hides it too.
const MANAGER: Schema = &[
    (1, "manager", Shape::Scalar),
    (2, "operation", Shape::Scalar),
    (3, "apiVersion", Shape::Scalar),
    (4, "time", Shape::Time),
    (6, "fieldsType", Shape::Omitted),
    (7, "fieldsV1", Shape::Omitted),
    (8, "subresource", Shape::Scalar),
];

const METADATA: Shape = Shape::Message(&[
    (1, "name", Shape::Scalar),
    (2, "generateName", Shape::Scalar),
    (3, "namespace", Shape::Scalar),
    (4, "selfLink", Shape::Scalar),
    (5, "uid", Shape::Scalar),
    (6, "resourceVersion", Shape::Scalar),
    (7, "generation", Shape::Scalar),
    (8, "creationTimestamp", Shape::Time),
    (9, "deletionTimestamp", Shape::Time),
    (10, "deletionGracePeriodSeconds", Shape::Scalar),
    (11, "labels", Shape::Pairs),
    (12, "annotations", Shape::Pairs),
    (13, "ownerReferences", Shape::Messages(OWNER)),
    (14, "finalizers", Shape::Texts),
    (17, "managedFields", Shape::Messages(MANAGER)),
]);

/// The head of an object in JSON, where numbers mean nothing.
pub(super) const JSON_OBJECT: Schema =
    &[(0, "kind", Shape::Scalar), (0, "apiVersion", Shape::Scalar), (0, "metadata", METADATA)];

/// The known fields of an object in protobuf.
pub(super) fn of_object(api_version: &[u8], kind: &[u8]) -> Schema {
    match (api_version, kind) {
        (b"v1", b"ConfigMap") => &[
            (1, "metadata", METADATA),
            (2, "data", Shape::Pairs),
            (3, "binaryData", Shape::Pairs),
            (4, "immutable", Shape::Flag),
        ],
        (b"v1", b"Secret") => &[
            (1, "metadata", METADATA),
            (2, "data", Shape::Pairs),
            (3, "type", Shape::Scalar),
            (5, "immutable", Shape::Flag),
        ],
        _ => &[(1, "metadata", METADATA)],
    }
}
