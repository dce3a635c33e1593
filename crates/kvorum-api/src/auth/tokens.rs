//! Simple tokens: random strings that each identify a user. For signed tokens, see [`super::jwt`].
//!
//! The behavior matches etcd's. A login is replicated through the log, so all members receive the token. Each member
//! expires the token independently, based on the last use at that member. A member loses its tokens on a restart or
//! snapshot installation, and clients must then log in again.
//!
//! A new token is always stored. In a full table, it replaces the least recently used token of the user who has the most.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kvorum_mvcc::AuthChange;

use crate::limits::ledger::Claim;
use crate::prometheus::Counter;

/// Maximum number of stored tokens, which bounds their memory.
pub(crate) const TOKENS_MAX: usize = 262_144;
/// Requests wait for the table, so the search for expired tokens pauses after this many.
const EXPIRY_BATCH: usize = 1024;

/// The simple tokens that this member accepts. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Tokens(Arc<Shared>);

struct Shared {
    /// A token expires this long after its last use.
    ttl: Duration,
    table: Mutex<Table>,
    evicted: Counter,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens")
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

/// A user's tokens, by the expiry that each had when it was queued. A use does not reorder them, which keeps requests cheap.
type ExpiryQueue = BTreeSet<(Instant, Arc<str>)>;

/// Invariants: each token is in the queue of its user once, no queue is empty, and `by_count` has the length of each.
#[derive(Default)]
struct Table {
    held: HashMap<Arc<str>, Held>,
    queues: BTreeMap<Arc<str>, ExpiryQueue>,
    by_count: BTreeSet<(usize, Arc<str>)>,
}

struct Held {
    user: Arc<str>,
    expires: Instant,
    /// Its place in the queue of its user.
    queued: Instant,
    /// Only the member that served the login knows the client.
    claim: Option<Box<Claim>>,
}

impl Table {
    fn change_queue<T>(&mut self, user: &Arc<str>, change: impl FnOnce(&mut ExpiryQueue) -> T) -> T {
        let mut queue = self.queues.remove(user).unwrap_or_default();
        self.by_count.remove(&(queue.len(), user.clone()));
        let result = change(&mut queue);
        if !queue.is_empty() {
            self.by_count.insert((queue.len(), user.clone()));
            self.queues.insert(user.clone(), queue);
        }
        result
    }

    /// Removes the first token of a user's queue, and returns its expiry. If it was used since it was queued, it moves to
    /// its proper place instead.
    fn remove_first(&mut self, user: &Arc<str>) -> Option<Instant> {
        let (queued, token) = self.change_queue(user, ExpiryQueue::pop_first)?;
        let held = self.held.get_mut(&token).expect("each queued token is held");
        let expires = held.expires;
        if expires > queued {
            held.queued = expires;
            self.change_queue(user, |queue| queue.insert((expires, token)));
            return None;
        }
        self.held.remove(&token);
        Some(expires)
    }

    fn remove(&mut self, token: &[u8]) {
        if let Some(held) = str::from_utf8(token)
            .ok()
            .and_then(|token| self.held.remove_entry(token))
        {
            let (token, Held { user, queued, .. }) = held;
            self.change_queue(&user, |queue| queue.remove(&(queued, token)));
        }
    }

