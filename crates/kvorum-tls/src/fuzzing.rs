//! Entry points for `kvorum-fuzz`. Not a stable interface.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Purpose;
use crate::trust::{List, Trust};

/// Whether a port accepts a client's `chain` at `now`, in seconds since 1970. All inputs are DER. `None` if the revocation
/// list is refused.
pub fn accepts(trusted: &[u8], list: Option<&[u8]>, chain: &[&[u8]], now: u64) -> Option<bool> {
    let lists = list.map(List::read).transpose().ok()?;
    let trust = Trust::new(vec![trusted.to_vec().into()], lists.into_iter().collect());
    let chain: Vec<CertificateDer<'_>> = chain.iter().map(|&der| der.into()).collect();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    Some(
        trust
            .verify(chain.first()?, &chain[1..], Purpose::Client, now)
            .is_ok(),
    )
}
