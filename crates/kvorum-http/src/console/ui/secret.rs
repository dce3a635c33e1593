//! The secret in the URL that `kvorum ui` prints.
//!
//! A request that a proxy forwards can look exactly like one from a local browser. So only a secret shows that the caller is
//! the person who started the command. It is not kept in a cookie, which browsers would send to every port of the host.

use std::{fmt, io};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use http::HeaderMap;

/// The request header in which the page sends the secret.
const HEADER: &str = "kvorum-secret";

/// 128 random bits that admit a caller to one run of `kvorum ui`.
#[derive(Clone)]
pub struct UrlSecret(String);

impl UrlSecret {
    /// Generates a new secret.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn generate() -> io::Result<Self> {
        let mut bytes = [0; 16];
        aws_lc_rs::rand::fill(&mut bytes)
            .map_err(|_| io::Error::other("the system provides no random numbers"))?;
        Ok(UrlSecret(format!("{:032x}", u128::from_le_bytes(bytes))))
    }

    /// The fragment of the console's URL, with its `#`. Browsers do not send a fragment, so it reaches no access log.
    pub fn fragment(&self) -> String {
        format!("#/?secret={}", self.0)
    }

    pub(super) fn is_in(&self, headers: &HeaderMap) -> bool {
        headers
            .get(HEADER)
            .is_some_and(|sent| verify_slices_are_equal(sent.as_bytes(), self.0.as_bytes()).is_ok())
    }
}

impl fmt::Debug for UrlSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("UrlSecret(..)")
    }
}
