//! Counts the errors of a run.

use std::collections::BTreeMap;

/// Maximum number of distinct error messages in a report.
const ERROR_TEXTS_MAX: usize = 16;

/// Failed calls and wrong responses.
#[derive(Default)]
pub struct Errors {
    pub count: u64,
    /// The number of occurrences of each error message.
    pub texts: BTreeMap<String, u64>,
}

impl Errors {
    /// Adds an error.
    pub fn note(&mut self, text: String) {
        self.count += 1;
        if self.texts.len() < ERROR_TEXTS_MAX || self.texts.contains_key(&text) {
            *self.texts.entry(text).or_default() += 1;
        }
    }

    /// True if there was no error.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The distinct error messages.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        self.texts.keys()
    }
}
