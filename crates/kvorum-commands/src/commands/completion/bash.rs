//! Quotes candidates for bash, which inserts them as they are. zsh and fish quote by themselves.

use super::words::Line;

/// The text that takes the place of `replaced`, the end of the line, so that its last word continues with `rest`. What the
/// user typed stays as it is. `None` if readline would not insert the text faithfully.
pub(super) fn replacement(line: &Line, replaced: &str, rest: &str) -> Option<String> {
    let kept = match line.ends_in_escape {
        true => replaced.strip_suffix('\\')?,
        false => replaced,
    };
    let mut text = kept.to_owned();
    for c in rest.chars() {
        match (line.quote, c) {
            (Some('\''), '\'') => text.push_str(r"'\''"),
            // Within double quotes, nothing keeps `!` from the expansion of history.
            (Some('"'), '!') => text.push_str(r#""\!""#),
            (Some('"'), '"' | '$' | '`' | '\\') => text.extend(['\\', c]),
            (None, _) if c.is_ascii() && !c.is_ascii_alphanumeric() && !"/._-+,:=@%".contains(c) => {
                text.extend(['\\', c]);
            }
            _ => text.push(c),
        }
    }
    match line.quote {
        // Readline takes a leading quote for the opening one, and a trailing quote for the closing one.
        Some(quote) if text.starts_with(quote) => return None,
        Some(quote) if text.ends_with(quote) => text.push(quote),
        _ => {}
    }
    Some(text)
}
