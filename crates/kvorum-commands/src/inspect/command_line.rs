//! Commands that the output suggests, ready to be pasted into a shell.

use std::fmt::Display;

use kvorum_cli::escape;
use kvorum_model::shell;

use crate::ClientArgs;

/// A command of `kvorum`.
pub struct CommandLine {
    name: &'static str,
    arguments: Vec<Vec<u8>>,
    options: Vec<String>,
}

impl CommandLine {
    /// `arguments` may be any bytes. The command must have `--escaped` for all of them.
    pub fn new(name: &'static str, arguments: &[&[u8]]) -> Self {
        CommandLine {
            name,
            arguments: arguments.iter().map(|bytes| bytes.to_vec()).collect(),
            options: Vec::new(),
        }
    }

    pub fn flag(mut self, flag: &str, is_set: bool) -> Self {
        self.options.extend(is_set.then(|| flag.to_owned()));
        self
    }

    pub fn option(mut self, flag: &str, value: Option<impl Display>) -> Self {
        if let Some(value) = value {
            let value = value.to_string();
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            self.options
                .push(format!("{flag}{separator}{}", shell::word(&value)));
        }
        self
    }

    /// The command for the cluster and the user of `client`.
    pub fn for_client(mut self, client: &ClientArgs) -> String {
        self.options.extend(client.connection_words());
        self.text()
    }

    fn text(mut self) -> String {
        let plain: Option<Vec<String>> = (self.arguments.iter())
            .map(|bytes| escape::plain(bytes).map(shell::word))
            .collect();
        let arguments = plain.unwrap_or_else(|| {
            self.options.insert(0, "--escaped".to_owned());
            let escaped = |bytes: &Vec<u8>| shell::word(&escape::escaped(bytes));
            self.arguments.iter().map(escaped).collect()
        });
        let words = match self.arguments.iter().any(|bytes| bytes.starts_with(b"-")) {
            true => [self.options, vec!["--".to_owned()], arguments].concat(),
            false => [arguments, self.options].concat(),
        };
        format!("kvorum {} {}", self.name, words.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_prefix_survives_the_shell_and_the_parser() {
        let undo = |prefix: &[u8]| {
            CommandLine::new("undo", &[prefix])
                .option("--since", Some(4))
                .text()
        };
        assert_eq!(undo(b"app/"), "kvorum undo app/ --since 4");
        assert_eq!(undo(b""), "kvorum undo '' --since 4");
        assert_eq!(undo(b"it's $(x)"), r#"kvorum undo "it's "'$(x)' --since 4"#);
        assert_eq!(undo(b"a\0'"), r#"kvorum undo "a\\x00\\x27" --escaped --since 4"#);
        assert_eq!(undo(b"--force"), "kvorum undo --since 4 -- --force");
        let search = CommandLine::new("search", &[b"x"]).option("--start", Some("-a"));
        assert_eq!(search.text(), "kvorum search x --start=-a");
    }
}
