//! Each command that a message, a finding or the console advises is accepted. The test finds them in the sources.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Command;
use clap::error::ErrorKind;

use crate::cli::commands;

const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The source files at or below `path`, without tests.
fn sources(path: &Path) -> Vec<PathBuf> {
    if path
        .file_stem()
        .is_some_and(|name| name == "tests" || name == "kvorum-fuzz")
    {
        return Vec::new();
    }
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| sources(&entry.unwrap().path()))
            .collect(),
        Err(_) if path.extension().is_some_and(|end| end == "rs" || end == "js") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// The command lines in these places: in backquotes, in `<code>`, or as a whole string.
fn advised(places: &[&str], program: &Command) -> Vec<String> {
    let mut found = Vec::new();
    for file in places
        .iter()
        .flat_map(|place| sources(&Path::new(CHECKOUT).join(place)))
    {
        let text = fs::read_to_string(file).unwrap().replace("\\\n", "");
        let lines = text
            .lines()
            .map(str::trim)
            .take_while(|line| *line != "mod tests {");
        for line in lines.filter(|line| !line.starts_with("//")) {
            for (at, _) in line.match_indices("kvorum ") {
                let advice = line[at..].split(['`', '"', '<', '>', '|']).next().unwrap();
                // A string may also be a sentence about kvorum.
                let names_command = advice
                    .split(' ')
                    .nth(1)
                    .is_some_and(|name| program.find_subcommand(name).is_some());
                if line[..at].ends_with(['`', '>']) || line[..at].ends_with('"') && names_command {
                    found.push(advice.to_owned());
                }
            }
        }
    }
    // The console computes the names of some commands.
    found.retain(|line| !line.starts_with("kvorum ${"));
    found
}

/// The arguments of a line. A `{field}` may stand for any words, so it is kept only as the value of a flag.
fn words(line: &str) -> Vec<&str> {
    let mut words: Vec<&str> = Vec::new();
    for word in line.split_whitespace().filter(|word| *word != "COMMAND") {
        match word.split('{').next().unwrap() {
            "" if words.last().is_some_and(|last| last.starts_with("--")) => words.push("VALUE"),
            "" => {}
            fixed => words.push(fixed),
        }
    }
    words
}

/// Lets placeholders such as `REVISION` pass as values.
fn with_any_values(command: Command) -> Command {
    let command = command.mut_args(|arg| match arg.get_action().takes_values() {
        true => arg.value_parser(clap::value_parser!(OsString)),
        false => arg,
    });
    command.mut_subcommands(with_any_values)
}

/// A sentence may name a command without its required arguments, so only wrong words count.
fn is_refused(program: &mut Command, words: &[&str]) -> bool {
    let wrong = [
        ErrorKind::UnknownArgument,
        ErrorKind::InvalidSubcommand,
        ErrorKind::ArgumentConflict,
        ErrorKind::TooManyValues,
    ];
    program
        .try_get_matches_from_mut(words)
        .is_err_and(|error| wrong.contains(&error.kind()))
}

#[test]
fn advised_commands_and_flags_exist() {
    let mut program = with_any_values(commands());
    assert!(is_refused(
        &mut program,
        &words("kvorum compact {revision} --physically")
    ));
    let mut lines = advised(&["crates", "console/views", "console/api"], &program);
    assert!(lines.len() > 200, "{lines:#?}");
    lines.retain(|line| is_refused(&mut program, &words(line)));
    assert!(lines.is_empty(), "{lines:#?}");
}

#[test]
fn commands_of_findings_take_the_options_that_the_console_advises() {
    let page = fs::read_to_string(format!("{CHECKOUT}/console/views/overview/findings.js")).unwrap();
    let exceptions = page.lines().find(|line| line.contains("\"except ")).unwrap();
    let mut program = with_any_values(commands());
    let mut lines = advised(
        &[
            "crates/kvorum-api/src/condition",
            "crates/kvorum-services/src/inspect",
        ],
        &program,
    );
    assert!(
        lines.iter().any(|line| line.starts_with("kvorum backup verify")),
        "{lines:#?}"
    );
    lines.retain(|line| {
        let words = words(line);
        let is_exempt = words.contains(&"--endpoints") || exceptions.contains(&format!("`{}`", words[1]));
        let mut options = ["--context=prod", "--endpoints=a:1"].into_iter();
        !is_exempt && options.any(|option| is_refused(&mut program, &[&words[..], &[option]].concat()))
    });
    assert!(lines.is_empty(), "{lines:#?}");
}
