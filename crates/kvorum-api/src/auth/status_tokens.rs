//! Status tokens: the result of a login at a member without a leader. Only calls about the state of members accept them.
//!
//! No log entry can announce such a token, and behind a balancer the next call reaches another member. So the token carries
//! its own proof, keyed with the salted hash of the user's password, which every member has. A new password ends the token.
//!
//! The format is `status:USER:EXPIRY:PROOF`. It has no dot, so it is neither a simple token nor a JSON Web Token.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kvorum_model::Secret;

/// The console recognises a status token by this.
const PREFIX: &str = "status:";
/// Use does not extend a token, so it must last for a repair.
const LIFETIME: Duration = Duration::from_secs(30 * 60);

/// Whether a token claims to be a status token.
pub(crate) fn is_status_token(token: &str) -> bool {
    token.starts_with(PREFIX)
}

/// A token for a user whose password has this hash. `now_ms` is the Unix time.
pub(crate) fn issue(user: &str, hash: &Secret, now_ms: u64) -> String {
    let expiry_ms = now_ms + LIFETIME.as_millis() as u64;
    let claims = format!("{PREFIX}{}:{expiry_ms}", BASE64.encode(user));
    let proof = hmac::sign(&key(hash), claims.as_bytes());
    format!("{claims}:{}", BASE64.encode(proof))
}

/// The user of a valid token. `hash_of` gives the hash of a user's password.
pub(crate) fn user(token: &str, now_ms: u64, hash_of: impl FnOnce(&str) -> Option<Secret>) -> Option<String> {
    let (claims, proof) = token.rsplit_once(':')?;
    let (user, expiry_ms) = claims.strip_prefix(PREFIX)?.split_once(':')?;
    let user = String::from_utf8(BASE64.decode(user).ok()?).ok()?;
    // etcd's API can store any text as a hash. No login succeeds with it, and it may be easy to guess.
    let hash = hash_of(&user).filter(|hash| super::passwords::canonical(&hash.0).is_some())?;
    hmac::verify(&key(&hash), claims.as_bytes(), &BASE64.decode(proof).ok()?).ok()?;
    (now_ms < expiry_ms.parse().ok()?).then_some(user)
}

fn key(hash: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &hash.0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn new_hash() -> Secret {
        Secret(bcrypt::hash("secret", 4).unwrap().into())
    }

    #[test]
    fn a_token_names_its_user_until_it_expires_or_the_password_is_set() {
        let hash = new_hash();
        let token = issue("a.b:ü", &hash, 1000);
        let expiry_ms = 1000 + LIFETIME.as_millis() as u64;
        let at = |now_ms| user(&token, now_ms, |_| Some(hash.clone()));
        assert_eq!(at(expiry_ms - 1).as_deref(), Some("a.b:ü"));
        assert_eq!(at(expiry_ms), None);
        assert_eq!(user(&token, 1000, |_| Some(new_hash())), None);
        assert_eq!(user(&token, 1000, |_| None), None);
        assert!(is_status_token(&token) && !token.contains('.'), "{token}");
    }

    #[test]
    fn a_changed_token_is_invalid() {
        let hash = new_hash();
        let token = issue("me", &hash, 0);
        let (claims, _) = token.rsplit_once(':').unwrap();
        for changed in [
            token.replace(&BASE64.encode("me"), &BASE64.encode("root")),
            token.replace(":1800000:", ":9800000:"),
            format!("{claims}:"),
            claims.to_owned(),
            PREFIX.to_owned(),
        ] {
            assert_eq!(user(&changed, 0, |_| Some(hash.clone())), None, "{changed}");
        }
    }

    #[test]
    fn a_user_without_a_real_hash_has_no_token() {
        for stored in ["", "disabled"] {
            let hash = Secret(stored.into());
            assert_eq!(user(&issue("me", &hash, 0), 0, |_| Some(hash.clone())), None);
        }
    }
}
