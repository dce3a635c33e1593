//! Chooses the users, roles and state of authentication of a recovered cluster. Nothing here does IO.
//!
//! Either choice can be wrong: the source may have a user who was deleted since, and the newest accounts may have an intruder's.
//! So if they differ, there is no default.

use std::collections::BTreeMap;

use kvorum_mvcc::exchange::Accounts;

use super::survey::Survey;
use crate::recovery::message::Inspection;
use crate::recovery::policy::Policy;

/// Whose users, roles and state of authentication a recovered cluster gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountChoice {
    /// Those that the old cluster had last.
    Newest,
    /// Those of the source.
    Source,
}

/// What is known about the accounts that the old cluster had last.
#[derive(Default)]
pub(super) struct NewestAccounts {
    /// The latest ones that could be read, if the source would change them.
    pub(super) differing: Option<Policy>,
}

impl NewestAccounts {
    /// Compares `newest` with the source. A cluster that was bootstrapped by mistake has no accounts worth keeping.
    pub(super) fn compare(&mut self, newest: &Policy, source: &Policy) {
        let differs = !newest.has_same_accounts(source) && !newest.has_never_had_accounts();
        self.differing = differs.then(|| newest.clone());
    }

    /// The accounts that take the place of the source's, if any do.
    pub(super) fn resolve(
        &self,
        source: &Policy,
        choice: Option<AccountChoice>,
    ) -> Result<Option<Accounts>, String> {
        let Some(newest) = &self.differing else {
            return Ok(None);
        };
        let mut accounts = match choice {
            Some(AccountChoice::Newest) => newest.accounts.clone(),
            Some(AccountChoice::Source) => source.accounts.clone(),
            None => {
                return Err("nothing was changed, because the source has other users, roles or authentication than the cluster had \
                            last; add `--accounts newest` to keep the cluster's, or `--accounts source` to take the source's"
                    .to_owned());
            }
        };
        // A JWT is valid until this revision passes its own, so none from the discarded accounts may stay valid.
        accounts.revision = newest.accounts.revision.max(source.accounts.revision) + 1;
        Ok(Some(accounts))
    }
}

/// The member with the newest accounts, and its policy. A follower may have a log as long as its leader's, but applies it later.
pub(super) fn of_members<'a>(
    survey: &'a Survey,
    inspections: &'a BTreeMap<String, Inspection>,
) -> Option<(&'a str, &'a Policy)> {
    let leader = survey.leader().map(|leader| leader.standing.name.as_str());
    let mut names = leader.into_iter().chain(survey.newest().map(|(name, _)| name));
    names.find_map(|name| Some((name, inspections.get(name)?.policy.as_ref()?)))
}
