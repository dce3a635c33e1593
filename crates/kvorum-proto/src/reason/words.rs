//! The words that stand for a [`Reason`] where no code can travel: in the client's `Error`, and in the frame that closes a connection.
//! The client of 0.7.0 recognizes them, so they must not change.

use super::Reason;

/// A refusal may have the words of two reasons. The first one counts.
const WORDS: [(Reason, &str); 12] = [
    (Reason::SessionExpired, "session expired"),
    (Reason::TooFewMembers, "too few members answer"),
    (Reason::TokenNeeded, "kvorum: authentication is on"),
    (Reason::AnswerTooLarge, "answer is too large"),
    (Reason::OnlyLocalReads, "a serializable read still works"),
    (Reason::WritesElsewhere, " go to site "),
    (Reason::StandbyOfEtcd, "this cluster is a standby of etcd"),
    (Reason::PeerPort, "this is a member's peer port"),
    (Reason::TlsNeeded, "this port speaks TLS"),
    (Reason::KeyReused, "idempotency key was used"),
    (Reason::NoNewKeys, "no new idempotency key"),
    (Reason::ReadsCompacted, "what it has read is compacted"),
];

impl Reason {
    /// The reason of a refusal of which only the text is known.
    pub fn of_text(text: &str) -> Option<Reason> {
        WORDS
            .iter()
            .find(|(_, words)| text.contains(words))
            .map(|(reason, _)| *reason)
    }

    /// Whether a text has the words of this reason, also if it has those of another.
    pub fn is_in(self, text: &str) -> bool {
        WORDS
            .iter()
            .any(|(reason, words)| *reason == self && text.contains(words))
    }

    /// Adds the words of this reason to a text that lacks them.
    pub fn kept_in(self, text: String) -> String {
        match WORDS.iter().find(|(reason, _)| *reason == self) {
            Some((_, words)) if !text.contains(words) => format!("{text}; {words}"),
            _ => text,
        }
    }
}
