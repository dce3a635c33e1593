//! Released names that the program no longer uses, as adapters to those that it does.

#![allow(deprecated)]

use bytes::Bytes;

use crate::{Caller, Command, Content, DecodeError, LogEntry, Origin, SessionRef, SizedCommand};

/// A [`LogEntry`] whose content is a command.
#[deprecated = "use `LogEntry`, which has every kind of entry"]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// Cluster time in ms, stamped by the leader (`Envelope::stamp`); the only time in replicated state.
    pub time_ms: u64,
    /// Who waits for the reply.
    pub origin: Origin,
    /// The session, if the caller uses one.
    pub session: Option<SessionRef>,
    /// Who asks; `None`: the cluster itself, or nobody that is known.
    pub caller: Option<Caller>,
    /// The command.
    pub command: Command,
}

impl Envelope {
    fn to_entry(&self) -> LogEntry {
        LogEntry {
            time_ms: self.time_ms,
            origin: self.origin,
            session: self.session,
            caller: self.caller.clone(),
            content: self.command.clone().into(),
        }
    }

    /// See [`LogEntry::encode`].
    pub fn encode(&self) -> Bytes {
        self.to_entry().encode()
    }

    /// See [`LogEntry::encode_into`].
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        self.to_entry().encode_into(out)
    }

    /// See [`LogEntry::encoded_len`].
    pub fn encoded_len(&self) -> usize {
        self.to_entry().encoded_len()
    }

    /// See [`SizedCommand::encode_unstamped`].
    pub fn encode_unstamped(
        origin: Origin,
        session: Option<SessionRef>,
        caller: Option<&Caller>,
        command: &Command,
    ) -> Bytes {
        SizedCommand::new(command).encode_unstamped(origin, session, caller)
    }

    /// Like [`LogEntry::decode`]. An entry without a command is [`DecodeError::Newer`].
    pub fn decode(bytes: Bytes) -> Result<Envelope, DecodeError> {
        let entry = LogEntry::decode(bytes.clone())?;
        match entry.content {
            Content::Command(command) => Ok(Envelope {
                time_ms: entry.time_ms,
                origin: entry.origin,
                session: entry.session,
                caller: entry.caller,
                command,
            }),
            Content::Note(note) => Err(DecodeError::Newer {
                what: "cluster setting",
                value: note.kind().into(),
            }),
            _ => Err(DecodeError::Newer {
                what: "command",
                value: LogEntry::peek_content(&bytes)?[0].into(),
            }),
        }
    }

    /// See [`LogEntry::stamp`].
    pub fn stamp(encoded: &mut [u8], time_ms: u64) {
        LogEntry::stamp(encoded, time_ms)
    }

    /// See [`LogEntry::peek_time`].
    pub fn peek_time(encoded: &[u8]) -> Result<u64, DecodeError> {
        LogEntry::peek_time(encoded)
    }

    /// See [`LogEntry::peek_origin`].
    pub fn peek_origin(encoded: &[u8]) -> Result<Origin, DecodeError> {
        LogEntry::peek_origin(encoded)
    }

    /// See [`LogEntry::peek_content`].
    pub fn peek_command(encoded: &[u8]) -> Result<&[u8], DecodeError> {
        LogEntry::peek_content(encoded)
    }

    /// See [`LogEntry::peek_kind`].
    pub fn peek_kind(encoded: &[u8]) -> &'static str {
        LogEntry::peek_kind(encoded)
    }

    /// Encodes a [`Content::StandbyPart`].
    pub fn encode_follow(origin: Origin, part: &[u8]) -> Bytes {
        LogEntry::new(origin, Content::StandbyPart(Bytes::copy_from_slice(part))).encode()
    }

    /// Decodes a [`Content::StandbyPart`]; `None` for other entries.
    pub fn peek_follow(encoded: &Bytes) -> Option<Bytes> {
        match LogEntry::decode(encoded.clone()).ok()?.content {
            Content::StandbyPart(part) => Some(part),
            _ => None,
        }
    }

    /// Encodes a [`Content::WallClock`].
    pub fn encode_clock(origin: Origin, wall_ms: u64) -> Bytes {
        LogEntry::new(origin, Content::WallClock { unix_ms: wall_ms }).encode()
    }

    /// Decodes a [`Content::WallClock`]; `None` for other entries.
    pub fn peek_clock(encoded: &[u8]) -> Option<u64> {
        match LogEntry::decode(Bytes::copy_from_slice(encoded)).ok()?.content {
            Content::WallClock { unix_ms } => Some(unix_ms),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin {
        member: 1,
        boot: 2,
        seq: 3,
    };

    #[test]
    fn envelope_encodes_and_decodes_a_command() {
        let envelope = Envelope {
            time_ms: 9,
            origin: ORIGIN,
            session: Some(SessionRef { id: 4, seq: 5 }),
            caller: Some(Caller::default()),
            command: Command::Register,
        };
        let mut bytes = Envelope::encode_unstamped(
            ORIGIN,
            envelope.session,
            envelope.caller.as_ref(),
            &envelope.command,
        )
        .to_vec();
        Envelope::stamp(&mut bytes, 9);
        let mut appended = Vec::new();
        envelope.encode_into(&mut appended);
        assert_eq!(appended, bytes);
        assert_eq!(envelope.encoded_len(), bytes.len());
        assert_eq!(Envelope::peek_time(&bytes), Ok(9));
        assert_eq!(Envelope::peek_origin(&bytes), Ok(ORIGIN));
        assert_eq!(Envelope::peek_command(&bytes), Ok(&[5][..]));
        assert_eq!(Envelope::decode(envelope.encode()), Ok(envelope));
    }

    #[test]
    fn other_entries_are_peeked_but_not_decoded() {
        let clock = Envelope::encode_clock(ORIGIN, 7);
        let part = Envelope::encode_follow(ORIGIN, b"part");
        assert_eq!(Envelope::peek_clock(&clock), Some(7));
        assert_eq!(Envelope::peek_clock(&part), None);
        assert_eq!(Envelope::peek_follow(&part), Some("part".into()));
        assert_eq!(Envelope::peek_follow(&clock), None);
        assert_eq!(Envelope::peek_kind(&clock), "clock");
        assert!(matches!(
            Envelope::decode(clock),
            Err(DecodeError::Newer { value: 26, .. })
        ));
    }
}
