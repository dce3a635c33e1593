//! The pages in `docs/reference` are those of the command line's definition. With `KVORUM_GENERATE=1` they are written first.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use clap::{Arg, Args, Command};
use kvorum_cli::{failure, moment};
use kvorum_commands::settings::config::Flags;

use crate::cli::commands;
use crate::command::GROUPS;

const GENERATE: &str = "KVORUM_GENERATE=1 cargo test --workspace --bin kvorum reference";
const TABLE_HEAD: &str = "| name | variable | default | meaning |\n|---|---|---|---|\n";
/// An argument's item of up to this length is repeated, because a link would be no easier to read.
const REPEATED_BYTES_MAX: usize = 60;

/// For the item of each argument so far, a link to the first section that has it.
type Described = BTreeMap<String, String>;

const SETTINGS_INTRODUCTION: &str = "\
# Settings

The settings of `kvorum serve`. Each is a flag (`--data-dir`), a variable (`KVORUM_DATA_DIR`) and a key in the TOML file that
`--config` names (`data-dir`). A flag takes precedence over a variable, and a variable over the file. `kvorum config` prints the
effective values, each with its origin. The default sizes of caches and buffers [shrink with the memory](sizing.md).

`kvorum etcd` has [etcd's flags](etcd.md) instead.
";

/// Help text as Markdown on one line. Code spans stay, and nothing else is markup.
fn markdown(text: &str) -> String {
    let (mut line, mut is_code) = (String::new(), false);
    for c in text.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        is_code ^= c == '`';
        if c == '|' || (!is_code && "<*\\~$".contains(c)) {
            line.push('\\');
        }
        line.push(c);
    }
    line
}

fn code(text: &str) -> String {
    match text {
        "" => String::new(),
        text => markdown(&format!("`{text}`")),
    }
}

/// The default and the rest of the help. A default that is not a plain value is written into the help as `[default: …]`.
fn default_and_meaning(arg: &Arg) -> (String, String) {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string);
    let help = help.unwrap_or_default();
    let written =
        (help.split_once(" [default: ")).and_then(|(before, rest)| Some((before, rest.rsplit_once(']')?)));
    if let Some((before, (default, after))) = written {
        return (markdown(default), markdown(&format!("{before}{after}")));
    }
    let values = arg
        .get_default_values()
        .iter()
        .map(|value| value.to_string_lossy());
    let default = match arg.get_action().takes_values() && !arg.is_hide_default_value_set() {
        true => values.collect::<Vec<_>>().join(","),
        false => String::new(),
    };
    (markdown(&default), markdown(&help))
}

fn label(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, "));
    short.unwrap_or_default() + &code(&arg.to_string())
}

/// The possible values, each after a line break.
fn choices(arg: &Arg) -> String {
    let mut text = String::new();
    for value in arg
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
    {
        let help = value
            .get_help()
            .map(|help| format!(": {}", markdown(&help.to_string())));
        text += &format!("<br>{}{}", code(value.get_name()), help.unwrap_or_default());
    }
    text
}

fn row(arg: &Arg, variable: &str) -> String {
    let (default, meaning) = default_and_meaning(arg);
    let (name, variable, values) = (label(arg), code(variable), choices(arg));
    format!("| {name} | {variable} | {default} | {meaning}{values} |\n")
}

fn own_row(arg: &Arg) -> String {
    row(arg, &arg.get_env().unwrap_or_default().to_string_lossy())
}

/// An argument as the item of a list. Few have a variable or a default, so a table would be mostly empty.
fn item(arg: &Arg) -> String {
    let (default, meaning) = default_and_meaning(arg);
    let mut text = format!("- {}", label(arg));
    if let Some(variable) = arg.get_env() {
        text += &format!(" or {}", code(&variable.to_string_lossy()));
    }
    text += &format!(": {meaning}");
    if !default.is_empty() {
        text += &format!(" (default: {default})");
    }
    format!("{text}{}\n", choices(arg))
}

/// The list of `args` in the section with this `link`. It ends with those that earlier sections describe.
fn list(args: &[&Arg], link: &str, described: &mut Described) -> String {
    let mut text = String::new();
    let mut repeated = BTreeMap::<String, Vec<String>>::new();
    for &arg in args {
        let line = item(arg);
        let first = described.entry(line.clone()).or_insert_with(|| link.to_owned());
        if first.as_str() == link || line.len() <= REPEATED_BYTES_MAX {
            text += &line;
        } else {
            repeated.entry(first.clone()).or_default().push(label(arg));
        }
    }
    for (first, labels) in repeated {
        text += &format!("- {}: see {first}\n", labels.join(", "));
    }
    text + "\n"
}

fn shown(command: &Command) -> impl Iterator<Item = &Arg> {
    let all = command
        .get_positionals()
        .chain(command.get_arguments().filter(|arg| !arg.is_positional()));
    all.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
}

fn block(text: &str) -> String {
    format!("```text\n{}\n```\n\n", text.trim_end())
}

fn sentence(text: &str) -> String {
    format!("{}.", markdown(text).trim_end_matches('.'))
}

