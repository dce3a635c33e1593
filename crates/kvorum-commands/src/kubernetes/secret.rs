//! Recognizes Secrets, and decides which of their fields may be shown.

use serde_json::Value;

use crate::kubernetes::Object;
use crate::kubernetes::changes::field_path;

/// The text that stands in for a hidden value.
pub const HIDDEN: &str = "(hidden)";

/// Whether a value starts as the API server starts a Secret. This also recognizes one that is cut or damaged.
pub fn is_start(value: &[u8]) -> bool {
    value.starts_with(b"k8s\0\n\x0c\n\x02v1\x12\x06Secret")
        || value.starts_with(br#"{"kind":"Secret","apiVersion":"v1""#)
}

/// Whether a key has the form `/registry/secrets/NAMESPACE/NAME`, with any prefix in place of `/registry`.
pub fn is_key(key: &[u8]) -> bool {
    let parts: Vec<&[u8]> = key.split(|byte| *byte == b'/').collect();
    matches!(parts[..], [b"", _, .., b"secrets", _, _])
}

/// Whether a Secret's field at this path may be shown. Annotations may not, because `kubectl apply` and other tools
/// keep a copy of the data there.
pub(crate) fn is_public(path: &str) -> bool {
    matches!(path, "apiVersion" | "kind" | "type" | "immutable")
        || (path.starts_with("metadata.") && !path.starts_with("metadata.annotations"))
}

impl Object {
    /// Whether the object is Kubernetes' own kind `Secret`.
    pub fn is_secret(&self) -> bool {
        self.api_version() == "v1" && self.kind() == "Secret"
    }

    /// A copy in which a Secret has the names of its entries and annotations, but not their values.
    pub fn without_secrets(&self) -> Object {
        let mut copy = self.clone();
        if self.is_secret() {
            hide("", &mut copy.fields);
        }
        copy
    }
}

fn hide(path: &str, value: &mut Value) {
    match value {
        _ if is_public(path) => {}
        Value::Object(fields) => {
            for (name, value) in fields {
                hide(&field_path(path, name), value);
            }
        }
        _ => *value = HIDDEN.into(),
    }
}
