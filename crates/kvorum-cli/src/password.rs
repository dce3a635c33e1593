//! Parses a user argument: `NAME:PASSWORD` or `NAME`. An omitted password is read from standard input, without echo on
//! a terminal.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use kvorum_client::{Client, Credentials, ErrorKind};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::failure::{Failure, os};
use crate::{context, stdin, text};

/// Maximum length of a password on standard input, in bytes.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

const FIRST_LINE_TAKEN: &str = "the first line of standard input was taken as the password of --user";
const SEPARATE_THEM: &str = "to pipe only data, give NAME:PASSWORD in --user or KVORUM_USER";

/// Whether this process has read the password of its login from a pipe or file.
static IS_LOGIN_PIPED: AtomicBool = AtomicBool::new(false);

/// A user given on the command line. `Debug` hides the password. Clones share the password, so it is read only once.
#[derive(Clone)]
pub struct UserArg {
    name: String,
    password: Arc<OnceLock<String>>,
}

impl fmt::Debug for UserArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UserArg({:?})", self.name)
    }
}

/// Parses `NAME` or `NAME:PASSWORD`.
pub fn parse_user(text: &str) -> Result<UserArg, String> {
    let (name, password) = match text.split_once(':') {
        Some((name, password)) => (name, Some(password.to_owned())),
        None => (text, None),
    };
    if name.is_empty() {
        return Err("the user name is empty; write NAME:PASSWORD".to_owned());
    }
    Ok(UserArg {
        name: name.to_owned(),
        password: Arc::new(password.map(OnceLock::from).unwrap_or_default()),
    })
}

impl UserArg {
    /// The user name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the password was given, or has been read.
    pub fn has_password(&self) -> bool {
        self.password.get().is_some()
    }

    /// The password. Reads it from standard input if it was not given.
    pub fn password(&self) -> Result<String, Failure> {
        if let Some(password) = self.password.get() {
            return Ok(password.clone());
        }
        let password = read_password(&format!("Password of {}{}: ", self.name, context::remark()))?;
        Ok(self.password.get_or_init(|| password).clone())
    }

    /// Like [`UserArg::password`], but for setting a password: on a terminal, prompts twice to catch typos. A final
    /// line end is dropped, because nobody could type it.
    pub fn new_password(&self) -> Result<String, Failure> {
        let is_typed = self.password.get().is_none() && io::stdin().is_terminal();
        let password = self.password()?;
        if is_typed && read_password("Repeat the password: ")? != password {
            return Err(Failure::usage("the two passwords differ; nothing was changed"));
        }
        Ok(without_line_end(&password).to_owned())
    }

    /// The user name and the password.
    pub fn credentials(&self) -> Result<Credentials, Failure> {
        let is_piped = !self.has_password() && !io::stdin().is_terminal();
        let password = self.password()?;
        IS_LOGIN_PIPED.fetch_or(is_piped, Ordering::Relaxed);
        Ok(Credentials {
            user: self.name.clone(),
            password,
        })
    }
}

/// Commands call this before they use standard input as data. If the password came from there too, only a login proves that
/// the first line was no part of the data.
///
/// # Errors
/// The password was piped, and is wrong or cannot be checked.
pub async fn check_before_data(client: &Client) -> Result<(), Failure> {
    if !IS_LOGIN_PIPED.load(Ordering::Relaxed) {
        return Ok(());
    }
    let failure = match client.log_in().await {
        Ok(()) if client.is_logged_in() => return Ok(()),
        Ok(()) => Failure::usage("it cannot be checked while authentication is off").advise(SEPARATE_THEM),
        Err(error) if matches!(error.kind(), ErrorKind::Unauthenticated | ErrorKind::Invalid) => {
            Failure::from(error).advise(SEPARATE_THEM)
        }
        Err(error) => error.into(),
    };
    Err(failure.context(&format!("nothing was written; {FIRST_LINE_TAKEN}")))
}

/// Fails if the data is empty because standard input had nothing but the password.
pub fn check_data_follows(data: &[u8]) -> Result<(), Failure> {
    if data.is_empty() && IS_LOGIN_PIPED.load(Ordering::Relaxed) {
        let message = format!("nothing was written: {FIRST_LINE_TAKEN}, and no value follows it");
        return Err(Failure::usage(message).advise(SEPARATE_THEM));
    }
    Ok(())
}

