//! The author of a version, as text and as JSON. The output for a version without one has no trace of it.

use kvorum_cli::escape;
use kvorum_client::proto::v1::Version;
use serde_json::{Map, Value};

/// `by alice` or `lease expired`.
pub fn text(version: &Version) -> Option<String> {
    match version.author.as_str() {
        "" => version.lease_expired.then(|| "lease expired".to_owned()),
        user => Some(format!("by {}", escape::key(user.as_bytes()))),
    }
}

/// The [`text`] as the last column of a line, with its tab.
pub fn column(version: Option<&Version>) -> String {
    version
        .and_then(text)
        .map_or_else(String::new, |text| format!("\t{text}"))
}

/// The field `author` or `lease_expired`.
pub fn fields(version: &Version) -> Map<String, Value> {
    let mut fields = Map::new();
    if !version.author.is_empty() {
        fields.insert("author".to_owned(), version.author.as_str().into());
    }
    if version.lease_expired {
        fields.insert("lease_expired".to_owned(), true.into());
    }
    fields
}

/// `object` with the [`fields`] of a version.
pub fn with_author(mut object: Value, version: Option<&Version>) -> Value {
    for (name, value) in version.into_iter().flat_map(fields) {
        object[name] = value;
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_can_pass_for_an_expiry_or_another_line() {
        let check = |author: &str, lease_expired| {
            column(Some(&Version {
                author: author.to_owned(),
                lease_expired,
                ..Version::default()
            }))
        };
        assert_eq!(check("", false), "");
        assert_eq!(check("", true), "\tlease expired");
        assert_eq!(check("alice", false), "\tby alice");
        assert!(check("lease expired", false).starts_with("\tby "));
        assert!(!check("alice\n7", false).contains('\n'));
    }
}
