//! API tokens as clients send them: `kvorum_` and 256 random bits in base64url.
//!
//! The replicated state has their hashes. Nobody can guess that many bits, so one SHA-256 protects them as well as bcrypt would.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kvorum_model::units::format_duration;
use kvorum_model::{ApiToken, TokenHash};
use kvorum_mvcc::AuthState;
use kvorum_proto::{API_TOKEN_PREFIX, has_form_of_api_token};
use sha2::{Digest, Sha256};

use crate::activity::now_ms;

/// A token gets a warning for the last quarter of its life, but for at most this long.
const WARNING_MS_MAX: u64 = 14 * 24 * 60 * 60 * 1000;

/// A new token, and its hash.
pub fn generate() -> Result<(String, TokenHash), getrandom::Error> {
    let mut bits = [0; 32];
    getrandom::fill(&mut bits)?;
    let token = format!("{API_TOKEN_PREFIX}{}", BASE64.encode(bits));
    let hash = hash(&token);
    Ok((token, hash))
}

/// The hash of a token that claims to be an API token.
#[inline]
pub(crate) fn recognize(token: &str) -> Option<TokenHash> {
    token.starts_with(API_TOKEN_PREFIX).then(|| hash(token))
}

/// The name of the user's token that `text` stands for. Somebody who has found a leaked token may know only the token itself.
pub fn name_of(auth: &AuthState, user: &str, text: String) -> Option<String> {
    if !has_form_of_api_token(&text) {
        return Some(text);
    }
    let token = auth.api_token(&hash(&text)).filter(|token| token.user == user)?;
    Some(token.name.clone())
}

fn hash(token: &str) -> TokenHash {
    TokenHash(Sha256::digest(token).into())
}

/// The token with this hash, unless it is gone or has expired.
#[inline]
pub(crate) fn valid<'a>(auth: &'a AuthState, hash: &TokenHash) -> Option<&'a ApiToken> {
    auth.api_token(hash).filter(|token| !token.is_expired(now_ms()))
}

/// Whether a call that began with this API token, if any, must end.
pub(crate) fn has_ended(auth: &AuthState, hash: Option<&TokenHash>) -> bool {
    auth.is_enabled() && hash.is_some_and(|hash| valid(auth, hash).is_none())
}

/// The warning about tokens that expire soon. It lasts as long again after the expiry, because an application may be failing then.
/// Every user can read it, so it names no token.
pub(crate) fn expiry_warning<'a>(tokens: impl Iterator<Item = &'a ApiToken>, now_ms: u64) -> Option<String> {
    let is_near = |token: &&ApiToken| {
        let life_ms = token.expires_ms.saturating_sub(token.created_ms);
        token.expires_ms.abs_diff(now_ms) < (life_ms / 4).min(WARNING_MS_MAX)
    };
    let expiries: Vec<u64> = tokens.filter(is_near).map(|token| token.expires_ms).collect();
    let when = match expiries.iter().min()?.saturating_sub(now_ms).div_ceil(60_000) {
        0 => "has expired".to_owned(),
        minutes => format!(
            "expires in {}",
            format_duration(std::time::Duration::from_mins(minutes))
        ),
    };
    Some(match expiries.len() {
        1 => format!("an API token {when}"),
        count => format!("the first of {count} API tokens {when}"),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_an_api_token_is_recognized() {
        let (token, hash) = generate().unwrap();
        assert_eq!((token.len(), recognize(&token)), (50, Some(hash)));
        assert_ne!(generate().unwrap().1, hash);
        assert_eq!(crate::auth::tokens::index_of(&token), None);
        for other in ["", "kvorumABCDEFGHIJ.7", "status:a:1:b", "eyJh.eyJi.c"] {
            assert_eq!(recognize(other), None);
        }
    }

    #[test]
    fn the_warning_surrounds_the_expiry() {
        const DAY_MS: u64 = 24 * 60 * 60 * 1000;
        let warning = |lives: &[u64], today: u64| {
            let token = |days: &u64| ApiToken {
                hash: TokenHash([0; 32]),
                user: "shop".to_owned(),
                name: "ci".to_owned(),
                created_ms: 0,
                expires_ms: days * DAY_MS,
            };
            expiry_warning(Vec::from_iter(lives.iter().map(token)).iter(), today * DAY_MS)
        };
        assert_eq!(warning(&[90], 76), None);
        assert_eq!(warning(&[90], 77).unwrap(), "an API token expires in 13d");
        assert_eq!(warning(&[90], 103).unwrap(), "an API token has expired");
        assert_eq!(warning(&[90], 104), None);
        assert_eq!(warning(&[8], 6), None, "a short life is intended");
        assert_eq!(
            warning(&[90, 81, 365], 80).unwrap(),
            "the first of 2 API tokens expires in 1d"
        );
    }
}