/// Like [`check_before_data`], before a child process inherits standard input. A password with nothing behind it needs no check.
pub async fn check_before_child(client: &Client) -> Result<(), Failure> {
    match stdin::has_unread_bytes() {
        true => check_before_data(client).await,
        false => Ok(()),
    }
}

/// A secret without the line end that `echo` or an editor has added.
pub fn without_line_end(secret: &str) -> &str {
    secret.trim_end_matches(['\n', '\r'])
}

/// Reads one line of standard input, without echo on a terminal.
fn read_password(prompt: &str) -> Result<String, Failure> {
    let hidden = io::stdin().is_terminal().then(|| {
        eprint!("{prompt}");
        // Ignore the error: the password can be read without the prompt.
        let _ = io::stderr().flush();
        Hidden::start()
    });
    let mut line = Vec::new();
    let read = io::stdin().as_fd().try_clone_to_owned().and_then(|input| {
        // A larger buffer would swallow input that is meant for a child process.
        let input = BufReader::with_capacity(1, File::from(input));
        input
            .take(PASSWORD_BYTES_MAX as u64 + 1)
            .read_until(b'\n', &mut line)
    });
    if hidden.is_some() {
        eprintln!();
    }
    match read {
        Ok(0) if IS_LOGIN_PIPED.load(Ordering::Relaxed) => Err(Failure::usage(format!(
            "a second password is needed: {FIRST_LINE_TAKEN}; {SEPARATE_THEM}"
        ))),
        Ok(0) => Err(Failure::usage(
            "a password is needed: write NAME:PASSWORD, or give it on standard input",
        )),
        Ok(bytes) if bytes > PASSWORD_BYTES_MAX => Err(Failure::usage(format!(
            "cannot read the password: the first line of standard input has more than {PASSWORD_BYTES_MAX} bytes; \
             check which file is given"
        ))),
        Ok(_) => typed(&line),
        Err(error) => Err(Failure::usage(format!(
            "cannot read the password: {}",
            os(&error)
        ))),
    }
}

/// Decodes a password line and strips its line ending and any byte order mark. A password piped from a file then equals
/// the same password typed at a prompt.
fn typed(line: &[u8]) -> Result<String, Failure> {
    let line = text::decode(line)
        .map_err(|why| Failure::usage(format!("cannot read the password from standard input: {why}")))?;
    Ok(without_line_end(&line).to_owned())
}

/// Disables the terminal's echo until this value is dropped.
struct Hidden(Option<Termios>);

impl Hidden {
    fn start() -> Self {
        let before = tcgetattr(io::stdin()).ok();
        if let Some(before) = &before {
            let mut without_echo = before.clone();
            without_echo.local_modes.remove(LocalModes::ECHO);
            // Ignore the error: at worst the terminal shows the password.
            let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &without_echo);
        }
        Hidden(before)
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = tcsetattr(io::stdin(), OptionalActions::Flush, before);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// If the byte order mark were part of the password, a login with the typed password would fail.
    #[test]
    fn a_password_from_a_file_is_what_its_reader_sees() {
        for line in ["pass word\r\n", "\u{feff}pass word\n", "pass word"] {
            assert_eq!(typed(line.as_bytes()).unwrap(), "pass word");
        }
        let refused = typed(b"Zo\xeb\n").unwrap_err().to_string();
        assert!(refused.contains("not UTF-8"), "{refused}");
    }

    #[test]
    fn users_with_passwords() {
        let check = |text: &str, user: &str, password: &str| {
            let credentials = parse_user(text).unwrap().credentials().unwrap();
            assert_eq!((&*credentials.user, &*credentials.password), (user, password));
        };
        check("root:secret", "root", "secret");
        check("me:a:b", "me", "a:b");
        check("me:", "me", "");
        assert_eq!(parse_user("me").unwrap().name(), "me");
        assert!(parse_user("").is_err() && parse_user(":secret").is_err());
        assert!(!format!("{:?}", parse_user("me:secret")).contains("secret"));
    }
}
