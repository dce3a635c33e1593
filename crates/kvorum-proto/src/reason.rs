//! The reasons of the refusals that kvorum has invented, and on which a caller acts. etcd's own are in [`crate::EtcdError`].

mod words;

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The trailer with the code of a [`Reason`].
pub const REASON: &str = "kvorum-reason";

/// Why a member has refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The session, or the write's number in it, has expired.
    SessionExpired,
    /// A change of the membership needs members that do not answer.
    TooFewMembers,
    /// Authentication is on, and the call names no user.
    TokenNeeded,
    /// The answer exceeds a limit.
    AnswerTooLarge,
    /// A standby cannot confirm that it has the newest writes.
    OnlyLocalReads,
    /// Another site takes the writes.
    WritesElsewhere,
    /// The etcd that this cluster copies takes the writes.
    StandbyOfEtcd,
    /// A client has called a port for peers.
    PeerPort,
    /// A call in plaintext has reached a port with TLS. Such a port cannot send a trailer.
    TlsNeeded,
    /// The idempotency key belongs to another request.
    KeyReused,
    /// New idempotency keys are refused for a while.
    NoNewKeys,
    /// A keyed transaction has run, and what it has read is compacted. The trailer [`crate::REVISION`] says when it ran.
    ReadsCompacted,
}

const CODES: [(Reason, &str); 12] = [
    (Reason::SessionExpired, "session-expired"),
    (Reason::TooFewMembers, "too-few-members"),
    (Reason::TokenNeeded, "token-needed"),
    (Reason::AnswerTooLarge, "answer-too-large"),
    (Reason::OnlyLocalReads, "only-local-reads"),
    (Reason::WritesElsewhere, "writes-elsewhere"),
    (Reason::StandbyOfEtcd, "standby-of-etcd"),
    (Reason::PeerPort, "peer-port"),
    (Reason::TlsNeeded, "tls-needed"),
    (Reason::KeyReused, "key-reused"),
    (Reason::NoNewKeys, "no-new-keys"),
    (Reason::ReadsCompacted, "reads-compacted"),
];

impl Reason {
    /// The status of a refusal for this reason. `text` is for people, and may have any wording.
    pub fn refusal(self, code: Code, text: impl Into<String>) -> Status {
        let (_, name) = CODES
            .iter()
            .find(|(reason, _)| *reason == self)
            .expect("each reason has a code");
        let mut status = Status::new(code, self.kept_in(text.into()));
        status
            .metadata_mut()
            .insert(REASON, MetadataValue::from_static(name));
        status
    }

    /// The reason of a refusal by a member of any version.
    pub fn of(status: &Status) -> Option<Reason> {
        let Some(sent) = status.metadata().get(REASON) else {
            return Reason::of_text(status.message());
        };
        CODES
            .iter()
            .find(|(_, name)| sent == name)
            .map(|(reason, _)| *reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reworded_refusal_means_the_same_to_callers_of_all_versions() {
        for (reason, _) in CODES {
            let status = reason.refusal(Code::Aborted, "entirely new words");
            let only_trailer = Status::with_metadata(Code::Aborted, "", status.metadata().clone());
            assert_eq!(Reason::of(&only_trailer), Some(reason));
            assert_eq!(Reason::of(&Status::aborted(status.message())), Some(reason));
        }
    }
}
