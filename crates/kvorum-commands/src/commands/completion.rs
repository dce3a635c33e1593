//! Completion in bash, zsh and fish.
//!
//! `kvorum completion SHELL` prints a short script that knows no commands. At each Tab, the script passes the text of the
//! command line to `kvorum completion SHELL --before TEXT`. The first line of the answer is `files`, `directories` or `words`.
//! After `words`, each line is a candidate, perhaps with a tab and a description.
//!
//! `words` splits the text without running any of it, `place` finds what belongs at the cursor, `cluster` asks for keys and
//! members, and `bash` quotes them. Candidates have no control characters, and no script evaluates them.
//!
//! `clap_complete` cannot replace this: its completers do not see the endpoints on the line, and its script for bash inserts
//! candidates without quoting, so a key such as `$(reboot)` would become a command.

mod bash;
mod cluster;
mod place;
mod words;

use std::io::Write;

use clap::{Arg, Args, Command, ValueEnum};
use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;

use self::place::{Place, Wanted};
use self::words::Line;
use crate::Output;
use crate::commands::context;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Print the script that completes commands and keys in a shell
#[derive(Args)]
#[command(before_help = example(&["kvorum completion bash"]))]
#[command(
    after_help = "Completes commands, flags, contexts, members, and keys folder by folder. To load it in each shell:\n  \
                  bash  in ~/.bashrc: eval \"$(kvorum completion bash)\"\n  \
                  zsh   in ~/.zshrc, after compinit: eval \"$(kvorum completion zsh)\"\n  \
                  fish  in ~/.config/fish/config.fish: kvorum completion fish | source"
)]
pub struct CompletionArgs {
    /// Shell to print the script for
    #[arg(value_enum)]
    shell: Shell,
    /// Print the candidates for a command line with this text before the cursor
    #[arg(long, hide = true)]
    before: Option<String>,
    /// The text after the cursor
    #[arg(long, hide = true, default_value = "")]
    after: String,
    /// The end of `before` that bash replaces with a candidate
    #[arg(long, hide = true, default_value = "")]
    replaced: String,
}

/// A whole word that can stand at the cursor, without quotes.
struct Candidate {
    word: String,
    description: String,
}

impl Candidate {
    fn new(word: impl Into<String>) -> Self {
        Candidate::described(word, None::<&str>)
    }

    /// With the first sentence of a help text.
    fn described(word: impl Into<String>, help: Option<impl ToString>) -> Self {
        let help = help.map(|help| help.to_string()).unwrap_or_default();
        let ends = [". ", "; ", " [default", "\n"]
            .into_iter()
            .filter_map(|end| help.find(end));
        Candidate {
            word: word.into(),
            description: help[..ends.min().unwrap_or(help.len())].to_owned(),
        }
    }
}

/// Prints the script of a shell, or answers that script. `program` is the definition of the command line.
///
/// # Errors
/// The output cannot be written. A cluster that does not answer is no error: there are no candidates then.
pub fn run(args: &CompletionArgs, program: Command) -> Result<(), Failure> {
    let text = match (&args.before, args.shell) {
        (Some(before), _) => answer(args, before, program),
        (None, Shell::Bash) => include_str!("completion/kvorum.bash").to_owned(),
        (None, Shell::Zsh) => include_str!("completion/kvorum.zsh").to_owned(),
        (None, Shell::Fish) => include_str!("completion/kvorum.fish").to_owned(),
    };
    let mut out = Output::start();
    out.write_all(text.as_bytes())?;
    out.end()
}

fn answer(args: &CompletionArgs, before: &str, mut program: Command) -> String {
    program.build();
    let variable = |name: &str| std::env::var(name).ok();
    let line = Line::split(before, args.shell, &variable);
    let place = Place::after(&program, &line.words);
    let (flag, wanted) = place.wanted(&line.last);
    let typed = &line.last.text[flag.len()..];
    let connection = || {
        // Options after the cursor count, too. The filler keeps an empty word at the cursor in its place.
        let filler = if line.last.text.is_empty() { "x" } else { "" };
        let mut whole = Line::split(&format!("{before}{filler}{}", args.after), args.shell, &variable);
        if !whole.last.text.is_empty() || !whole.last.is_known {
            whole.words.push(whole.last);
        }
        Place::after(&program, &whole.words).given
    };
    let mut candidates = match wanted {
        Wanted::Files => return "files\n".to_owned(),
        Wanted::Directories => return "directories\n".to_owned(),
        _ if !line.last.is_known => Vec::new(),
        Wanted::Nothing => Vec::new(),
        Wanted::Commands => commands(place.command),
        Wanted::Flags => flags(place.command),
        Wanted::Values(arg) => values(arg),
        Wanted::Contexts => (context::names().into_iter().flatten())
            .map(Candidate::new)
            .collect(),
        Wanted::Members => cluster::members(&program, &connection()),
        Wanted::Keys => cluster::keys(&program, &connection(), typed),
    };
    // A key that starts with a dash would be read as a flag.
    let may_have_dash = typed.starts_with('-') || !flag.is_empty() || place.is_after_dashes;
    candidates.retain(|Candidate { word, .. }| {
        word.starts_with(typed)
            && (may_have_dash || !word.starts_with('-'))
            && escape::line(word.as_bytes()) == *word
    });
    let lines = candidates
        .iter()
        .filter_map(|Candidate { word, description }| match args.shell {
            Shell::Bash => bash::replacement(&line, &args.replaced, &word[typed.len()..]),
            _ if description.is_empty() => Some(format!("{flag}{word}")),
            _ => Some(format!("{flag}{word}\t{description}")),
        });
    lines.fold("words\n".to_owned(), |text, line| text + &line + "\n")
}

fn commands(command: &Command) -> Vec<Candidate> {
    let shown = command.get_subcommands().filter(|command| !command.is_hide_set());
    shown
        .map(|command| Candidate::described(command.get_name(), command.get_about()))
        .collect()
}

fn flags(command: &Command) -> Vec<Candidate> {
    let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
    shown
        .filter_map(|arg| {
            Some(Candidate::described(
                format!("--{}", arg.get_long()?),
                arg.get_help(),
            ))
        })
        .collect()
}

/// The values of an argument that has a fixed set of them. Settings list theirs in the placeholder: `text|json`.
fn values(arg: &Arg) -> Vec<Candidate> {
    let listed = match place::placeholder(arg) {
        "BOOL" => "true|false",
        name if name.contains('|') && !name.contains(char::is_uppercase) => name,
        _ => "",
    };
    let possible = arg
        .get_possible_values()
        .into_iter()
        .filter(|value| !value.is_hide_set());
    possible
        .map(|value| Candidate::described(value.get_name(), value.get_help()))
        .chain(listed.split_terminator('|').map(Candidate::new))
        .collect()
}

/// Entry point for `kvorum-fuzz`: any text can be split as a line, and stays one word when it is quoted as a key.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) -> bool {
    let text = escape::line(input);
    let split = |text: &str, shell| Line::split(text, shell, &|_| None);
    for typed in ["k", "'k", "\"k"] {
        let quoted =
            bash::replacement(&split(typed, Shell::Bash), "k", &text).expect("it starts with a letter");
        let line = split(&typed.replace('k', &quoted), Shell::Bash);
        assert!(line.words.is_empty() && line.last.is_known, "{quoted}");
        assert_eq!(line.last.text, format!("k{text}"));
    }
    let lines = [Shell::Bash, Shell::Fish].map(|shell| split(&text, shell));
    lines.iter().all(|line| line.quote.is_none())
}
