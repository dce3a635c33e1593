//! Who holds connections, streams, watchers and tokens.
//!
//! Each of them is counted by a [`Claim`] that lives as long as it does. A row goes with its last claim, so the limits of
//! the resources also bound the ledger.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kvorum_proto::kvorum::v1 as pb;

use crate::mutex::lock;

/// What a client can hold for a long time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Connections,
    Streams,
    Watchers,
    Tokens,
}

impl Resource {
    pub fn name(self) -> &'static str {
        match self {
            Resource::Connections => "connections",
            Resource::Streams => "streams",
            Resource::Watchers => "watchers",
            Resource::Tokens => "tokens",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    resource: Resource,
    /// The host and the user agent.
    client: Arc<str>,
    /// Empty if it is not known.
    user: Arc<str>,
}

/// How much of each resource each client holds, under all of its users.
pub(crate) type ByClient = BTreeMap<(Resource, Arc<str>), usize>;

/// The sums of all claims; none of them is zero. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger(Arc<Mutex<BTreeMap<Account, usize>>>);

impl Ledger {
    pub fn claim(&self, resource: Resource, client: &Arc<str>, user: &str, amount: usize) -> Claim {
        let mut claim = Claim {
            ledger: self.clone(),
            account: Account {
                resource,
                client: client.clone(),
                user: user.into(),
            },
            amount: 0,
        };
        claim.set_amount(amount);
        claim
    }

    pub fn by_client(&self) -> ByClient {
        let mut sums = ByClient::new();
        for (account, amount) in self.accounts() {
            *sums.entry((account.resource, account.client)).or_default() += amount;
        }
        sums
    }

    /// The `rows` pairs of client and user that hold the most streams, watchers and tokens.
    pub fn largest(&self, rows: usize) -> Vec<pb::Holder> {
        let mut accounts = self.accounts();
        accounts.retain(|account, _| account.resource != Resource::Connections);
        let parts = accounts.into_iter().map(|(account, amount)| {
            let of = |resource| {
                if account.resource == resource {
                    amount as u64
                } else {
                    0
                }
            };
            pb::Holder {
                client: account.client.to_string(),
                user: account.user.to_string(),
                streams: of(Resource::Streams),
                watchers: of(Resource::Watchers),
                tokens: of(Resource::Tokens),
            }
        });
        merge_holders(parts, rows)
    }

    /// A copy, so that the watch hub does not wait while a report is sorted.
    fn accounts(&self) -> BTreeMap<Account, usize> {
        lock(&self.0).clone()
    }
}

/// Adds up the parts with the same client and user, and returns the `rows` largest sums.
pub fn merge_holders(parts: impl IntoIterator<Item = pb::Holder>, rows: usize) -> Vec<pb::Holder> {
    let mut sums = BTreeMap::<_, pb::Holder>::new();
    for part in parts {
        sums.entry((part.client.clone(), part.user.clone()))
            .and_modify(|sum| {
                sum.streams += part.streams;
                sum.watchers += part.watchers;
                sum.tokens += part.tokens;
            })
            .or_insert(part);
    }

    let mut holders: Vec<_> = sums.into_values().collect();
    holders.sort_by_key(|holder| Reverse(holder.streams + holder.watchers + holder.tokens));
    holders.truncate(rows);
    holders
}

/// Counts an amount in the ledger until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    ledger: Ledger,
    account: Account,
    amount: usize,
}

impl Claim {
    /// Returns the previous amount.
    pub fn set_amount(&mut self, amount: usize) -> usize {
        let previous = std::mem::replace(&mut self.amount, amount);
        if amount != previous {
            let mut sums = lock(&self.ledger.0);
            let sum = sums.entry(self.account.clone()).or_default();
            *sum = *sum + amount - previous;
            if *sum == 0 {
                sums.remove(&self.account);
            }
        }
        previous
    }

    pub fn set_user(&mut self, user: &str) {
        if *self.account.user != *user {
            let amount = self.set_amount(0);
            self.account.user = user.into();
            self.set_amount(amount);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set_amount(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_add_up_by_client_and_user_and_leave_nothing_behind() {
        let ledger = Ledger::default();
        let client = Arc::from("10.0.0.7 jetcd");
        let mut claims = [
            ledger.claim(Resource::Watchers, &client, "", 5),
            ledger.claim(Resource::Watchers, &client, "app", 2),
            ledger.claim(Resource::Tokens, &client, "app", 1),
            ledger.claim(Resource::Streams, &client, "admin", 1),
        ];
        claims[0].set_user("app");

        let expected = pb::Holder {
            client: client.to_string(),
            user: "app".to_owned(),
            streams: 0,
            watchers: 7,
            tokens: 1,
        };
        assert_eq!(ledger.largest(1), [expected]);
        drop(claims);
        assert!(ledger.accounts().is_empty());
    }
}
