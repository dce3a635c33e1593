//! Simple tokens: random strings that each identify a user. For signed tokens, see [`super::jwt`].
//!
//! The behavior matches etcd's. A login is replicated through the log, so all members receive the token. Each member
//! expires the token independently, based on the last use at that member. A member loses its tokens on a restart or
//! snapshot installation, and clients must then log in again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kvorum_mvcc::AuthChange;

/// Maximum number of stored tokens, which bounds their memory. At the limit, new tokens are not stored, so this member
/// rejects them. Space becomes free as stored tokens expire.
const TOKENS_MAX: usize = 262_144;
/// Minimum number of stored tokens for a sweep, which removes all expired tokens.
const TOKENS_FEW: usize = 1024;
/// Minimum time between two sweeps of expired tokens while [`TOKENS_MAX`] tokens are stored.
const FULL_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The simple tokens that this member accepts. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Tokens(Arc<Shared>);

struct Shared {
    /// A token expires this long after its last use.
    ttl: Duration,
    table: Mutex<Table>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens")
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Table {
    held: HashMap<String, Held>,
    /// Number of stored tokens that triggers the next sweep of expired tokens.
    sweep_at: usize,
    /// The time of the last sweep.
    swept: Option<Instant>,
}

struct Held {
    user: Arc<str>,
    expires: Instant,
}

impl Tokens {
    /// Starts without tokens. Each token expires `ttl` after its last use.
    pub fn new(ttl: Duration) -> Self {
        Tokens(Arc::new(Shared {
            ttl,
            table: Mutex::default(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().expect("no holder of the lock panics")
    }

    /// Updates the tokens with the `changes` of newly applied writes. Must run before those writes are answered.
    pub fn note(&self, changes: Vec<AuthChange>) {
        for change in changes {
            match change {
                AuthChange::Token { token, user } => {
                    let token = String::from_utf8(token.0.into());
                    self.grant(token.unwrap_or_default(), &user, Instant::now());
                }
                AuthChange::UserTokensEnd(user) => self.lock().held.retain(|_, held| *held.user != *user),
                AuthChange::AllTokensEnd => self.clear(),
            }
        }
    }

    /// Removes all tokens.
    pub fn clear(&self) {
        *self.lock() = Table::default();
    }

    fn grant(&self, token: String, user: &str, now: Instant) {
        let mut table = self.lock();
        let is_due = match table.held.len() {
            TOKENS_MAX.. => table.swept.is_none_or(|swept| now >= swept + FULL_SWEEP_INTERVAL),
            len => len >= table.sweep_at.max(TOKENS_FEW),
        };
        if is_due {
            table.swept = Some(now);
            table.held.retain(|_, held| held.expires > now);
            table.sweep_at = 2 * table.held.len();
        }
        if table.held.len() < TOKENS_MAX {
            let (user, expires) = (user.into(), now + self.0.ttl);
            table.held.insert(token, Held { user, expires });
        }
    }

    /// Returns the token's user, and resets the token's expiry timer.
    pub fn user(&self, token: &str) -> Option<Arc<str>> {
        self.user_at(token, Instant::now())
    }

    fn user_at(&self, token: &str, now: Instant) -> Option<Arc<str>> {
        let mut table = self.lock();
        let held = table.held.get_mut(token)?;
        if held.expires <= now {
            table.held.remove(token);
            return None;
        }
        held.expires = now + self.0.ttl;
        Some(held.user.clone())
    }
}

/// Parses the part of a token after the dot: the index of the log entry that issued the token.
pub(crate) fn index_of(token: &str) -> Option<u64> {
    let (prefix, index) = token.split_once('.')?;
    let is_plain = !prefix.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit());
    index.parse().ok().filter(|_| is_plain)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_model::Secret;

    use super::*;

    fn granted(token: &'static str, user: &str) -> AuthChange {
        AuthChange::Token {
            token: Secret(token.as_bytes().into()),
            user: user.to_owned(),
        }
    }

    #[test]
    fn a_token_is_good_for_its_time_after_each_use() {
        let tokens = Tokens::new(Duration::from_secs(300));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        tokens.grant("a.1".to_owned(), "me", start);
        assert_eq!(tokens.user_at("a.1", at(299)).as_deref(), Some("me"));
        assert_eq!(tokens.user_at("a.1", at(598)).as_deref(), Some("me"));
        assert_eq!(tokens.user_at("a.1", at(898)), None);
        assert_eq!(tokens.user_at("a.1", at(1)), None, "an expired token is removed");
        assert_eq!(tokens.user_at("b.1", start), None);
    }

    #[test]
    fn tokens_end_with_their_user_and_with_authentication() {
        let tokens = Tokens::new(Duration::from_secs(300));
        let known = || ["a.1", "b.2", "c.3"].map(|token| tokens.user(token).is_some());
        tokens.note(vec![
            granted("a.1", "me"),
            granted("b.2", "you"),
            granted("c.3", "me"),
        ]);
        assert_eq!(known(), [true, true, true]);
        tokens.note(vec![AuthChange::UserTokensEnd("me".to_owned())]);
        assert_eq!(known(), [false, true, false]);
        tokens.note(vec![AuthChange::AllTokensEnd]);
        assert_eq!(known(), [false, false, false]);
    }

    #[test]
    fn expired_tokens_do_not_pile_up() {
        let tokens = Tokens::new(Duration::from_secs(1));
        let start = Instant::now();
        for number in 0..10 * TOKENS_FEW as u64 {
            tokens.grant(
                format!("t.{number}"),
                "me",
                start + Duration::from_millis(2 * number),
            );
            assert!(tokens.lock().held.len() <= 2 * TOKENS_FEW);
        }
    }

    #[test]
    fn where_a_token_comes_from() {
        assert_eq!(index_of("abc.17"), Some(17));
        for bad in [
            "",
            "abc",
            ".17",
            "abc.",
            "abc.1.2",
            "abc.+1",
            "abc.x",
            "abc.99999999999999999999",
        ] {
            assert_eq!(index_of(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_full_table_accepts_tokens_again_when_others_have_expired() {
        let tokens = Tokens::new(Duration::from_secs(300));
        let start = Instant::now();
        (0..=TOKENS_MAX).for_each(|number| tokens.grant(number.to_string(), "me", start));
        let later = start + Duration::from_secs(301);
        tokens.grant("new.1".to_owned(), "me", later);
        assert!(tokens.user_at("new.1", later).is_some());
    }
}
