//! Words of commands that messages advise.

/// A text as one word of a shell: quoted where it needs quotes.
pub fn word(text: &str) -> String {
    // No shell takes a NUL, but the message around the word must still be written.
    let word = shlex::Quoter::new().allow_nul(true).quote(text);
    word.expect("only a NUL can be refused").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_special_characters_are_quoted() {
        for (text, expected) in [
            ("etcd-0.ns.svc:2380", "etcd-0.ns.svc:2380"),
            ("my server", "'my server'"),
            ("it's", r#""it's""#),
            ("$HOME", "'$HOME'"),
            ("a\0", "'a\0'"),
            ("", "''"),
        ] {
            assert_eq!(word(text), expected);
        }
    }
}
