//! The API tokens of worlds with one writer: each primary has exactly those that were created and not revoked.

use std::collections::BTreeSet;

use kvorum_model::{
    ApiToken, AuthCommand, Caller, Command, LogEntry, Origin, ROOT_ROLE, ROOT_USER, Secret, TokenHash,
};
use kvorum_mvcc::API_TOKENS;
use kvorum_mvcc::site::Feed;

use super::{Bug, World};

/// The names of the valid tokens.
pub(super) type Tokens = BTreeSet<String>;

const NAMES: u64 = 4;

impl World {
    /// The administrator, as a member of the site would identify it now.
    pub(super) fn root(&self, site: usize) -> Caller {
        Caller {
            user: ROOT_USER.to_owned(),
            auth_revision: self.view(site).auth().revision(),
        }
    }

    pub(super) fn enable_authentication(&mut self, site: usize) {
        let add = AuthCommand::UserAdd {
            name: ROOT_USER.to_owned(),
            password: Secret("hash".into()),
            no_password: false,
        };
        let grant = AuthCommand::UserGrantRole {
            name: ROOT_USER.to_owned(),
            role: ROOT_ROLE.to_owned(),
        };
        for command in [add, grant, AuthCommand::Enable] {
            assert!(self.commit(site, Command::Auth(command)));
        }
    }

    /// Creates a token, or revokes it if it exists.
    pub(super) fn change_tokens(&mut self, site: usize) {
        if !self.has_token_level(site) || !self.writers().contains(&site) {
            return;
        }
        let name = self.random.below(NAMES).to_string();
        match self.tokens.remove(&name) {
            true => self.revoke_token(site, name),
            false => self.create_token(site, name),
        }
    }

    fn create_token(&mut self, site: usize, name: String) {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&self.now_ms.to_le_bytes());
        let token = ApiToken {
            hash: TokenHash(hash),
            user: ROOT_USER.to_owned(),
            name: name.clone(),
            created_ms: self.now_ms,
            expires_ms: u64::MAX,
        };
        let is_created = self.commit(site, Command::Auth(AuthCommand::TokenCreate(token)));
        self.require(is_created, "a revoked token is back");
        self.tokens.insert(name);
    }

    /// A member has just accepted the token for a write, whose entry arrives after the revocation and a restart.
    fn revoke_token(&mut self, site: usize, name: String) {
        let mut caller = self.root(site);
        let user = ROOT_USER.to_owned();
        let is_revoked = self.commit(site, Command::Auth(AuthCommand::TokenRevoke { user, name }));
        self.require(is_revoked, "a valid token is lost");
        self.tally.revoked += 1;
        self.restart(site);

        if self.bug == Bug::CallerNotChecked {
            caller = self.root(site);
        }
        let late = LogEntry {
            caller: Some(caller),
            ..LogEntry::new(Origin::default(), Command::Register)
        };
        let is_refused = self.apply(site, &late).result.is_err();
        self.require(is_refused, "a revoked token has written");
    }

    /// Checks a site that has just become the primary.
    pub(super) fn check_tokens(&mut self, site: usize) {
        // A real primary refuses such a switchover while it has tokens.
        if !self.has_token_level(site) {
            self.tokens.clear();
        }
        let auth = self.view(site).auth();
        let names: Tokens = auth.api_tokens().map(|token| token.name.clone()).collect();
        self.require(names == self.tokens, "a new primary has other tokens");
    }

    fn has_token_level(&self, site: usize) -> bool {
        self.view(site).card().feature_level >= API_TOKENS
    }
}
