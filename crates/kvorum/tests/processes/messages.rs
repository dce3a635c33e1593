//! Every flag and command that a message names exists. The messages are the string literals of the program's crates and
//! its help; what exists is what the help of the program lists.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::program::try_run;

/// Flags that the program passes to itself, and that its help omits.
const HIDDEN: [&str; 5] = [
    "--until-stdin-closes",
    "--started-as",
    "--without-command",
    "--keep-job",
    "--member-of",
];

/// The source files below `dir`, without those of tests and generated code.
fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap();
        if stem == "tests" || stem == "fault_points" || stem == "generated" {
            continue;
        }
        match path.is_dir() {
            true => sources(&path, found),
            false => found.extend(path.extension().is_some_and(|end| end == "rs").then_some(path)),
        }
    }
}

/// The string literals of Rust source, up to its module of tests.
fn literals(source: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut rest = source.split("\nmod tests {").next().unwrap();
    while let Some(c) = rest.chars().next() {
        let after = |text: &str| rest.find(text).map_or(rest.len(), |at| at + text.len());
        let taken = if rest.starts_with("//") {
            after("\n")
        } else if let Some(quote) = ["'\"'", "'\\\"'"].iter().find(|quote| rest.starts_with(**quote)) {
            quote.len()
        } else if rest.starts_with("r#\"") {
            found.push(rest[3..after("\"#") - 2].to_owned());
            after("\"#")
        } else if c == '"' {
            let (mut text, mut chars) = (String::new(), rest.char_indices().skip(1).peekable());
            loop {
                match chars.next().expect("a literal ends") {
                    (at, '"') => {
                        found.push(text);
                        break at + 1;
                    }
                    (_, '\\') => match chars.next().unwrap().1 {
                        '\n' => while chars.next_if(|(_, c)| c.is_whitespace()).is_some() {},
                        'n' | 't' => text.push('\n'),
                        escaped => text.push(escaped),
                    },
                    (_, c) => text.push(c),
                }
            }
        } else {
            c.len_utf8()
        };
        rest = &rest[taken..];
    }
    found
}

fn is_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_lowercase())
        && word
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
}

/// The long flags in a text. One that ends in a dash is a pattern, such as `--peer-*`.
fn flags(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    words.filter(|word| word.strip_prefix("--").is_some_and(is_name) && !word.ends_with('-'))
}

/// The help of each command, by its words; the program's own has none.
struct Program(BTreeMap<Vec<String>, String>);

impl Program {
    async fn read() -> Program {
        let (mut helps, mut open) = (BTreeMap::<Vec<String>, String>::new(), vec![Vec::new()]);
        while let Some(words) = open.pop() {
            let arguments: Vec<&str> = words.iter().map(String::as_str).chain(["--help"]).collect();
            let ran = try_run(&arguments).await;
            let parent = words.split_last().and_then(|(_, parent)| helps.get(parent));
            if ran.code != Some(0) || parent == Some(&ran.stdout) || helps.contains_key(&words) {
                continue;
            }
            if words.is_empty() || ran.stdout.to_lowercase().contains("commands:\n") {
                let listed = ran.stdout.lines().filter(|line| line.starts_with([' ', '\t']));
                let names = listed.filter_map(|line| line.split_whitespace().next());
                let names: BTreeSet<&str> = names.filter(|name| is_name(name) && *name != "help").collect();
                open.extend(
                    names
                        .iter()
                        .map(|name| [&words[..], &[(*name).to_owned()]].concat()),
                );
            }
            helps.insert(words, ran.stdout);
        }
        Program(helps)
    }

    /// The flags that a help defines, as opposed to those that it mentions.
    fn defined(help: &str) -> impl Iterator<Item = &str> {
        let lines = help.lines().map(str::trim).filter(|line| line.starts_with('-'));
        let aliases = help.split("(also").skip(1);
        lines.chain(aliases).filter_map(|text| flags(text).next())
    }

