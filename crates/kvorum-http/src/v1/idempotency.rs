//! The header `Idempotency-Key`: reads it, and recognizes the request that it names.

use std::sync::atomic::{AtomicBool, Ordering};

use aws_lc_rs::digest::{SHA256, digest};
use http::HeaderMap;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use kvorum_api::context::IDEMPOTENCY_KEY;
use kvorum_api::member::keyed::Keyed;
use kvorum_proto::Outcome;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Failure;
use super::query::Query;
use crate::bodies::percent_decoded;

const KEY_BYTES_MAX: usize = 255;

/// One attempt of a write that has an idempotency key.
pub(super) struct Attempt {
    pub(super) keyed: Keyed,
    /// Whether the outcome of its write is recorded under the key.
    is_recorded: AtomicBool,
}

impl Attempt {
    pub(super) fn of(head: &Parts, query: &Query, body: &[u8]) -> Result<Attempt, Failure> {
        let name = digest(&SHA256, key_in(&head.headers)?);
        let keyed = Keyed {
            name: *name.as_ref().first_chunk().expect("SHA-256 has 32 bytes"),
            request: hash_of_request(head, query, body),
            keeps_refusal: true,
        };
        Ok(Attempt {
            keyed,
            is_recorded: false.into(),
        })
    }

    pub(super) fn note_recorded(&self) {
        self.is_recorded.store(true, Ordering::Relaxed);
    }

    /// Only a recorded failure also holds for the other attempts, of which one may have been applied, or may be yet.
    pub(super) fn conclude(&self, failure: Failure) -> Failure {
        match self.is_recorded.load(Ordering::Relaxed) {
            true => failure,
            false => failure.with_outcome(Outcome::Unknown),
        }
    }
}

/// The IETF's draft puts the key in quotes, and most clients leave them out.
fn key_in(headers: &HeaderMap) -> Result<&[u8], Failure> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).into_iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Failure::invalid("Idempotency-Key is given twice; remove one"));
    };
    let ([b'"', key @ .., b'"'] | key) = value.as_bytes();
    match key.len() {
        0 => Err(Failure::invalid(
            "Idempotency-Key is empty; check that its variable is set",
        )),
        1..=KEY_BYTES_MAX => Ok(key),
        bytes => Err(Failure::invalid(format!(
            "Idempotency-Key has {bytes} bytes, and may have {KEY_BYTES_MAX}; use a UUID"
        ))),
    }
}

/// Covers all that decides what a write does, and nothing that a proxy or a new login changes. All versions must compute the same.
fn hash_of_request(head: &Parts, query: &Query, body: &[u8]) -> u64 {
    let mut hash = 0;
    let mut add = |part: &[u8]| hash = xxh3_64_with_seed(part, hash);
    add(head.method.as_str().as_bytes());
    add(&percent_decoded(head.uri.path()).unwrap_or_default());
    for (name, value) in query.sorted() {
        add(name.as_bytes());
        add(value);
    }
    for name in [IF_MATCH, IF_NONE_MATCH] {
        for value in head.headers.get_all(&name) {
            add(name.as_str().as_bytes());
            add(value.as_bytes());
        }
    }
    add(body);
    hash
}
