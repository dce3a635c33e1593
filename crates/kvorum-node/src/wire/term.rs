//! Messages that are valid in one term of one leader. Versions before 0.4.0 cannot read them, and never get one.
//!
//! They have the header of all peer messages, then the term, then the body. [`PeerBody`](super::PeerBody) is released and
//! exhaustive, so they are a type of their own.

use bytes::{Buf, BufMut, Bytes};
use kvorum_raft::{Announcement, Index, MemberId, Term, Token};

use super::{HEADER_BYTES, Lane, PeerMessage, VERSION, WireError, put_commands, take_commands, take_u64};
use crate::deletions::DiskRoom;

const ANNOUNCEMENT: u8 = 10;
const FORWARD: u8 = 11;
const RECALL: u8 = 12;
const RECALLED: u8 = 13;
const ROOM: u8 = 14;
const ABANDON: u8 = 15;

/// A message between the leader of `term` and another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TermMessage {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// The leader's term.
    pub term: Term,
    /// The content.
    pub body: TermBody,
}

/// Names a forward. The numbers of one process ascend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardId {
    /// The boot nonce of the process that forwards.
    pub boot: u64,
    /// Its number for the batch.
    pub number: Token,
}

/// The content of a [`TermMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TermBody {
    /// From the leader to a voter.
    Announcement(Announcement),
    /// As [`PeerBody::Forward`](super::PeerBody::Forward), but appended in this term or not at all.
    Forward {
        /// The batch.
        id: ForwardId,
        /// The commands.
        commands: Vec<Bytes>,
    },
    /// Asks the leader to refuse this forward and all earlier ones of the process, unless they have arrived.
    Recall(ForwardId),
    /// The answer to a recall.
    Recalled {
        /// The last recalled forward.
        up_to: ForwardId,
        /// No recalled forward is ever appended after this index.
        last: Index,
    },
    /// From a voter to the other voters, while one of their disks is tight. It stays valid in later terms.
    Room(DiskRoom),
    /// Tells the leader that nobody waits for the forward with this number any more.
    Abandon(Token),
}

impl TermBody {
    /// Members that can run this feature level read the body.
    pub(crate) fn feature_level(&self) -> u32 {
        match self {
            TermBody::Room(_) => 9,
            TermBody::Abandon(_) => 10,
            _ => TermMessage::FEATURE_LEVEL,
        }
    }
}

impl TermMessage {
    /// Members that can run this feature level read these messages, whatever the level of their cluster is.
    pub const FEATURE_LEVEL: u32 = 7;

    fn encode(&self) -> Bytes {
        let kind = match self.body {
            TermBody::Announcement(_) => ANNOUNCEMENT,
            TermBody::Forward { .. } => FORWARD,
            TermBody::Recall(_) => RECALL,
            TermBody::Recalled { .. } => RECALLED,
            TermBody::Room(_) => ROOM,
            TermBody::Abandon(_) => ABANDON,
        };
        let command_bytes: usize = match &self.body {
            TermBody::Forward { commands, .. } => commands.iter().map(|command| command.len() + 4).sum(),
            _ => 0,
        };
        let mut out = Vec::with_capacity(HEADER_BYTES + 32 + command_bytes);
        out.put_slice(&[VERSION, kind]);
        out.put_u64_le(self.from);
        out.put_u64_le(self.to);
        out.put_u64_le(self.term);
        match &self.body {
            TermBody::Announcement(announcement) => {
                out.put_u8(announcement.uses_lease.into());
                out.put_u8(announcement.rank);
            }
            TermBody::Forward { id, commands } => {
                id.put(&mut out);
                put_commands(commands, &mut out);
            }
            TermBody::Recall(up_to) => up_to.put(&mut out),
            TermBody::Recalled { up_to, last } => {
                up_to.put(&mut out);
                out.put_u64_le(*last);
            }
            TermBody::Abandon(number) => out.put_u64_le(*number),
            TermBody::Room(room) => {
                out.put_u64_le(room.applied);
                out.put_u64_le(room.free_bytes);
                out.put_u64_le(room.kept_bytes);
                out.put_u64_le(room.key_file_bytes);
            }
        }
        out.into()
    }

