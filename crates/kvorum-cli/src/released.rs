//! Released names that the program no longer uses. Each keeps working at its old path.

use crate::failure::{Failure, user_message};
use crate::text::invisible_character_hint;

/// The former name of [`user_message`].
#[deprecated = "use `user_message`"]
pub fn plain_words(message: &str) -> &str {
    user_message(message)
}

/// The former name of [`invisible_character_hint`].
#[deprecated = "use `invisible_character_hint`"]
pub fn suspicion(text: &str) -> String {
    invisible_character_hint(text)
}

impl Failure {
    /// The former name of [`Self::is_timeout`].
    #[deprecated = "use `is_timeout`"]
    pub fn is_silence(&self) -> bool {
        self.is_timeout()
    }
}
