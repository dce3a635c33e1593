//! The warning about a prefix such as `app`, which selects the keys of `app2/` as well as those of `app/`.

use kvorum_cli::escape;
use kvorum_cli::text::counted;

/// Warns if some of the `keys`, which `prefix` has selected, are outside the folder of that name.
pub(crate) fn warn<'a>(prefix: &[u8], keys: impl IntoIterator<Item = &'a [u8]>) {
    if let Some(warning) = warning(prefix, keys) {
        eprintln!("warning: {warning}");
    }
}

/// The text that [`warn`] prints.
pub(crate) fn warning<'a>(prefix: &[u8], keys: impl IntoIterator<Item = &'a [u8]>) -> Option<String> {
    let mut neighbours = keys.into_iter().filter(|key| is_neighbour(prefix, key));
    let first = neighbours.next()?;
    let others = match neighbours.count() as u64 {
        0 => String::new(),
        count => format!(" and {}", counted(count, "other key")),
    };
    let [prefix, first] = [prefix, first].map(escape::key);
    Some(format!(
        "the prefix `{prefix}` does not end with a slash, so it also selects `{first}`{others}; \
         `{prefix}/` selects only the folder"
    ))
}

fn is_neighbour(prefix: &[u8], key: &[u8]) -> bool {
    // Keys may have another separator than the slash, as in `app.` or `APP_`.
    let ends_with_name = prefix.last().is_some_and(|byte| !byte.is_ascii_punctuation());
    let next = key.strip_prefix(prefix).and_then(<[u8]>::first);
    ends_with_name && next.is_some_and(|byte| *byte != b'/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbour_continues_the_last_name_of_the_prefix() {
        for (prefix, key, expected) in [
            ("app", "app2/port", true),
            ("app", "app-old/port", true),
            ("app", "app/port", false),
            ("app", "app", false),
            ("app/", "app/port", false),
            ("APP_", "APP_PORT", false),
            ("", "app", false),
        ] {
            let found = is_neighbour(prefix.as_bytes(), key.as_bytes());
            assert_eq!(found, expected, "{prefix} {key}");
        }
    }
}
