//! Parses a command line as etcdctl does: any flag may stand before, between or after the names of the command.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Command};
use kvorum_cli::args::{CONCEALED, looks_like_flag};

use crate::etcdctl::{Failed, NAME, command, go};

/// A parsed command line.
pub struct Line {
    pub command: String,
    /// Empty if the command has no subcommands.
    pub subcommand: String,
    /// The flags, global ones too, and the positional arguments.
    pub matches: ArgMatches,
    /// How many of the positional arguments follow `--`; `None` without `--`.
    pub after_dashes: Option<usize>,
}

impl Line {
    /// Parses the arguments that follow the program's name.
    ///
    /// # Errors
    /// The arguments are malformed, or ask for help: see [`is_help`].
    pub fn parse(arguments: Vec<OsString>) -> Result<Line, clap::Error> {
        Line::parse_as(command::definition(), arguments)
    }

    /// Like [`Line::parse`], for any program.
    pub fn parse_as(definition: Command, arguments: Vec<OsString>) -> Result<Line, clap::Error> {
        let arguments = names_first(&definition, arguments);
        let after_dashes = arguments.iter().position(|word| word == "--");
        let after_dashes = after_dashes.map(|at| arguments.len() - at - 1);
        let mut root = definition.try_get_matches_from(arguments)?;
        let (command, mut matches) = root.remove_subcommand().expect("a command is required");
        let (subcommand, matches) = matches.remove_subcommand().unwrap_or((String::new(), matches));
        Ok(Line {
            command,
            subcommand,
            matches,
            after_dashes,
        })
    }

    /// Parses a command from a line of standard input.
    pub fn of_input(text: &str) -> Result<Line, String> {
        let words = go::words(text)?;
        let words = words.into_iter().map(|word| OsString::from_vec(word.into()));
        Line::parse(words.collect()).map_err(|error| match is_help(&error) {
            true => "not a request".to_owned(),
            false => refusal(NAME, &error)
                .message
                .lines()
                .next()
                .unwrap_or_default()
                .to_owned(),
        })
    }
}

/// Moves the names of the command and the subcommand before all flags. clap expects the flags of a command after it.
fn names_first(root: &Command, arguments: Vec<OsString>) -> Vec<OsString> {
    let (mut ordered, mut flags) = (vec![OsString::from(root.get_name())], Vec::new());
    let (mut arguments, mut command) = (arguments.into_iter().peekable(), Some(root));
    while let Some(parent) = command.filter(|command| command.has_subcommands())
        && let Some(word) = arguments.next_if(|word| word != "--")
    {
        if word.as_bytes().starts_with(b"-") {
            let value = arguments.next_if(|_| takes_value(root, parent, &word.to_string_lossy()));
            flags.extend([word].into_iter().chain(value));
        } else {
            command = subcommand(parent, &word.to_string_lossy());
            ordered.push(word);
        }
    }
    // `etcdctl --endpoints=X help get`: the command `help` takes no flags.
    if ordered.get(1).is_none_or(|name| name != "help") {
        ordered.extend(flags);
    }
    ordered.extend(arguments);
    ordered
}

/// The subcommand with this name, or the only one whose name starts with it.
fn subcommand<'a>(parent: &'a Command, name: &str) -> Option<&'a Command> {
    parent.find_subcommand(name).or_else(|| {
        let mut all = parent.get_subcommands();
        let is_meant = |command: &&Command| command.get_name().starts_with(name);
        all.find(is_meant).filter(|_| all.find(is_meant).is_none())
    })
}

/// Whether the word after `flag` is its value. The flag is a global one, or belongs to a command below `parent`. If
/// commands disagree, the first one decides.
fn takes_value(root: &Command, parent: &Command, flag: &str) -> bool {
    let below = parent.get_subcommands();
    let below = below.flat_map(|command| [command].into_iter().chain(command.get_subcommands()));
    let mut arguments = [root].into_iter().chain(below).flat_map(Command::get_arguments);
    let found = arguments.find(|arg| match flag.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long),
        None => arg.get_short().is_some_and(|short| flag == format!("-{short}")),
    });
    found.is_some_and(|arg| !arg.is_require_equals_set())
}

