//! The pages in `docs/reference` are those of the command line's definition. With `KVORUM_GENERATE=1` they are written first.

use std::fs;
use std::path::Path;

use clap::{Arg, Args, Command};
use kvorum_cli::{failure, moment};
use kvorum_commands::settings::config::Flags;

use crate::cli::commands;
use crate::command::GROUPS;

const GENERATE: &str = "KVORUM_GENERATE=1 cargo test --workspace --bin kvorum reference";
const TABLE_HEAD: &str = "| name | variable | default | meaning |\n|---|---|---|---|\n";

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

fn row(arg: &Arg, variable: &str) -> String {
    let (default, mut meaning) = default_and_meaning(arg);
    for value in arg
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
    {
        let help = value
            .get_help()
            .map(|help| format!(": {}", markdown(&help.to_string())));
        meaning += &format!("<br>{}{}", code(value.get_name()), help.unwrap_or_default());
    }
    let short = arg.get_short().map(|short| format!("`-{short}`, "));
    let name = short.unwrap_or_default() + &code(&arg.to_string());
    format!("| {name} | {} | {default} | {meaning} |\n", code(variable))
}

fn own_row(arg: &Arg) -> String {
    row(arg, &arg.get_env().unwrap_or_default().to_string_lossy())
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
fn section(command: &Command, level: usize, shared: &[String]) -> String {
    let name = command.get_bin_name().expect("the definition is built");
    let about = command
        .get_long_about()
        .or(command.get_about())
        .map(ToString::to_string);
    let mut text = format!(
        "{} {name}\n\n{}",
        "#".repeat(level),
        sentence(&about.unwrap_or_default())
    );
    for alias in command.get_visible_aliases() {
        text += &format!(" Also called `{alias}`.");
    }
    text += "\n\n";
    let usage = command.clone().render_usage().to_string();
    let example = command.get_before_help().map(|example| format!("\n\n{example}"));
    text += &block(&(usage + &example.unwrap_or_default()));
    text += &options(command, shared);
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
    if notes.contains(moment::HELP) {
        text += "See [moments](#moments) for MOMENT.\n\n";
    }
    let subcommands = command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help" && !inner.is_hide_set());
    subcommands.fold(text, |text, inner| text + &section(inner, level + 1, shared))
}

/// The tables of a command's arguments, without those that have their own page or section.
fn options(command: &Command, shared: &[String]) -> String {
    let mut args: Vec<&Arg> = shown(command).collect();
    let mut text = String::new();
    if args
        .iter()
        .any(|arg| arg.get_id() == "endpoints" && arg.get_help_heading().is_some())
    {
        args.retain(|arg| !shared.contains(&own_row(arg)));
        text += "It takes the [client options](#client-options).\n\n";
    } else if args.iter().any(|arg| arg.get_id() == "listen-peer") {
        let settings = Flags::augment_args(Command::new("settings"));
        args.retain(|arg| {
            settings
                .get_arguments()
                .all(|setting| setting.get_id() != arg.get_id())
        });
        text += "It takes all [settings](settings.md).\n\n";
    }
    // An option that follows the shared ones has their heading by accident.
    let heading = |arg: &Arg| {
        arg.get_help_heading()
            .filter(|text| !text.ends_with(" options"))
            .map(markdown)
    };
    for group in args.chunk_by(|a, b| heading(a) == heading(b)) {
        text.extend(heading(group[0]).map(|heading| format!("{heading}:\n\n")));
        let rows: String = group.iter().map(|arg| own_row(arg)).collect();
        text += &format!("{TABLE_HEAD}{rows}\n");
    }
    text
}

fn commands_page() -> String {
    let mut program = commands();
    program.build();
    let find = |name: &str| program.find_subcommand(name).expect("the command exists");
    let shared = shown(find("status")).filter(|arg| arg.get_help_heading().is_some());
    let shared: Vec<String> = shared.map(own_row).collect();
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
    text += &format!("\n## Client options\n\n{TABLE_HEAD}{}\n", shared.concat());
    text += &format!("## Moments\n\n{}\n\n", markdown(moment::HELP));
    text += &format!(
        "## Exit codes\n\n{}",
        block(failure::HELP.trim_start_matches("Exit codes:\n"))
    );
    for group in GROUPS {
        text += &format!("## {}\n\n", group.heading);
        for command in group.commands(&program) {
            text += &section(command, 3, &shared);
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
