//! Whether a change fits into one transaction.
//!
//! The limits are settings of the members. So a command sends the whole change, and the member decides.

use kvorum_client::{Client, Committed, Error, ErrorKind, Txn};
use kvorum_model::limits::WRITE_BYTES_CEILING;

/// The remedy for a change that does not fit.
pub(crate) const RAISE_LIMITS: &str = "raise the members' --max-txn-ops and --request-bytes-max";

/// Whether any member could accept keys and values of this total size.
pub(crate) fn may_fit(bytes: usize) -> bool {
    bytes < WRITE_BYTES_CEILING
}

/// Runs a transaction. Returns `None` if it does not fit, and then nothing was written.
pub(crate) async fn commit(client: &Client, txn: Txn) -> Result<Option<Committed>, Error> {
    match client.commit(txn).await {
        Err(error) if error.kind() == ErrorKind::TooLarge => Ok(None),
        outcome => outcome.map(Some),
    }
}
