//! The API token with which a command authenticates. No flag takes the token itself, because other users can read command lines.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use clap::Args;

use crate::failure::Failure;
use crate::password::{UserArg, parse_user};
use crate::text;

/// The variable that holds a token.
pub const VARIABLE: &str = "KVORUM_TOKEN";
const FILE_VARIABLE: &str = "KVORUM_TOKEN_FILE";

/// A token, which `Debug` does not show.
#[derive(Clone)]
pub struct Token(pub String);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(…)")
    }
}

/// The option for a token.
#[derive(Clone, Debug, Args)]
pub struct TokenArgs {
    /// File with an API token to authenticate with. KVORUM_TOKEN can hold the token instead
    #[arg(long, env = FILE_VARIABLE, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Clones share the token, because the file may be a pipe.
    #[arg(skip)]
    read: Arc<OnceLock<Token>>,
}

impl TokenArgs {
    /// The token, unless the command acts as `user`. A flag takes precedence over the variables.
    ///
    /// # Errors
    /// The file has no token, or two credentials have the same precedence.
    pub fn token(&self, user: Option<&UserArg>) -> Result<Option<Token>, Failure> {
        let user_variable = variable("KVORUM_USER").and_then(|user| parse_user(&user).ok());
        let is_user_flag = user.is_some_and(|user| user_variable.is_none_or(|set| set.name() != user.name()));
        let (file, secret) = (self.token_file.as_deref(), variable(VARIABLE));
        let is_one_variable = [user.is_some(), file.is_some(), secret.is_some()]
            .iter()
            .filter(|is| **is)
            .count()
            < 2;

        match (is_user_flag, self.flag()) {
            (true, Some(_)) => Err(Failure::usage(
                "both --user and --token-file are given; remove one",
            )),
            (true, None) => Ok(None),
            (false, None) if !is_one_variable => Err(Failure::usage(format!(
                "more than one of KVORUM_USER, {VARIABLE} and {FILE_VARIABLE} is set; unset all but one"
            ))),
            (false, _) => match file {
                Some(file) => self.read_once(file).map(Some),
                None => secret.map(|secret| parse(&secret, VARIABLE)).transpose(),
            },
        }
    }

    /// The file, unless the environment names it already.
    pub fn flag(&self) -> Option<&Path> {
        let file = self.token_file.as_deref()?;
        variable(FILE_VARIABLE)
            .is_none_or(|set| Path::new(&set) != file)
            .then_some(file)
    }

    fn read_once(&self, file: &Path) -> Result<Token, Failure> {
        if let Some(token) = self.read.get() {
            return Ok(token.clone());
        }
        let token = read(file)?;
        Ok(self.read.get_or_init(|| token).clone())
    }
}

/// Whether [`VARIABLE`] holds a token.
pub fn is_in_variable() -> bool {
    variable(VARIABLE).is_some()
}

/// The token in a file.
pub fn read(file: &Path) -> Result<Token, Failure> {
    let name = file.file_name().and_then(|name| name.to_str());
    if name.is_some_and(kvorum_client::proto::has_form_of_api_token) {
        return Err(Failure::usage(format!(
            "--token-file needs the name of a file, and got a token; put the token into a file, or into {VARIABLE}"
        )));
    }
    let text = text::read(file, "--token-file").map_err(Failure::usage)?;
    parse(&text, &file.display().to_string())
}

/// The error names `source`, and never its content.
fn parse(text: &str, source: &str) -> Result<Token, Failure> {
    let token = text.trim();
    match !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(Token(token.to_owned())),
        false => Err(Failure::usage(format!(
            "{source} holds no token; it needs the one word that `kvorum token create USER --name NAME` prints"
        ))),
    }
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_one_word_that_nothing_shows() {
        let token = parse(" kvorum_secret\r\n", "file").unwrap();
        assert_eq!(token.0, "kvorum_secret");
        assert!(!format!("{token:?}").contains("secret"));
        for bad in ["\n", "kvorum_secret\nkvorum_secret", "Bearer kvorum_secret"] {
            let error = parse(bad, "file").unwrap_err().to_string();
            assert!(
                error.starts_with("file holds no token") && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
