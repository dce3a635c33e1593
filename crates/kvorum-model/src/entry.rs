//! An entry of the log: a command in its envelope.

use crate::auth::Caller;
use crate::command::{Command, Once, Origin};

/// A decoded entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Cluster time in ms, stamped by the leader ([`LogEntry::stamp`]).
    pub time_ms: u64,
    /// The request that waits for the reply.
    pub origin: Origin,
    /// The session or the idempotency key, if the caller uses one.
    pub once: Option<Once>,
    /// The user; `None` for the cluster itself, and for a request without a user.
    pub caller: Option<Caller>,
    /// What the entry does.
    pub command: Command,
}

impl LogEntry {
    /// An entry without a time, a session, a key or a caller.
    pub fn new(origin: Origin, command: Command) -> LogEntry {
        LogEntry {
            time_ms: 0,
            origin,
            once: None,
            caller: None,
            command,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{AgreedSources, ClusterSize, DecodeError, Quotas, Setting};

    fn encoded(command: Command) -> Bytes {
        LogEntry::new(Origin::default(), command).encode()
    }

    #[test]
    fn each_kind_has_the_bytes_of_the_document() {
        let size = ClusterSize {
            changes: 2,
            members: 5,
        };
        let sources = AgreedSources {
            changes: 2,
            by_member: [("b".to_owned(), "a".to_owned())].into(),
        };
        let quotas = Quotas {
            changes: 2,
            quota_bytes: Some(5),
            soft_quota_bytes: 4,
        };
        let kinds: [(Command, &[u8]); _] = [
            (
                Command::ClusterSetting(Setting::FeatureLevel(7)),
                &[11, 3, 7, 0, 0, 0],
            ),
            (
                Command::ClusterSetting(Setting::Size(size)),
                &[11, 4, 2, 0, 0, 0, 5],
            ),
            (
                Command::ClusterSetting(Setting::StandbyOf(sources)),
                &[11, 5, 2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, b'b', 1, 0, 0, 0, b'a'],
            ),
            (
                Command::ClusterSetting(Setting::Quotas(quotas)),
                &[
                    11, 6, 2, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0, 0, 0,
                ],
            ),
            (Command::StandbyPart(Bytes::from_static(&[8, 9])), &[25, 8, 9]),
            (Command::StandbyPart(Bytes::new()), &[25]),
            (Command::ExpireIdempotencyKeys, &[31]),
            (Command::WallClock { unix_ms: 258 }, &[26, 2, 1, 0, 0, 0, 0, 0, 0]),
        ];
        for (command, expected) in kinds {
            let bytes = encoded(command.clone());
            assert_eq!(LogEntry::peek_command(&bytes), Ok(expected));
            assert_eq!(LogEntry::decode(bytes).map(|entry| entry.command), Ok(command));
        }
    }

    #[test]
    fn cut_extended_and_unknown_commands_are_refused() {
        let register = encoded(Command::Register);
        let header = &register[..register.len() - 1];
        let decode = |command: &[u8]| LogEntry::decode([header, command].concat().into());
        for cut in [&[11][..], &[11, 4, 2, 0, 0, 0], &[26, 2]] {
            assert!(
                matches!(decode(cut), Err(DecodeError::Truncated { .. })),
                "{cut:?}"
            );
        }
        assert!(matches!(
            decode(&[11, 4, 2, 0, 0, 0, 5, 0]),
            Err(DecodeError::Malformed { .. })
        ));
        assert!(matches!(
            decode(&[11, 200]),
            Err(DecodeError::Newer { value: 200, .. })
        ));
        // A batch with a size.
        assert!(matches!(
            decode(&[12, 1, 0, 0, 0, 11, 4, 2, 0, 0, 0, 5]),
            Err(DecodeError::Newer { value: 4, .. })
        ));
    }
}
