//! Released names that the program no longer uses. Each keeps working at its old path.

use crate::config::GivenNames;
use crate::start::Translation;

/// The former name of [`GivenNames`].
#[deprecated = "use `GivenNames`"]
pub type UsersWords = GivenNames;

/// The former name of `ValueSource`.
#[deprecated = "use `ValueSource`"]
pub use crate::etcd::values::ValueSource as Place;

/// The former name of [`Translation`].
#[deprecated = "use `Translation`"]
pub type Words = Translation;

impl GivenNames {
    /// The former name of [`Self::substitute`].
    #[deprecated = "use `substitute`"]
    pub fn put_into(&self, text: &str) -> String {
        self.substitute(text)
    }
}