    fn has_subcommands(&self, words: &[String]) -> bool {
        self.0
            .keys()
            .any(|other| other.len() > words.len() && other.starts_with(words))
    }

    /// What is wrong with a command line, given without `kvorum`.
    fn check_command(&self, line: &str) -> Option<String> {
        let line = line.split(" -- ").next().unwrap();
        let mut words = Vec::new();
        for word in line.split_whitespace().take_while(|word| is_name(word)) {
            if self.has_subcommands(&words) {
                words.push(word.to_owned());
            }
        }
        let Some(help) = self.0.get(&words) else {
            return Some(format!("no command `kvorum {}`", words.join(" ")));
        };
        // A placeholder stands for the command, or the options come first.
        let helps = self.0.iter().filter(|(other, _)| other.starts_with(&words));
        let helps: Vec<&str> = helps
            .map(|(_, help)| help.as_str())
            .chain([help.as_str()])
            .collect();
        let unknown = flags(line).find(|flag| {
            *flag != "--help"
                && !helps
                    .iter()
                    .any(|help| Program::defined(help).any(|known| known == *flag))
        });
        unknown.map(|flag| format!("`kvorum {}` has no {flag}", words.join(" ")))
    }

    /// What is wrong with a message.
    fn check(&self, message: &str, known: &BTreeSet<&str>) -> Vec<String> {
        let mut faults = Vec::new();
        let is_command = |word: &str| self.0.contains_key(&[word.to_owned()][..]);
        for (position, part) in message.split('`').enumerate() {
            let is_quoted = position % 2 == 1;
            for line in part.split(if is_quoted { '\0' } else { '\n' }).map(str::trim) {
                let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
                let second = rest.split(' ').next().unwrap();
                match first {
                    "kvorum" if is_quoted || is_command(second) => faults.extend(self.check_command(rest)),
                    _ if is_quoted && is_command(first) && !rest.is_empty() => {
                        faults.extend(self.check_command(line))
                    }
                    // A command of another program.
                    _ if is_quoted && is_name(first) => {}
                    _ => {
                        let unknown = flags(line).filter(|flag| !known.contains(flag));
                        faults.extend(unknown.map(|flag| format!("no command has {flag}")));
                    }
                }
            }
        }
        faults
    }
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn every_flag_and_command_in_a_message_exists() {
    let program = Program::read().await;
    let defined = program.0.values().flat_map(|help| Program::defined(help));
    let known: BTreeSet<&str> = defined.chain(HIDDEN).collect();
    for wrong in [
        r#"f("set --data-directory")"#,
        r#"f('"', "run `kvorum member \
            delete {name}`")"#,
        r#"f("start it:\n  kvorum serve --endpoints {a}")"#,
        r#"f("see `snapshot load`")"#,
        r#"f("see `etcdctl alarm clear`")"#,
    ] {
        assert_eq!(program.check(&literals(wrong)[0], &known).len(), 1, "{wrong}");
    }

    let mut files = Vec::new();
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).unwrap() {
        sources(&entry.unwrap().path().join("src"), &mut files);
    }
    let helps = program
        .0
        .iter()
        .map(|(words, help)| (format!("help of {words:?}"), help.clone()));
    let mut messages: Vec<(String, String)> = helps.collect();
    // Its flags are those of git.
    files.retain(|file| !file.ends_with("folder/git.rs"));
    for file in files {
        let found = literals(&std::fs::read_to_string(&file).unwrap());
        messages.extend(found.into_iter().map(|text| (file.display().to_string(), text)));
    }
    let with_flags = messages.iter().filter(|(_, text)| flags(text).next().is_some());
    assert!(with_flags.count() > 200, "the messages were not found");
    let faults = messages.iter().flat_map(|(place, text)| {
        let faults = program.check(text, &known).into_iter();
        faults.map(move |fault| format!("{place}: {fault}"))
    });
    let faults: BTreeSet<String> = faults.collect();
    assert!(faults.is_empty(), "{faults:#?}");
}