    /// Decodes what follows the version and the kind.
    fn decode(kind: u8, mut bytes: Bytes) -> Result<TermMessage, WireError> {
        let from = take_u64(&mut bytes)?;
        let to = take_u64(&mut bytes)?;
        let term = take_u64(&mut bytes)?;
        let body = match kind {
            ANNOUNCEMENT => TermBody::Announcement(Announcement {
                uses_lease: take_u8(&mut bytes)? != 0,
                rank: take_u8(&mut bytes)?,
            }),
            FORWARD => TermBody::Forward {
                id: ForwardId::take(&mut bytes)?,
                commands: take_commands(&mut bytes)?,
            },
            RECALL => TermBody::Recall(ForwardId::take(&mut bytes)?),
            RECALLED => TermBody::Recalled {
                up_to: ForwardId::take(&mut bytes)?,
                last: take_u64(&mut bytes)?,
            },
            ABANDON => TermBody::Abandon(take_u64(&mut bytes)?),
            ROOM => TermBody::Room(DiskRoom {
                applied: take_u64(&mut bytes)?,
                free_bytes: take_u64(&mut bytes)?,
                kept_bytes: take_u64(&mut bytes)?,
                key_file_bytes: take_u64(&mut bytes)?,
            }),
            _ => {
                return Err(WireError::Newer {
                    version: VERSION,
                    kind,
                });
            }
        };
        if !bytes.is_empty() {
            return Err(WireError::Length);
        }
        Ok(TermMessage { from, to, term, body })
    }
}

fn take_u8(bytes: &mut Bytes) -> Result<u8, WireError> {
    bytes.try_get_u8().map_err(|_| WireError::Length)
}

impl ForwardId {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.boot);
        out.put_u64_le(self.number);
    }

    fn take(bytes: &mut Bytes) -> Result<ForwardId, WireError> {
        Ok(ForwardId {
            boot: take_u64(bytes)?,
            number: take_u64(bytes)?,
        })
    }
}

/// Any message that travels on a [`Lane`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // Most are of the larger kind; a box would cost each of them an allocation.
pub enum LaneMessage {
    /// For any peer.
    Peer(PeerMessage),
    /// Only for peers that can run [`TermMessage::FEATURE_LEVEL`].
    Term(TermMessage),
}

impl LaneMessage {
    /// The member that sends it.
    pub fn sender(&self) -> MemberId {
        match self {
            LaneMessage::Peer(message) => message.from,
            LaneMessage::Term(message) => message.from,
        }
    }

    /// The member that it is for.
    pub fn receiver(&self) -> MemberId {
        match self {
            LaneMessage::Peer(message) => message.to,
            LaneMessage::Term(message) => message.to,
        }
    }

    /// The sender's number for the batch, if it is a forward.
    pub fn forward(&self) -> Option<Token> {
        match self {
            LaneMessage::Peer(message) => message.forward(),
            LaneMessage::Term(message) => match message.body {
                TermBody::Forward { id, .. } => Some(id.number),
                _ => None,
            },
        }
    }

    /// The connection it takes. A recall travels behind its forwards, so that it spares those that are only slow.
    pub fn lane(&self) -> Lane {
        match self {
            LaneMessage::Peer(message) => message.lane(),
            LaneMessage::Term(message) => match message.body {
                TermBody::Announcement(_) | TermBody::Room(_) | TermBody::Abandon(_) => Lane::Control,
                TermBody::Forward { .. } | TermBody::Recall(_) | TermBody::Recalled { .. } => Lane::Bulk,
            },
        }
    }

    /// Whether a peer can read it, by the feature level in that peer's Hello.
    pub fn is_readable_at(&self, feature_level: u32) -> bool {
        match self {
            LaneMessage::Peer(_) => true,
            LaneMessage::Term(message) => feature_level >= message.body.feature_level(),
        }
    }

    /// Its bytes.
    pub fn encode(&self) -> Bytes {
        match self {
            LaneMessage::Peer(message) => message.encode(),
            LaneMessage::Term(message) => message.encode(),
        }
    }

    /// The message that `bytes` hold. Commands and entries share their buffer.
    pub fn decode(bytes: Bytes) -> Result<LaneMessage, WireError> {
        match bytes[..] {
            [VERSION, kind @ ANNOUNCEMENT..=ABANDON, ..] => {
                TermMessage::decode(kind, bytes.slice(2..)).map(LaneMessage::Term)
            }
            _ => PeerMessage::decode(bytes).map(LaneMessage::Peer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_body_survives_the_wire_and_is_kept_from_older_versions() {
        let id = ForwardId { boot: 5, number: 6 };
        let commands = vec![Bytes::from_static(b"one"), Bytes::new()];
        for body in [
            TermBody::Announcement(Announcement {
                uses_lease: true,
                rank: 2,
            }),
            TermBody::Announcement(Announcement {
                uses_lease: false,
                rank: 1,
            }),
            TermBody::Forward { id, commands },
            TermBody::Recall(id),
            TermBody::Recalled { up_to: id, last: 9 },
        ] {
            let message = LaneMessage::Term(TermMessage {
                from: 1,
                to: 2,
                term: 3,
                body,
            });
            assert!(message.is_readable_at(7) && !message.is_readable_at(6));
            let bytes = message.encode();
            assert_eq!(LaneMessage::decode(bytes.clone()), Ok(message));
            assert_eq!(
                LaneMessage::decode(bytes.slice(..bytes.len() - 1)),
                Err(WireError::Length)
            );
            assert!(matches!(PeerMessage::decode(bytes), Err(WireError::Newer { .. })));
        }
    }
}