    fn remove_user(&mut self, user: &str) {
        for (_, token) in self.change_queue(&Arc::from(user), std::mem::take) {
            self.held.remove(&token);
        }
    }
}

impl Tokens {
    /// Starts without tokens. Each token expires `ttl` after its last use.
    pub fn new(ttl: Duration) -> Self {
        Tokens(Arc::new(Shared {
            ttl,
            table: Mutex::default(),
            evicted: Counter::default(),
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
                AuthChange::TokenEnds(token) => self.lock().remove(&token.0),
                AuthChange::UserTokensEnd(user) => self.lock().remove_user(&user),
                AuthChange::AllTokensEnd => self.clear(),
                AuthChange::PermissionsAfter(_) => {}
            }
        }
    }

    /// Removes all tokens.
    pub fn clear(&self) {
        *self.lock() = Table::default();
    }

    fn grant(&self, token: String, user: &str, now: Instant) {
        let mut table = self.lock();
        if table.held.contains_key(token.as_str()) {
            return;
        }

        while table.held.len() >= TOKENS_MAX {
            let (_, largest) = table.by_count.last().cloned().expect("each token has a user");
            if table.remove_first(&largest).is_some_and(|expires| expires > now) {
                self.0.evicted.add_one();
            }
        }

        let token = Arc::<str>::from(token);
        let held = Held {
            user: user.into(),
            expires: now + self.0.ttl,
            queued: now + self.0.ttl,
            claim: None,
        };
        table.change_queue(&held.user, |queue| queue.insert((held.expires, token.clone())));
        table.held.insert(token, held);
    }

    /// Removes a batch of expired tokens. Returns whether there may be more.
    pub fn expire_some(&self, now: Instant) -> bool {
        let mut table = self.lock();
        let due = table.queues.iter().flat_map(|(user, queue)| {
            let tokens = queue.iter().take_while(move |(queued, _)| *queued <= now);
            tokens.map(move |_| user.clone())
        });
        let users: Vec<_> = due.take(EXPIRY_BATCH).collect();
        for user in &users {
            table.remove_first(user);
        }
        !users.is_empty()
    }

    /// Keeps `claim` for as long as the token is stored.
    pub fn attribute(&self, token: &str, claim: Claim) {
        if let Some(held) = self.lock().held.get_mut(token) {
            held.claim.get_or_insert(Box::new(claim));
        }
    }

    pub fn count(&self) -> usize {
        self.lock().held.len()
    }

    /// The number of valid tokens that new ones have replaced.
    pub fn evicted(&self) -> u64 {
        self.0.evicted.get()
    }

    /// Returns the token's user, and resets the token's expiry timer.
    pub fn user(&self, token: &str) -> Option<Arc<str>> {
        self.user_at(token, Instant::now())
    }

    fn user_at(&self, token: &str, now: Instant) -> Option<Arc<str>> {
        let mut table = self.lock();
        let held = table.held.get_mut(token)?;
        if held.expires <= now {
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
    fn a_logout_leaves_nothing_of_its_token() {
        let tokens = Tokens::new(Duration::from_secs(300));
        let start = Instant::now();
        tokens.grant("a.1".to_owned(), "me", start);
        // This moves the token within its queue.
        tokens.user_at("a.1", start + Duration::from_secs(200));
        tokens.expire_some(start + Duration::from_secs(300));

        let ends = || AuthChange::TokenEnds(Secret("a.1".into()));
        tokens.note(vec![ends(), ends()]);
        let table = tokens.lock();
        assert!(table.held.is_empty() && table.queues.is_empty() && table.by_count.is_empty());
    }

    #[test]
    fn expired_tokens_do_not_pile_up() {
        let tokens = Tokens::new(Duration::from_secs(300));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        (0..3 * EXPIRY_BATCH).for_each(|number| tokens.grant(number.to_string(), "me", start));
        tokens.user_at("7", at(200));

        while tokens.expire_some(at(300)) {}
        assert_eq!(tokens.count(), 1);
        while tokens.expire_some(at(500)) {}
        let table = tokens.lock();
        assert!(table.held.is_empty() && table.queues.is_empty() && table.by_count.is_empty());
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
    fn a_login_at_the_limit_replaces_an_unused_token_of_the_user_with_the_most() {
        let tokens = Tokens::new(Duration::from_secs(300));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        tokens.grant("oldest".to_owned(), "quiet", at(0));
        tokens.grant("used".to_owned(), "leaky", at(1));
        tokens.grant("unused".to_owned(), "leaky", at(2));
        (3..TOKENS_MAX).for_each(|number| tokens.grant(number.to_string(), "leaky", at(3)));
        tokens.user_at("used", at(4));

        tokens.grant("new".to_owned(), "newcomer", at(5));
        let known = ["oldest", "used", "unused", "new"].map(|token| tokens.user_at(token, at(6)).is_some());
        assert_eq!(known, [true, true, false, true]);
        assert_eq!((tokens.count(), tokens.evicted()), (TOKENS_MAX, 1));
    }
}
