//! What a checkout can hold in place of a file's content.

use std::fmt;

/// The filters whose placeholders can be recognized, each with their first bytes.
const SIGNATURES: [(&str, &[u8]); 2] = [
    ("lfs", b"version https://git-lfs.github.com/spec/v1"),
    ("git-crypt", b"\0GITCRYPT\0"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placeholder {
    Unmerged,
    /// The file is as git stores it, because the filter of this name has not run.
    Unfiltered(String),
}

impl Placeholder {
    /// Needs no repository, so it also finds the placeholders in an archive, and those of a filter that was told to skip them.
    pub(super) fn recognize(content: &[u8]) -> Option<Self> {
        let (filter, _) = SIGNATURES.iter().find(|(_, start)| content.starts_with(start))?;
        Some(Placeholder::Unfiltered((*filter).to_owned()))
    }

    /// Whether the content decides for this filter. A checkout can be complete although this user has not set the filter up.
    pub(super) fn is_recognizable(filter: &str) -> bool {
        SIGNATURES.iter().any(|(name, _)| *name == filter)
    }
}

impl fmt::Display for Placeholder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Placeholder::Unmerged => {
                f.write_str("its file is unmerged (resolve the conflict, and run `git add`)")
            }
            Placeholder::Unfiltered(filter) => write!(
                f,
                "git's filter `{}` has not run on its file (set the filter up, and check the file out again)",
                filter.escape_debug()
            ),
        }
    }
}
