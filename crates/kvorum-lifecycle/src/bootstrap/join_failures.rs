//! Why a member could not join. One peer may refuse it while another is merely down, so no reason replaces that of
//! another address.

use std::collections::BTreeMap;
use std::fmt;

use tonic::Status;

/// The latest failure at each address. It is displayed as one line, with each reason once.
#[derive(Default)]
pub(super) struct JoinFailures(BTreeMap<String, String>);

impl JoinFailures {
    /// Returns whether the reason is new for this address.
    pub(super) fn note(&mut self, address: &str, status: &Status) -> bool {
        let former = self.0.insert(address.to_owned(), status.message().to_owned());
        former.as_deref() != Some(status.message())
    }
}

impl fmt::Display for JoinFailures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&each_once(self.0.values()))
    }
}

/// Joins the reasons into one line, without repetitions.
pub(super) fn each_once<'a>(reasons: impl Iterator<Item = &'a String>) -> String {
    let mut distinct: Vec<&str> = Vec::new();
    for reason in reasons.map(String::as_str) {
        if !reason.is_empty() && !distinct.contains(&reason) {
            distinct.push(reason);
        }
    }
    distinct.join("; also: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_peer_does_not_hide_a_refusal() {
        let mut failures = JoinFailures::default();
        let refusal = Status::permission_denied("unknown member");
        assert!(failures.note("a", &Status::unavailable("no leader")));
        assert!(failures.note("a", &refusal));
        assert!(failures.note("b", &refusal));
        assert!(failures.note("c", &Status::unavailable("c is down")));
        assert!(!failures.note("a", &refusal));
        assert_eq!(failures.to_string(), "unknown member; also: c is down");
    }
}