/// The section of a command and those of its subcommands. `shared` has the rows of the client options.
fn section(command: &Command, level: usize, shared: &[String], described: &mut Described) -> String {
    let name = command.get_bin_name().expect("the definition is built");
    let about = command
        .get_long_about()
        .or(command.get_about())
        .map(ToString::to_string);
    let about = about.unwrap_or_default();
    let paragraphs: Vec<String> = about.split("\n\n").map(sentence).collect();
    let mut text = format!("{} {name}\n\n{}", "#".repeat(level), paragraphs.join(" "));
    for alias in command.get_visible_aliases() {
        text += &format!(" Also called `{alias}`.");
    }
    text += "\n\n";
    let usage = command.clone().render_usage().to_string();
    let example = command.get_before_help().map(|example| format!("\n\n{example}"));
    text += &block(&(usage + &example.unwrap_or_default()));
    let link = format!("[{name}](#{})", name.replace(' ', "-"));
    text += &options(command, &link, shared, described);
    let notes = command
        .get_after_long_help()
        .or(command.get_after_help())
        .map(ToString::to_string);
    let notes = notes.unwrap_or_default();
    match notes.replace(moment::HELP, "").trim() {
        "" => {}
        notes if notes.contains('\n') => text += &block(notes),
        notes => text += &format!("{}\n\n", markdown(notes)),
    }
    let subcommands = command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help" && !inner.is_hide_set());
    for inner in subcommands {
        text += &section(inner, level + 1, shared, described);
    }
    text
}

/// The lists of a command's arguments, without those that have their own page or section.
fn options(command: &Command, link: &str, shared: &[String], described: &mut Described) -> String {
    let mut args: Vec<&Arg> = shown(command).collect();
    let mut text = String::new();
    if args
        .iter()
        .any(|arg| arg.get_id() == "endpoints" && arg.get_help_heading().is_some())
    {
        args.retain(|arg| !shared.contains(&own_row(arg)));
    } else if args.iter().any(|arg| arg.get_id() == "listen-peer") {
        let settings = Flags::augment_args(Command::new("settings"));
        args.retain(|arg| {
            settings
                .get_arguments()
                .all(|setting| setting.get_id() != arg.get_id())
        });
        text += "It takes only the [settings](settings.md) and these arguments:\n\n";
    } else if !args.is_empty() {
        text += "It takes only these arguments:\n\n";
    }
    // An option that follows the shared ones has their heading by accident.
    let heading = |arg: &Arg| {
        arg.get_help_heading()
            .filter(|text| !text.ends_with(" options"))
            .map(markdown)
    };
    for group in args.chunk_by(|a, b| heading(a) == heading(b)) {
        text.extend(heading(group[0]).map(|heading| format!("{heading}:\n\n")));
        text += &list(group, link, described);
    }
    text
}

fn commands_page() -> String {
    let mut program = commands();
    program.build();
    let find = |name: &str| program.find_subcommand(name).expect("the command exists");
    let (mut shared, mut described) = (Vec::<String>::new(), Described::new());
    for arg in shown(find("status")).filter(|arg| arg.get_help_heading().is_some()) {
        shared.push(own_row(arg));
        described.insert(item(arg), "[client options](#client-options)".to_owned());
    }
    let mut text =
        "# Commands\n\n`kvorum COMMAND --help` prints the same, and `kvorum version` the version. \
                    The commands of `etcdctl` have [their own page](etcdctl.md).\n\n"
            .to_owned();
    for group in GROUPS {
        let links: Vec<String> = group
            .commands(&program)
            .iter()
            .map(|command| format!("[{0}](#kvorum-{0})", command.get_name()))
            .collect();
        text += &format!("- {}: {}\n", group.heading, links.join(", "));
    }
    text +=
        "\n## Client options\n\nA command also takes these options, unless its section says otherwise.\n\n";
    text += &format!("{TABLE_HEAD}{}\n", shared.concat());
    text += &format!("## Moments\n\n{}\n\n", markdown(moment::HELP));
    text += &format!(
        "## Exit codes\n\n{}",
        block(failure::HELP.trim_start_matches("Exit codes:\n"))
    );
    for group in GROUPS {
        text += &format!("## {}\n\n", group.heading);
        for command in group.commands(&program) {
            text += &section(command, 3, &shared, &mut described);
        }
    }
    text
}

fn variable(setting: &Arg) -> String {
    format!(
        "KVORUM_{}",
        setting.get_id().as_str().replace('-', "_").to_uppercase()
    )
}

fn settings_page() -> String {
    let mut settings = Flags::augment_args(Command::new("settings"));
    settings.build();
    let (mut text, mut heading) = (SETTINGS_INTRODUCTION.to_owned(), None);
    for setting in shown(&settings) {
        if heading != setting.get_help_heading() {
            heading = setting.get_help_heading();
            text += &format!("\n## {}\n\n{TABLE_HEAD}", heading.unwrap_or_default());
        }
        text += &row(setting, &variable(setting));
    }
    text
}

#[test]
fn the_reference_says_what_the_help_says() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
    for (name, page) in [("commands.md", commands_page()), ("settings.md", settings_page())] {
        let page = format!(
            "<!-- Generated; to update: {GENERATE} -->\n\n{}\n",
            page.trim_end()
        );
        let path = directory.join(name);
        if std::env::var_os("KVORUM_GENERATE").is_some() {
            fs::write(&path, &page).expect("the page is writable");
        }
        let kept = fs::read_to_string(&path).unwrap_or_default();
        let new_line = page.lines().zip(kept.lines()).find(|(new, old)| new != old);
        assert!(
            page.lines().eq(kept.lines()),
            "docs/reference/{name} is out of date; run `{GENERATE}`\nfirst difference (new, old): {new_line:#?}"
        );
    }
}
