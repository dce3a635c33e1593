//! Hints for removed spellings. clap would suggest a similar one, which may mean the opposite.

use std::ffi::OsString;

use clap::error::ContextKind;

/// A command, its removed flag or subcommand, and what to write instead.
const SUCCESSORS: &[(&str, &str, &str)] = &[
    ("backup", "restore", "`kvorum restore LOCATION --data-dir DIR`"),
    ("diff", "from", "--since"),
    ("diff", "to", "--until"),
    ("import", "with-leased", "--include-leased"),
    ("undo", "to", "--since"),
    ("watch", "rev", "--since with the revision before"),
];

/// The hint for the command line `args`, if the word that it was refused for has a successor.
pub fn hint(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let typed = error.get(ContextKind::InvalidArg);
    let typed = typed.or(error.get(ContextKind::InvalidSubcommand))?.to_string();
    let command = args.get(1)?;
    let (.., successor) = SUCCESSORS
        .iter()
        .find(|(of, word, _)| command == *of && typed.trim_start_matches('-') == *word)?;
    Some(format!("use {successor}"))
}