/// True if the "error" is a help text.
pub fn is_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// The error for malformed arguments, with etcdctl's text for an unknown command or flag.
pub fn refusal(program: &str, error: &clap::Error) -> Failed {
    let culprit = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let usage = format!("Run '{program} --help' for usage.");
    Failed::error(match error.kind() {
        ErrorKind::InvalidSubcommand => match culprit(ContextKind::InvalidSubcommand).as_str() {
            name @ "check" => {
                format!(
                    "`{program} {name}` is not supported by kvorum: use kvorum bench, or etcd's own etcdctl"
                )
            }
            name @ ("completion" | "defrag" | "hashkv" | "migrate") => {
                format!("`{program} {name}` is not supported by kvorum")
            }
            name => format!("unknown command \"{name}\" for \"{program}\"\n{usage}"),
        },
        ErrorKind::UnknownArgument => {
            let flag = culprit(ContextKind::InvalidArg);
            let shown = if looks_like_flag(&flag) {
                flag.as_str()
            } else {
                CONCEALED
            };
            format!("unknown flag: {shown}\n{usage}")
        }
        _ => {
            let text = error.render().to_string();
            text.strip_prefix("error: ")
                .unwrap_or(&text)
                .trim_end()
                .to_owned()
        }
    })
}

/// The positional arguments.
pub fn given(matches: &ArgMatches) -> Vec<&OsString> {
    matches.get_many("words").into_iter().flatten().collect()
}

/// Exactly `N` positional arguments, as text. Any other number fails with `message`.
pub fn exactly<const N: usize>(matches: &ArgMatches, message: &str) -> Result<[String; N], Failed> {
    let words: Result<Vec<String>, Failed> = given(matches).into_iter().map(text).collect();
    words?.try_into().map_err(|_| Failed::arguments(message))
}

/// An argument that must be text, such as a name or a number.
pub fn text(word: &OsString) -> Result<String, Failed> {
    let refused = |_| Failed::arguments(format!("argument {} is not UTF-8", go::quoted(word.as_bytes())));
    word.clone().into_string().map_err(refused)
}

/// The value of a string flag.
pub fn text_of<'a>(matches: &'a ArgMatches, name: &str) -> &'a str {
    matches.get_one::<String>(name).map_or("", String::as_str)
}

/// The value of an integer flag.
pub fn number_of(matches: &ArgMatches, name: &str) -> i64 {
    *matches.get_one(name).expect("numbers have defaults")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<Line, clap::Error> {
        Line::parse(words.split(' ').map(OsString::from).collect())
    }

    #[test]
    fn flags_stand_anywhere_and_the_last_of_two_counts() {
        let words = "--endpoints a:1,b:2 --limit 3 --prefix get k -w json --write-out=table --hex=false --endpoints=c:3";
        let Line { command, matches, .. } = parse(words).unwrap();
        assert_eq!(command, "get");
        assert!(matches.get_flag("prefix") && !matches.get_flag("hex") && !matches.get_flag("keys-only"));
        assert_eq!(text_of(&matches, "write-out"), "table");
        assert_eq!(number_of(&matches, "limit"), 3);
        let endpoints: Vec<&String> = matches.get_many("endpoints").unwrap().collect();
        assert_eq!(endpoints, ["a:1", "b:2", "c:3"]);
        assert_eq!(given(&matches), ["k"]);
    }

    #[test]
    fn the_value_of_a_flag_is_no_command_and_no_flag() {
        let line = parse("--user get --password -x endpoint --cluster -w table status").unwrap();
        assert_eq!((&*line.command, &*line.subcommand), ("endpoint", "status"));
        assert_eq!(text_of(&line.matches, "user"), "get");
        assert_eq!(text_of(&line.matches, "password"), "-x");
        assert!(line.matches.get_flag("cluster"));
    }

    #[test]
    fn a_command_may_be_shortened() {
        assert_eq!(parse("compact 7").unwrap().command, "compaction");
        assert_eq!(parse("mem --learner a n").unwrap().subcommand, "add");
    }

    #[test]
    fn refusals_name_the_word() {
        let refused = |words| refusal(NAME, &parse(words).err().unwrap()).message;
        assert!(refused("check perf --load=s").contains("use kvorum bench"));
        assert!(refused("nonsense").starts_with("unknown command \"nonsense\""));
        assert!(refused("--nonsense get k").starts_with("unknown flag: --nonsense\n"));
        for words in ["--hex help get", "user", "--help", "-h user add"] {
            assert!(is_help(&parse(words).err().unwrap()), "{words}");
        }
    }
}
