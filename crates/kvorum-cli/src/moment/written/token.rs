//! Splits a text into numbers, words, spaces and other signs.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    /// ASCII digits.
    Number(&'a str),
    /// ASCII letters.
    Word(&'a str),
    /// Any white space: browsers write a narrow one before `PM`.
    Space,
    Sign(char),
}

pub(crate) fn split(mut text: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let run = |belongs: fn(char) -> bool| text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()));
        let (token, rest) = if first.is_ascii_digit() {
            let (digits, rest) = run(|c| c.is_ascii_digit());
            (Token::Number(digits), rest)
        } else if first.is_ascii_alphabetic() {
            let (letters, rest) = run(|c| c.is_ascii_alphabetic());
            (Token::Word(letters), rest)
        } else if first.is_whitespace() {
            (Token::Space, text.trim_start())
        } else {
            (Token::Sign(first), &text[first.len_utf8()..])
        };
        tokens.push(token);
        text = rest;
    }
    tokens
}
