//! The format of join tokens for new members.
//!
//! The replicated state contains only the hash of each secret. The secret itself appears only in the answer to the
//! administrator who created the token.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use kvorum_model::Secret;
use sha2::{Digest, Sha256};

/// A join token: `ID.SECRET.CLUSTER`. `SECRET` and `CLUSTER` have 32 hexadecimal digits each.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The ID of the token in its cluster.
    pub id: u64,
    secret: u128,
    /// The UUID of the cluster.
    pub cluster: u128,
}

impl JoinToken {
    #[doc(hidden)]
    pub fn new(id: u64, secret: u128, cluster: u128) -> JoinToken {
        JoinToken { id, secret, cluster }
    }

    /// The token as text, including its secret. The type does not implement `Display`, so that the secret is not logged
    /// by accident.
    pub fn text(&self) -> String {
        format!("{}.{:032x}.{:032x}", self.id, self.secret, self.cluster)
    }

    /// The hash of the secret, as the cluster stores it.
    #[doc(hidden)]
    pub fn hash(&self) -> Secret {
        hash_of(self.secret)
    }
}

#[doc(hidden)]
pub fn hash_of(secret: u128) -> Secret {
    Secret(Bytes::copy_from_slice(&Sha256::digest(secret.to_be_bytes())))
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({})", self.id)
    }
}

/// The text is not a join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a join token; copy the whole line that `kvorum member token create` prints")]
pub struct NoJoinToken;

impl FromStr for JoinToken {
    type Err = NoJoinToken;

    fn from_str(text: &str) -> Result<Self, NoJoinToken> {
        let number = |digits: &str| {
            let is_legal = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            let number = is_legal.then(|| u128::from_str_radix(digits, 16).ok());
            number.flatten().ok_or(NoJoinToken)
        };
        let mut parts = text.split('.');
        let (Some(id), Some(secret), Some(cluster), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(NoJoinToken);
        };
        Ok(JoinToken {
            id: id.parse().map_err(|_| NoJoinToken)?,
            secret: number(secret)?,
            cluster: number(cluster)?,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_is_written_and_never_shown() {
        let token = JoinToken {
            id: 17,
            secret: 0xabc,
            cluster: u128::MAX,
        };
        let text = "17.00000000000000000000000000000abc.ffffffffffffffffffffffffffffffff";
        assert_eq!((token.text().as_str(), text.parse()), (text, Ok(token.clone())));
        assert_eq!(format!("{token:?} {:?}", token.hash()), "JoinToken(17) Secret(…)");
        let longer = format!("{text}0");
        let signed = text.replacen(".0", ".+", 1);
        let parts = format!("{text}.1");
        for wrong in [
            "",
            "17",
            &text[3..],
            &text[..text.len() - 1],
            &longer,
            &signed,
            &parts,
        ] {
            assert_eq!(wrong.parse::<JoinToken>(), Err(NoJoinToken), "{wrong}");
        }
    }
}
