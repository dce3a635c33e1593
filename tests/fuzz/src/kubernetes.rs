//! The objects that Kubernetes stores. An input is two values, so that their comparison is tested too.

use std::convert::Infallible;

use kvorum_commands::kubernetes::Object;
use kvorum_commands::kubernetes::secret::HIDDEN;

use crate::{Target, split};

const SEPARATOR: &[u8] = b"====";

pub(crate) const TARGETS: &[Target] = &[Target {
    name: "kubernetes",
    examples,
    check,
    rounds: 1000,
}];

fn examples() -> Vec<Vec<u8>> {
    let values: [&[u8]; 5] = [
        include_bytes!("../included/deployment-1"),
        include_bytes!("../included/deployment-2"),
        include_bytes!("../included/secret-1"),
        br#"{"kind":"Secret","apiVersion":"v1","data":{"a":"Yg=="},"l":[{"name":"a"},{"name":"b"}]}"#,
        br#"{"apiVersion":"a/v1","kind":"A","l":[{"name":"b","n":[1.5,null]},{"name":"a"}]}"#,
    ];
    values.windows(2).map(|pair| pair.join(SEPARATOR)).collect()
}

fn check(input: &[u8]) -> bool {
    let (before, after) = split(input, SEPARATOR);
    let [Some(before), Some(after)] = [before, after].map(decode) else {
        return false;
    };
    let has_secret = before.is_secret() || after.is_secret();
    let mut has_changes = false;
    let Ok(()) = before.compare::<Infallible>(&after, &mut |change| {
        assert_ne!(change.before, change.after);
        assert!(change.is_hidden || !has_secret || !change.path.starts_with("data"));
        has_changes = true;
        Ok(())
    });
    assert_eq!(has_changes, before.fields() != after.fields());
    true
}

fn decode(value: &[u8]) -> Option<Object> {
    let object = Object::decode(value)?;
    assert!(object.to_string().starts_with(object.kind()));
    assert!(object.to_yaml().contains("kind:"));
    if object.is_secret()
        && let Some(data) = object.without_secrets().fields()["data"].as_object()
    {
        assert!(data.values().all(|value| value == HIDDEN || value.is_object()));
    }
    Some(object)
}
