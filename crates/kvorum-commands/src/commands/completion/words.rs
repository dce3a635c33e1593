//! Splits the text of a command line into words, as its shell will. Nothing is run: a word whose value only the shell
//! knows is marked.

use std::iter::Peekable;
use std::str::Chars;

use super::Shell;

/// A word without its quotes, and with `~` and exported variables replaced.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) text: String,
    /// False if it has a command substitution, a variable that is not exported, or the like.
    pub(super) is_known: bool,
    /// The word follows `<` or `>`.
    pub(super) is_redirection: bool,
}

impl Word {
    fn empty() -> Self {
        Word {
            text: String::new(),
            is_known: true,
            is_redirection: false,
        }
    }
}

/// A command line that may end in the middle of a word.
#[derive(Debug)]
pub(super) struct Line {
    /// The finished words, without redirections.
    pub(super) words: Vec<Word>,
    /// The word at the end; empty after a space.
    pub(super) last: Word,
    /// The quote that is open at the end.
    pub(super) quote: Option<char>,
    /// The text ends with a backslash that escapes nothing yet.
    pub(super) ends_in_escape: bool,
    /// `last` has begun, perhaps only with quotes.
    has_begun: bool,
}

type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Line {
    pub(super) fn split(text: &str, shell: Shell, variable: Variables<'_>) -> Line {
        let mut line = Line {
            words: Vec::new(),
            last: Word::empty(),
            quote: None,
            ends_in_escape: false,
            has_begun: false,
        };
        let mut rest = text.chars().peekable();
        while let Some(c) = rest.next() {
            match (line.quote, c) {
                (None, ' ' | '\t' | '\n') => line.end_word(),
                (None, '<' | '>') => line.redirect(),
                (None, '\\') if rest.next_if_eq(&'\n').is_some() => {}
                _ => {
                    line.read(c, &mut rest, shell == Shell::Fish, variable);
                    line.has_begun = true;
                }
            }
        }
        line
    }

    fn end_word(&mut self) {
        if std::mem::take(&mut self.has_begun) {
            let word = std::mem::replace(&mut self.last, Word::empty());
            self.words.extend((!word.is_redirection).then_some(word));
        }
    }

    fn redirect(&mut self) {
        // Digits before the operator are a file descriptor.
        self.last.is_redirection |=
            self.has_begun && self.last.text.bytes().all(|byte| byte.is_ascii_digit());
        self.end_word();
        self.last.is_redirection = true;
    }

    /// Reads a part of a word that starts with `c`.
    fn read(&mut self, c: char, rest: &mut Peekable<Chars<'_>>, is_fish: bool, variable: Variables<'_>) {
        match (self.quote, c) {
            (Some(quote), _) if c == quote => self.quote = None,
            (None, '\'' | '"') => self.quote = Some(c),
            (quote, '\\') if is_fish || quote != Some('\'') => self.escape(rest, is_fish),
            (Some('\''), _) => self.last.text.push(c),
            (_, '$') => self.expand(rest, variable),
            (_, '`') if !is_fish => {
                rest.find(|c| *c == '`');
                self.last.is_known = false;
            }
            (None, '(') => self.skip_parentheses(rest),
            (None, '~') if !self.has_begun => match (rest.peek(), variable("HOME")) {
                (Some('/'), Some(home)) => self.last.text.push_str(&home),
                _ => self.last.is_known = false,
            },
            _ => self.last.text.push(c),
        }
    }

    fn escape(&mut self, rest: &mut Peekable<Chars<'_>>, is_fish: bool) {
        let Some(c) = rest.next() else {
            self.ends_in_escape = true;
            return;
        };
        let is_escaped = match self.quote {
            None => true,
            Some('"') => "\"$\\".contains(c) || (c == '`' && !is_fish),
            Some(_) => "'\\".contains(c),
        };
        if !is_escaped {
            self.last.text.push('\\');
        }
        self.last.text.push(c);
        // In fish, `\n` and `\x1b` outside quotes stand for other characters.
        self.last.is_known &= !(is_fish && self.quote.is_none() && c.is_ascii_alphanumeric());
    }

    /// Reads what follows a `$`.
    fn expand(&mut self, rest: &mut Peekable<Chars<'_>>, variable: Variables<'_>) {
        if rest.next_if_eq(&'(').is_some() {
            return self.skip_parentheses(rest);
        }
        let name: String = match rest.next_if_eq(&'{') {
            Some(_) => rest.take_while(|c| *c != '}').collect(),
            None => std::iter::from_fn(|| rest.next_if(|c| c.is_ascii_alphanumeric() || *c == '_')).collect(),
        };
        // Without quotes, shells differ in how they split a value.
        match variable(&name).filter(|value| self.quote.is_some() || !value.contains(char::is_whitespace)) {
            Some(value) => self.last.text.push_str(&value),
            None => self.last.is_known = false,
        }
    }

    fn skip_parentheses(&mut self, rest: &mut Peekable<Chars<'_>>) {
        let mut depth = 1_usize;
        while depth > 0 {
            match rest.next() {
                Some('(') => depth += 1,
                Some(')') => depth -= 1,
                Some(_) => {}
                None => break,
            }
        }
        self.last.is_known = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `expected` has `|` between the words, and `?` for an unknown word.
    #[track_caller]
    fn check(shell: Shell, text: &str, expected: &str) {
        let variable = |name: &str| match name {
            "HOME" => Some("/home".to_owned()),
            "TWO" => Some("a b".to_owned()),
            _ => None,
        };
        let line = Line::split(text, shell, &variable);
        let words = line.words.iter().chain([&line.last]);
        let words: Vec<&str> = words
            .map(|word| if word.is_known { &word.text } else { "?" })
            .collect();
        assert_eq!(words.join("|"), expected);
    }

    #[test]
    fn quotes_and_escapes_are_removed() {
        check(Shell::Bash, "get  a\\ b '' \\\n c ", "get|a b||c|");
        check(Shell::Bash, r#"'a\'"\$\b"'$(x) "#, r"a\$\b$(x) ");
        check(Shell::Fish, r#"'a\'\\\b' "`\`" \( \n"#, r"a'\\b|`\`|(|?");
    }

    #[test]
    fn only_exported_variables_are_expanded() {
        check(
            Shell::Bash,
            r#"~/a a~ ${HOME}b "$TWO" $TWO $UNSET ~root"#,
            "/home/a|a~|/homeb|a b|?|?|?",
        );
        check(
            Shell::Zsh,
            "$(a (b) c) `d e` \"$(f \"g\")\" $'\\n' h",
            "?|?|?|?|h",
        );
        check(Shell::Fish, "(a b) c", "?|c");
    }

    #[test]
    fn redirections_are_no_arguments() {
        check(Shell::Bash, "put <in 2>&1 k>> out 'a>b' v", "put|k|a>b|v");
    }
}
