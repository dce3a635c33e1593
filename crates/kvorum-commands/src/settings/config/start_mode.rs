//! The settings that together choose the [`StartMode`]. Each may come from another source, so they are combined last.

use std::path::PathBuf;

use kvorum_options::formation::{CONFLICTS_WITH_DISCOVER, Discover};
use kvorum_options::join_token::JoinToken;
use kvorum_options::{Address, JoinTokenSource, Key, Spelling, StartMode};

/// Each field has the value of the setting with its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StartSettings {
    pub(crate) bootstrap: bool,
    pub(crate) join: bool,
    pub(crate) join_through: Vec<Address>,
    pub(crate) join_token: Option<JoinToken>,
    pub(crate) join_token_file: Option<PathBuf>,
    pub(crate) discover: Option<Discover>,
}

impl Default for StartSettings {
    fn default() -> Self {
        StartSettings {
            bootstrap: true,
            join: false,
            join_through: Vec::new(),
            join_token: None,
            join_token_file: None,
            discover: None,
        }
    }
}

impl StartSettings {
    /// `join` outranks `join-through`, and `bootstrap` counts only if nothing else is set.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub(crate) fn mode(&self, spelling: &Spelling) -> Result<StartMode, String> {
        let token = self.token()?;
        let joins_through = !self.join_through.is_empty();
        let conflict = |key| Err(format!("{} {CONFLICTS_WITH_DISCOVER}", spelling.name(key)));
        Ok(match &self.discover {
            Some(_) if self.join => return conflict(Key::Join),
            Some(_) if joins_through => return conflict(Key::JoinThrough),
            Some(discover) => StartMode::Discover(discover.clone()),
            None if self.join => StartMode::Join,
            None if joins_through => StartMode::JoinThrough {
                addresses: self.join_through.clone(),
                token,
            },
            None if self.bootstrap => StartMode::Bootstrap,
            None => StartMode::Wait,
        })
    }

    fn token(&self) -> Result<Option<JoinTokenSource>, String> {
        match (&self.join_token, &self.join_token_file) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => {
                Err("join-token and join-token-file exclude each other: set only one".to_owned())
            }
            _ if self.join_through.is_empty() => {
                Err("join-token needs join-through, the client address of a member".to_owned())
            }
            (Some(token), None) => Ok(Some(JoinTokenSource::Given(token.clone()))),
            (None, Some(file)) => Ok(Some(JoinTokenSource::File(file.clone()))),
        }
    }
}
