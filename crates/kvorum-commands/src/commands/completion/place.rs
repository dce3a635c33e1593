//! Follows the words of an unfinished command line through its definition, to find what belongs at the cursor.

use clap::{Arg, Command};

use super::words::Word;
use crate::commands::context;

/// What can stand at the cursor.
pub(super) enum Wanted<'a> {
    Nothing,
    Commands,
    Flags,
    /// The fixed values of this argument, if it has any.
    Values(&'a Arg),
    Files,
    Directories,
    Contexts,
    Members,
    Keys,
}

/// The options on a command line.
#[derive(Default)]
pub(super) struct Given {
    /// Long flags without their dashes, and their values.
    pub(super) options: Vec<(String, Option<Word>)>,
    /// A word that is not the value of an option is unknown, so it may stand for any options.
    pub(super) is_incomplete: bool,
}

/// The state of the parser after some words.
pub(super) struct Place<'a> {
    program: &'a Command,
    pub(super) command: &'a Command,
    pub(super) given: Given,
    /// After `--`, no word is an option.
    pub(super) is_after_dashes: bool,
    /// The number of positional arguments so far.
    positionals: usize,
    /// The option whose value is the next word.
    open_option: Option<&'a Arg>,
}

impl<'a> Place<'a> {
    /// `program` must be built. `words` start with the name of the program, or with assignments of variables.
    pub(super) fn after(program: &'a Command, words: &[Word]) -> Self {
        let mut place = Place {
            program,
            command: program,
            given: Given::default(),
            is_after_dashes: false,
            positionals: 0,
            open_option: None,
        };
        let is_assignment = |word: &&Word| {
            word.text
                .split_once('=')
                .is_some_and(|(name, _)| !name.contains('/'))
        };
        for word in words.iter().skip_while(is_assignment).skip(1) {
            place.read(word);
        }
        place
    }

    fn read(&mut self, word: &Word) {
        if let Some(option) = self.open_option.take() {
            return self.note(option, word, Some(&word.text));
        }
        if word.text == "--" && !self.is_after_dashes {
            self.is_after_dashes = true;
        } else if let Some((option, value)) = self.option_in(&word.text) {
            match value.is_none() && option.get_action().takes_values() && !option.is_require_equals_set() {
                true => self.open_option = Some(option),
                false => self.note(option, word, value),
            }
        } else if !word.is_known {
            self.given.is_incomplete = true;
            self.positionals += 1;
        } else if let Some(command) = self.command.find_subcommand(&word.text) {
            self.command = command;
        } else if !self.is_flag(&word.text) {
            self.positionals += 1;
        }
    }

    fn note(&mut self, option: &Arg, word: &Word, value: Option<&str>) {
        let value = value.map(|text| Word {
            text: text.to_owned(),
            ..*word
        });
        let long = option.get_long().unwrap_or_default();
        self.given.options.push((long.to_owned(), value));
    }

    fn is_flag(&self, word: &str) -> bool {
        // `lock NAME COMMAND...` passes all that follows to the command.
        let is_trailing = self.positionals > self.command.get_positionals().count();
        word.starts_with('-') && !self.is_after_dashes && !is_trailing
    }

    /// The option that a word gives, and its value if the word has that, too.
    fn option_in<'w>(&self, word: &'w str) -> Option<(&'a Arg, Option<&'w str>)> {
        let name = word.strip_prefix('-').filter(|_| self.is_flag(word))?;
        // The options of clients may stand before their command.
        let of_clients = self
            .program
            .find_subcommand("get")
            .filter(|_| self.command.has_subcommands());
        let mut options = [self.command]
            .into_iter()
            .chain(of_clients)
            .flat_map(Command::get_arguments);
        match name.strip_prefix('-') {
            Some(name) => {
                let (name, value) = name
                    .split_once('=')
                    .map_or((name, None), |(name, value)| (name, Some(value)));
                let is_named = |arg: &&Arg| {
                    arg.get_long() == Some(name)
                        || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
                };
                Some((options.find(is_named)?, value))
            }
            None => {
                let short = name.chars().next()?;
                let value = Some(&name[short.len_utf8()..]).filter(|value| !value.is_empty());
                Some((options.find(|arg| arg.get_short() == Some(short))?, value))
            }
        }
    }

    /// What the word at the cursor can become. If it starts with `--flag=`, that part is returned, too.
    pub(super) fn wanted<'w>(&self, word: &'w Word) -> (&'w str, Wanted<'a>) {
        let text = word.text.as_str();
        if word.is_redirection {
            return ("", Wanted::Files);
        }
        if let Some(option) = self.open_option {
            return ("", self.value_of(option));
        }
        if let Some((option, Some(value))) = self.option_in(text)
            && option.get_action().takes_values()
        {
            return (&text[..text.len() - value.len()], self.value_of(option));
        }
        let positional = self.command.get_positionals().nth(self.positionals);
        let repeated = (self.command.get_positionals().last())
            .filter(|arg| arg.get_num_args().is_some_and(|count| count.max_values() > 1));
        let wanted = match positional.or(repeated) {
            _ if self.is_flag(text) => Wanted::Flags,
            Some(arg) => self.value_of(arg),
            None if self.command.has_subcommands() && self.positionals == 0 => Wanted::Commands,
            None if self.command.get_positionals().next().is_none() && self.positionals == 0 => Wanted::Flags,
            None => Wanted::Nothing,
        };
        ("", wanted)
    }

    fn value_of(&self, arg: &'a Arg) -> Wanted<'a> {
        let connects = (self.command.get_arguments()).any(|arg| arg.get_long() == Some(context::OPTION));
        match placeholder(arg) {
            _ if arg.get_id() == context::OPTION => Wanted::Contexts,
            _ if !arg.get_possible_values().is_empty() => Wanted::Values(arg),
            "KEY" | "PREFIX" | "END" if connects => Wanted::Keys,
            "MEMBER" if connects => Wanted::Members,
            "FILE" | "SOURCE" | "OUTPUT" | "COMMAND" | "FLAGS" => Wanted::Files,
            "DIR" | "FOLDER" | "LOCATION" => Wanted::Directories,
            _ => Wanted::Values(arg),
        }
    }
}

/// The name of an argument's value in the help.
pub(super) fn placeholder(arg: &Arg) -> &str {
    let names = arg.get_value_names().unwrap_or_default();
    names.first().map_or("", |name| name.as_str())
}
