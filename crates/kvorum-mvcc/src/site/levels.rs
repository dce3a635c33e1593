//! What a site at a lower feature level gets from this one.
//!
//! Sites are upgraded one at a time, and may switch in between. So a standby announces its cluster's feature level with each
//! request for a page or a snapshot, and gets only data that this level has.
//!
//! **To send new data:** give a new kind of record its level in [`is_sent`], and a new field of a record in [`as_sent`].
//! Append a new field of a page only for a standby that has announced its level, and let it be absent when a page is decoded.
//! None of them may enter the chain, which all sites must compute alike.

use bytes::Bytes;
use kvorum_store::StoreError;

use super::chain::{CHAIN, CHECKPOINT};
use crate::auth::api_tokens::is_of_api_tokens;
use crate::features::{API_TOKENS, AUTHORS, SITES};
use crate::follow::FOLLOWING_KEY;
use crate::layout::{AUTH, DATA, HISTORY, LEASE, META, without_author};
use crate::state::{REMOVAL_KEY, TERM_MARKS_KEY};
use crate::timeline::MARK;

/// Whether a record belongs into the snapshot for a standby whose feature level is below this site's.
pub(crate) fn is_sent(key: &[u8], feature_level: u32) -> bool {
    let since_level = match key {
        _ if is_of_api_tokens(key) => API_TOKENS,
        [AUTH | DATA | HISTORY | LEASE, ..] | [META, CHAIN | CHECKPOINT | MARK, ..] => SITES,
        _ if *key == *FOLLOWING_KEY || *key == *REMOVAL_KEY || *key == *TERM_MARKS_KEY => SITES,
        // The standby would store records of an unknown kind, and never remove them.
        _ => return false,
    };
    feature_level >= since_level
}

/// A record without the fields that a standby at this feature level cannot read.
pub(crate) fn as_sent(key: &[u8], record: Bytes, feature_level: u32) -> Result<Bytes, StoreError> {
    match key {
        [DATA, ..] if feature_level < AUTHORS => without_author(record),
        _ => Ok(record),
    }
}
