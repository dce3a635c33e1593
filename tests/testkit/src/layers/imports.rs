//! Finds the paths by which a source file refers to items of its own crate.

use std::iter::Peekable;
use std::vec::IntoIter;

type Tokens<'a> = Peekable<IntoIter<&'a str>>;

/// Lists each path in `source` that begins with `crate`, `super` or `self`, in a `use` or anywhere else. `file` is
/// relative to `src`. The paths are written from the crate's root, such as `core::Core`.
pub fn paths_in(file: &str, source: &str) -> Vec<String> {
    let file = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let mut module: Vec<&str> = file.split('/').collect();

    // An inline module changes what `super` means. So each open brace keeps the length of the path outside of it.
    let mut outer_lengths = Vec::new();
    let mut paths = Vec::new();
    let mut tokens = tokens_of(source);
    while let Some(token) = tokens.next() {
        match token {
            "mod" => {
                let name = tokens.next().unwrap();
                if tokens.next_if_eq(&"{").is_some() {
                    outer_lengths.push(module.len());
                    module.push(name);
                }
            }
            "{" => outer_lengths.push(module.len()),
            "}" => module.truncate(outer_lengths.pop().unwrap()),
            "crate" | "super" | "self" if matches!(tokens.peek(), Some(&("::" | "as"))) => {
                read_path(token, &mut tokens, module.clone(), &mut paths);
            }
            _ => {}
        }
    }
    paths
}

/// Reads the path that begins with `segment` in the module `path`. A group in braces adds one path for each of its items.
fn read_path<'a>(segment: &'a str, tokens: &mut Tokens<'a>, mut path: Vec<&'a str>, paths: &mut Vec<String>) {
    match segment {
        "{" => loop {
            match tokens.next().unwrap() {
                "}" => return,
                "," => {}
                "as" => _ = tokens.next(),
                item => read_path(item, tokens, path.clone(), paths),
            }
        },
        "crate" => path.clear(),
        "super" => _ = path.pop(),
        "self" | "<" => {}
        name => path.push(name),
    }
    if tokens.next_if_eq(&"::").is_some() {
        read_path(tokens.next().unwrap(), tokens, path, paths);
    } else {
        paths.push(path.join("::"));
    }
}

/// Splits `source` into words and punctuation. A comment or a literal is one token, so its text is never taken for code.
fn tokens_of(source: &str) -> Tokens<'_> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_bytes(rest));
        tokens.push(token);
        rest = after.trim_start();
    }
    tokens.into_iter().peekable()
}

/// The length of the token at the start of `text`.
fn token_bytes(text: &str) -> usize {
    let through = |end: &str, from: usize| from + text[from..].find(end).unwrap() + end.len();

    // A raw string has no escapes, and ends with as many `#` as it begins with.
    if let Some(raw) = text.strip_prefix("r").or(text.strip_prefix("br")) {
        let quoted = raw.trim_start_matches('#');
        if quoted.starts_with('"') {
            let end = format!("\"{}", "#".repeat(raw.len() - quoted.len()));
            return through(&end, text.len() - quoted.len() + 1);
        }
    }

    let is_in_word = |c: char| c.is_alphanumeric() || c == '_';
    match text.chars().take(3).collect::<Vec<_>>()[..] {
        ['/', '/', ..] => text.find('\n').unwrap_or(text.len()),
        ['/', '*', ..] => through("*/", 2),
        [':', ':', ..] => 2,
        ['"', ..] => string_bytes(text),
        ['\'', '\\', _] => through("'", 3),
        ['\'', _, '\''] => through("'", 1),
        [first, ..] if !is_in_word(first) => first.len_utf8(),
        _ => text.find(|c| !is_in_word(c)).unwrap_or(text.len()),
    }
}

/// The length of the string literal at the start of `text`, with its quotes.
fn string_bytes(text: &str) -> usize {
    let mut end = 1;
    loop {
        match text.as_bytes()[end] {
            b'"' => return end + 1,
            b'\\' => end += 2,
            _ => end += 1,
        }
    }
}
