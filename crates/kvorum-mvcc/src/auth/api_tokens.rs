//! API tokens: lasting credentials, of which the state has only the hashes. Members check their expiry, because that needs a clock.
//!
//! ```text
//! a t | hash → text user, text name, u64 creation, u64 expiry
//! a v        → u64 the auth revision at which a token last went; absent: none has
//! ```
//!
//! A member that lags may still accept a token that is gone. Its entry names the auth revision of that check, so the applier
//! refuses every command that was checked before a token went.
//!
//! Invariants: the user of each token exists, and has no other token of that name.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use kvorum_model::{ApiToken, Caller, Error, TokenHash, limits};
use kvorum_store::{StoreError, View};

use super::{AuthState, Write};
use crate::layout::AUTH;
use crate::records::{Fields, prefixed, put_bytes};

const TOKEN: u8 = b't';
const REVOCATION_KEY: Bytes = Bytes::from_static(&[AUTH, b'v']);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ApiTokens {
    by_hash: BTreeMap<TokenHash, Arc<ApiToken>>,
    /// The auth revision at which a token last went; 0 if none has.
    revoked_at: u64,
}

impl AuthState {
    /// The API token with this hash, which may have expired.
    #[inline]
    pub fn api_token(&self, hash: &TokenHash) -> Option<&ApiToken> {
        self.api_tokens.by_hash.get(hash).map(Arc::as_ref)
    }

    /// All API tokens, in the order of their hashes.
    pub fn api_tokens(&self) -> impl ExactSizeIterator<Item = &ApiToken> {
        self.api_tokens.by_hash.values().map(Arc::as_ref)
    }

    pub(super) fn create_token(&mut self, token: ApiToken, writes: &mut Vec<Write>) -> Result<(), Error> {
        if !self.enabled {
            return Err(Error::AuthNotEnabled);
        }
        if !self.users.contains_key(&token.user) {
            return Err(Error::UserNotFound);
        }
        if self.has_token(&token.user, &token.name) || self.api_token(&token.hash).is_some() {
            return Err(Error::TokenExists);
        }
        if self.api_tokens().len() >= limits::API_TOKENS_MAX {
            return Err(Error::TooManyTokens);
        }
        writes.push(record(&token));
        self.api_tokens.by_hash.insert(token.hash, Arc::new(token));
        self.next_revision(writes);
        Ok(())
    }

    pub(super) fn revoke_token(
        &mut self,
        user: &str,
        name: &str,
        writes: &mut Vec<Write>,
    ) -> Result<(), Error> {
        if !self.has_token(user, name) {
            return Err(Error::TokenNotFound);
        }
        self.next_revision(writes);
        let is_meant = |token: &ApiToken| token.user == user && token.name == name;
        self.api_tokens.remove(&is_meant, self.revision, writes);
        Ok(())
    }

    fn has_token(&self, user: &str, name: &str) -> bool {
        self.api_tokens()
            .any(|token| token.user == user && token.name == name)
    }
}

impl ApiTokens {
    pub(super) fn of(tokens: impl Iterator<Item = ApiToken>) -> ApiTokens {
        ApiTokens {
            by_hash: tokens.map(|token| (token.hash, Arc::new(token))).collect(),
            revoked_at: 0,
        }
    }

    /// Fails if the caller may have been identified by a token that has gone since.
    #[inline]
    pub(super) fn check_current(&self, caller: Option<&Caller>) -> Result<(), Error> {
        // The revision 0 is that of a caller who was not identified at all.
        match caller.is_some_and(|caller| (1..self.revoked_at).contains(&caller.auth_revision)) {
            true => Err(Error::OldAuthRevision),
            false => Ok(()),
        }
    }

    /// Removes tokens as a part of the change that has made the auth revision `revision`.
    pub(super) fn remove(
        &mut self,
        is_meant: &dyn Fn(&ApiToken) -> bool,
        revision: u64,
        writes: &mut Vec<Write>,
    ) {
        let before = writes.len();
        let removed = self.by_hash.extract_if(.., |_, token| is_meant(token));
        writes.extend(removed.map(|(hash, _)| (key(&hash), None)));
        if writes.len() > before {
            self.revoked_at = revision;
            writes.push(self.revocation_record());
        }
    }

    /// Takes the place of `old` in a state whose auth revision is `revision`. The caller writes the [records](Self::writes).
    pub(super) fn succeed(&mut self, old: &ApiTokens, revision: u64, writes: &mut Vec<Write>) {
        let before = writes.len();
        let gone = old.by_hash.keys().filter(|hash| !self.by_hash.contains_key(hash));
        writes.extend(gone.map(|hash| (key(hash), None)));
        self.revoked_at = match writes.len() > before {
            true => revision,
            false => old.revoked_at.min(revision),
        };
    }

    /// All records.
    pub(super) fn writes(&self) -> impl Iterator<Item = Write> {
        let revocation = (self.revoked_at > 0).then(|| self.revocation_record());
        self.by_hash.values().map(|token| record(token)).chain(revocation)
    }

    fn revocation_record(&self) -> Write {
        (
            REVOCATION_KEY,
            Some(self.revoked_at.to_le_bytes().to_vec().into()),
        )
    }

    pub(super) fn load(view: &impl View) -> Result<ApiTokens, StoreError> {
        let mut tokens = ApiTokens::default();
        for item in prefixed(view, &[AUTH, TOKEN]) {
            let (key, record) = item?;
            let whole = [&key[2..], &record[..]].concat();
            let mut fields = Fields(&whole);
            let token = read_token(&mut fields)?;
            fields.end()?;
            tokens.by_hash.insert(token.hash, Arc::new(token));
        }
        if let Some(record) = view.get(&REVOCATION_KEY)? {
            let mut fields = Fields(&record);
            tokens.revoked_at = fields.u64()?;
            fields.end()?;
        }
        Ok(tokens)
    }
}

/// Whether the record under this key exists only because of API tokens.
pub(crate) fn is_of_api_tokens(key: &[u8]) -> bool {
    key.starts_with(&[AUTH, TOKEN]) || *key == *REVOCATION_KEY
}

fn key(hash: &TokenHash) -> Bytes {
    [&[AUTH, TOKEN], &hash.0[..]].concat().into()
}

fn record(token: &ApiToken) -> Write {
    let mut whole = Vec::new();
    put_token(&mut whole, token);
    (
        key(&token.hash),
        Some(whole.split_off(size_of::<TokenHash>()).into()),
    )
}

/// The hash, and then the record.
pub(crate) fn put_token(out: &mut Vec<u8>, token: &ApiToken) {
    out.extend_from_slice(&token.hash.0);
    put_bytes(out, token.user.as_bytes());
    put_bytes(out, token.name.as_bytes());
    out.put_u64_le(token.created_ms);
    out.put_u64_le(token.expires_ms);
}

pub(crate) fn read_token(fields: &mut Fields<'_>) -> Result<ApiToken, StoreError> {
    Ok(ApiToken {
        hash: TokenHash(fields.array()?),
        user: fields.text()?,
        name: fields.text()?,
        created_ms: fields.u64()?,
        expires_ms: fields.u64()?,
    })
}
