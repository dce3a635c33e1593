//! The tokens with which new members join, each one once and for a limited time.
//!
//! The leader decides whether a token admits a member, because a change of the membership counts from its append on. The
//! same entry says that the token is used. A used token is kept until it expires, for a member that did not receive the
//! answer and asks again.
//!
//! The table knows no clock: time comes in with the entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_model::{Error, Secret, limits};
use kvorum_store::{StoreError, View};

use crate::layout::{META, corrupt};
use crate::records::{Fields, Write, id_key, prefixed};

const JOIN_TOKEN: u8 = b'j';

/// One token. Its secret is known only to its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the secret.
    pub hash: Secret,
    /// The cluster time at which it expires, in ms.
    pub expires_ms: u64,
    /// The member that was added with it; 0: none yet.
    pub member: u64,
}

/// All tokens, by ID. See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinTokens {
    tokens: BTreeMap<u64, JoinToken>,
}

impl JoinTokens {
    /// The token with this ID.
    pub fn get(&self, id: u64) -> Option<&JoinToken> {
        self.tokens.get(&id)
    }

    /// All tokens in the order in which they were created, expired ones among them.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &JoinToken)> {
        self.tokens.iter().map(|(id, token)| (*id, token))
    }

    /// Adds a token in the entry with this index and time. Its ID is the index.
    pub(crate) fn create(
        &mut self,
        hash: &Secret,
        valid_ms: u64,
        (index, time_ms): (u64, u64),
        writes: &mut Vec<Write>,
    ) -> Result<(), Error> {
        self.remove_all(|token| token.expires_ms <= time_ms, writes);
        if self.tokens.len() >= limits::JOIN_TOKENS_MAX {
            self.remove_all(|token| token.member != 0, writes);
        }
        if self.tokens.len() >= limits::JOIN_TOKENS_MAX {
            return Err(Error::TooManyJoinTokens);
        }
        let token = JoinToken {
            // A copy: the entry's bytes are part of a larger batch.
            hash: Secret(Bytes::copy_from_slice(&hash.0)),
            expires_ms: time_ms.saturating_add(valid_ms),
            member: 0,
        };
        self.put(index, token, writes);
        Ok(())
    }

    /// Removes a token.
    pub(crate) fn delete(&mut self, id: u64, writes: &mut Vec<Write>) -> Result<(), Error> {
        self.tokens.remove(&id).ok_or(Error::JoinTokenNotFound)?;
        writes.push((id_key(JOIN_TOKEN, id), None));
        Ok(())
    }

    /// A member was added with a token.
    pub(crate) fn note_use(&mut self, id: u64, member: u64, writes: &mut Vec<Write>) {
        if let Some(token) = self.tokens.get(&id).cloned() {
            self.put(id, JoinToken { member, ..token }, writes);
        }
    }

    fn put(&mut self, id: u64, token: JoinToken, writes: &mut Vec<Write>) {
        writes.push((id_key(JOIN_TOKEN, id), Some(token.encode())));
        self.tokens.insert(id, token);
    }

    fn remove_all(&mut self, is_due: impl Fn(&JoinToken) -> bool, writes: &mut Vec<Write>) {
        let removed = self.tokens.extract_if(.., |_, token| is_due(token));
        writes.extend(removed.map(|(id, _)| (id_key(JOIN_TOKEN, id), None)));
    }

    /// The keys of all records.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Bytes> {
        self.tokens.keys().map(|id| id_key(JOIN_TOKEN, *id))
    }

    /// Reads what the store holds.
    pub(crate) fn load(view: &impl View) -> Result<JoinTokens, StoreError> {
        let mut tokens = BTreeMap::new();
        for item in prefixed(view, &[META, JOIN_TOKEN]) {
            let (key, record) = item?;
            let id = key[2..].try_into().map_err(|_| corrupt("a join token's key"))?;
            tokens.insert(u64::from_be_bytes(id), JoinToken::decode(&record)?);
        }
        Ok(JoinTokens { tokens })
    }
}

impl JoinToken {
    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(16 + limits::JOIN_TOKEN_HASH_BYTES);
        out.extend_from_slice(&self.expires_ms.to_le_bytes());
        out.extend_from_slice(&self.member.to_le_bytes());
        out.extend_from_slice(&self.hash.0);
        out.into()
    }

    fn decode(record: &[u8]) -> Result<JoinToken, StoreError> {
        let mut fields = Fields(record);
        let (expires_ms, member) = (fields.u64()?, fields.u64()?);
        let hash = fields.array::<{ limits::JOIN_TOKEN_HASH_BYTES }>()?;
        fields.end()?;
        Ok(JoinToken {
            hash: Secret(Bytes::copy_from_slice(&hash)),
            expires_ms,
            member,
        })
    }
}
