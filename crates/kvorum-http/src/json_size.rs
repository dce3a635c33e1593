//! Bounds the structure that a JSON body becomes, before it is parsed. Three bytes of JSON can be an operation of hundreds.

/// Whether arrays and objects hold more than `values_max` values, at all depths together. An empty one counts as holding one.
///
/// This validates nothing. A parser builds no more of a malformed body than of the part before its first fault.
pub(crate) fn has_more_values(json: &[u8], values_max: usize) -> bool {
    let (mut values, mut in_string) = (0, false);
    let mut bytes = json.iter();
    while values <= values_max {
        match (in_string, bytes.next()) {
            (_, None) => return false,
            (_, Some(b'"')) => in_string = !in_string,
            (true, Some(b'\\')) => _ = bytes.next(),
            (false, Some(b'[' | b'{' | b',')) => values += 1,
            _ => {}
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_count_at_all_depths_but_not_within_strings() {
        for (json, values) in [
            ("[1,2,3]", 3),
            (r#"{"a":[[[1]]],"b":{}}"#, 6),
            (r#"["[{,\",,"]"#, 1),
            (r#"["\\",1]"#, 2),
        ] {
            assert!(!has_more_values(json.as_bytes(), values), "{json}");
            assert!(has_more_values(json.as_bytes(), values - 1), "{json}");
        }
    }
}
