//! Text in JSON. The loop over its bytes is here because this crate is fully optimized, and `kvorum-http` is not.

/// The content of a JSON string. It has none of Unicode's line ends either, at which some libraries split a stream.
pub fn escaped(text: &str) -> String {
    let quoted = serde_json::to_string(text).expect("each text is a JSON string");
    let content = &quoted[1..quoted.len() - 1];
    if content.is_ascii() {
        return content.to_owned();
    }
    content
        .replace('\u{85}', "\\u0085")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}
